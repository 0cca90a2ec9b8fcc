"""Serves `GetKeys` in a linearizable bucket with one comparison. The client gets each undecided key separately.

A result must also have two properties of a get that a page lacks, so the conditions are those of a direct read:

- It does not overtake a write of its key. The coordinator is therefore the proposer, and the key has no command.
- It ends an interrupted overwrite. The register is therefore from the coordinator's term, and no voter that counts has
  promised a later one.
"""

from functools import partial
from itertools import filterfalse, groupby, repeat, takewhile
from math import inf
from operator import itemgetter

from msgspec.structs import replace

from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.chunks import undecided
from zdynamo.core.events import Effect, Reply
from zdynamo.core.linearizable.proposer import Proposer
from zdynamo.core.listing.comparison import Comparison, Comparisons, select_prefix
from zdynamo.core.records.register import Register
from zdynamo.protocol.client import Absent, Found, GetKeys, KeysServed
from zdynamo.protocol.keyspace import PREFIX_BYTES, storage_keys

NO_REGISTER = Register()


class KeyLists(Service):
    """Reads the chunks of linearizable buckets."""

    def __init__(
        self, context: NodeContext, admission: Admission, proposer: Proposer, comparisons: Comparisons
    ) -> None:
        super().__init__(context)
        self._admission = admission
        self._proposer = proposer
        self._comparisons = comparisons

    def begin(self, client: bytes, chunk: GetKeys, due_ms: int) -> list[Effect]:
        """Compare the keys of a chunk for which this node is the idle proposer."""
        keys = storage_keys(chunk.bucket.encode(), chunk.keys, self._placement.partitions, self._placement.grouped)
        terms: dict[int, int] = {}
        idle: list[bytes] = []
        for prefix, group in groupby(sorted(set(keys)), itemgetter(slice(PREFIX_BYTES))):
            partition = int.from_bytes(prefix)
            if self._is_first_owner(partition) and (term := self._proposer.held_term(partition)):
                terms[partition] = term.number
                idle += filterfalse(term.proposals.__contains__, group)
        if not idle:
            return undecided(client, chunk)
        selection = replace(select_prefix(chunk.bucket, list(terms)), keys=idle)
        comparison = Comparison(selection, chunk.request, value_bytes=inf)
        self._comparisons.read(comparison)
        respond = partial(self._respond, client, chunk, keys, terms, comparison)
        return self._comparisons.start(comparison, self._comparisons.shortcut_due_ms(due_ms), respond)

    def _is_first_owner(self, partition: int) -> bool:
        """Return True if this node would not forward the writes of a partition, because no earlier owner is running."""
        placement = self._placement
        owners = placement.readers[partition]
        if owners[0] == placement.me:
            return True
        earlier = takewhile(placement.me.__ne__, owners)
        return all(owner not in placement.members or placement.members[owner].state == "down" for owner in earlier)

    def _respond(
        self, client: bytes, chunk: GetKeys, keys: list[bytes], terms: dict[int, int], comparison: Comparison
    ) -> list[Effect]:
        if not self._admission.reserve(client, comparison.result_bytes):
            return undecided(client, chunk)
        promised = comparison.highest_epochs()
        local = comparison.responses[self._placement.me].epochs  # Elsewhere, a key without a result may have a value.
        held = {each for each in comparison.confirmed if each in local and promised[each] == terms[each]}
        found, doubtful, reached = comparison.results, comparison.doubtful, comparison.reached
        results: dict[bytes, Found | Absent] = {
            key: found.get(key) or self._proposer.executor.read(NO_REGISTER, key, chunk.request)
            for key in comparison.selection.keys
            if key[0] << 8 | key[1] in held and key not in doubtful and (reached is None or key <= reached)
        }
        self._counters["linearizable.reads"] += len(results)
        # The budget counts each value once, so the repetitions of a key are undecided unless all values are small.
        served = map(results.pop if comparison.result_bytes > SMALL_BYTES else results.get, keys, repeat(None))
        return [Reply(client, KeysServed(chunk.request, tuple(served)), self._store.syncs.requested)]
