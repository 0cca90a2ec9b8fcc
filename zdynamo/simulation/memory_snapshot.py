"""Copies a simulated process together with its disk, as a snapshot of a virtual machine does.

The copy shares only code, the simulation and its observers with the original. `deepcopy` alone would also share
closures, caches and the methods of built-in objects, which would tie the copy to the state of the original.
"""

import gc
from copy import deepcopy
from functools import cache
from types import BuiltinMethodType, CellType, CoroutineType, FunctionType, GeneratorType, ModuleType
from typing import Any

from zdynamo.simulation import disk, node
from zdynamo.simulation.node import SimulatedNode


class _Memo(dict[int, Any]):
    """The copies by the ID of their original. `deepcopy` looks up every object here first."""

    def __init__(self, originals: dict[int, Any]) -> None:
        super().__init__()
        self._originals = originals

    def get(self, identity: int, default: Any = None) -> Any:
        value = self._originals.get(identity)
        if value is None or identity in self:
            return super().get(identity, default)
        if _is_shared(value):
            return value
        if isinstance(value, FunctionType):
            cells = tuple(CellType() for _ in value.__closure__ or ())
            self[identity] = FunctionType(value.__code__, value.__globals__, None, value.__defaults__, cells)
            for cell, original in zip(cells, value.__closure__ or (), strict=True):
                cell.cell_contents = deepcopy(original.cell_contents, self)
        elif isinstance(value, BuiltinMethodType):
            return getattr(deepcopy(value.__self__, self), value.__name__)
        elif hasattr(value, "cache_clear"):
            return cache(deepcopy(value.__wrapped__, self))
        return super().get(identity, default)


def _is_shared(value: object) -> bool:
    if isinstance(value, BuiltinMethodType):
        return isinstance(value.__self__, ModuleType | None)
    module = value.__module__ if isinstance(value, FunctionType) else type(value).__module__
    is_outside = module.startswith("zdynamo.simulation") and module not in (node.__name__, disk.__name__)
    return is_outside or isinstance(value, type | ModuleType) or (type(value) is FunctionType and not value.__closure__)


def copy_process(process: SimulatedNode) -> SimulatedNode | None:
    """Return a copy for `Simulation.resume_snapshot`, or None before the first view, in a turn or in a coroutine."""
    if process.node.placement is None or not process.is_between_turns:
        return None
    originals: dict[int, Any] = {}
    unvisited: list[Any] = [process]
    while unvisited:
        value = unvisited.pop()
        if isinstance(value, CoroutineType | GeneratorType):
            return None
        if id(value) not in originals:
            originals[id(value)] = value
            if not _is_shared(value):
                unvisited += value.__closure__ or () if type(value) is FunctionType else gc.get_referents(value)
    return deepcopy(process, _Memo(originals))
