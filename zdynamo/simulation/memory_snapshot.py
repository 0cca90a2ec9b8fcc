"""Copies a simulated process together with its disk, as a snapshot of a virtual machine does.

The copy shares only code, the simulation and its observers with the original. `copy.deepcopy` would also share
closures, caches and the methods of built-in objects, which would tie the copy to the state of the original.
"""

from functools import cache
from types import BuiltinMethodType, CellType, CoroutineType, FunctionType, GeneratorType, ModuleType, NoneType
from typing import Any

from zdynamo.simulation import disk, node
from zdynamo.simulation.node import SimulatedNode

IMMUTABLE = frozenset((NoneType, bool, int, float, str, bytes))


class _CoroutineFound(Exception):
    """The process has a suspended frame, which Python cannot copy."""


class _Copier:
    """Copies each object once."""

    def __init__(self) -> None:
        self._copies: dict[int, tuple[Any, Any]] = {}  # By the ID of the original, which must stay alive.

    def copy(self, value: Any) -> Any:
        if type(value) in IMMUTABLE or _is_shared(value):
            return value
        if id(value) in self._copies:
            return self._copies[id(value)][1]
        if isinstance(value, CoroutineType | GeneratorType):
            raise _CoroutineFound
        if type(value) is tuple:
            return tuple(map(self.copy, value))
        if isinstance(value, FunctionType):
            return self._copy_closure(value)
        if hasattr(value, "cache_clear"):
            return self._rebuild(value, cache, (value.__wrapped__,))
        return self._rebuild(value, *value.__reduce_ex__(4))

    def _copy_closure(self, function: FunctionType) -> FunctionType:
        cells = tuple(CellType() for _ in function.__closure__ or ())
        copied = FunctionType(function.__code__, function.__globals__, None, function.__defaults__, cells)
        self._copies[id(function)] = function, copied
        for cell, original in zip(cells, function.__closure__ or (), strict=True):
            cell.cell_contents = self.copy(original.cell_contents)
        return copied

    def _rebuild(
        self, value: Any, create: Any, arguments: Any, state: Any = None, elements: Any = None, items: Any = None
    ) -> Any:
        """Build a copy from the result of `__reduce_ex__`."""
        arguments = self.copy(arguments)
        if id(value) in self._copies:  # The arguments refer to it.
            return self._copies[id(value)][1]
        copied = create(*arguments)
        self._copies[id(value)] = value, copied
        if state is not None:
            _restore(copied, self.copy(state))
        for element in elements or ():
            copied.append(self.copy(element))
        for key, item in items or ():
            copied[self.copy(key)] = self.copy(item)
        return copied


def _restore(copied: Any, state: Any) -> None:
    if hasattr(copied, "__setstate__"):
        copied.__setstate__(state)
        return
    for attributes in state if isinstance(state, tuple) else (state,):  # Those in `__dict__`, and those in slots.
        for name, value in (attributes or {}).items():
            object.__setattr__(copied, name, value)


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
    try:
        copied: SimulatedNode = _Copier().copy(process)
    except _CoroutineFound:
        return None
    return copied
