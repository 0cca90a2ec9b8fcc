"""The digest of a run, which shows whether a change to the code has changed the behaviour of any node."""

from msgspec import msgpack
from xxhash import xxh3_64

from zdynamo.simulation.simulator import Simulation


class EffectsDigest:
    """A hash of every node's effects and writes to its store, with their order and their virtual times."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._hash = xxh3_64()
        simulation.on_output = self._add

    def hex(self) -> str:
        return self._hash.hexdigest()

    def _add(self, node: str, output: object) -> None:
        self._hash.update(msgpack.encode((self._simulation.time_ms, node, output)))
