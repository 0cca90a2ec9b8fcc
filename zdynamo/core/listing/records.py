"""The records of ordinary buckets in listings: which ones are visible, and the conditions of their comparisons."""

from collections.abc import Callable, Iterable
from functools import cache
from itertools import filterfalse

from msgspec.structs import replace

from zdynamo.core.buckets.types import BucketType
from zdynamo.core.coordinator.get import NO_OPTIONS, response_for
from zdynamo.core.listing.comparison import Comparison, Comparisons, Rows
from zdynamo.core.listing.pages import SCAN_BYTES, range_of
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_stored, digest_of
from zdynamo.core.replica.merkle import BUILDING
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.replica import Replica
from zdynamo.protocol.client import Found
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import partition_of_storage_key
from zdynamo.protocol.peer import Selection

LARGE_BYTES = 2**10  # A larger record may have many siblings, which take long to decode.
COLLECTION_SCAN_BYTES = 64 * 2**10  # Replaces `SCAN_BYTES` for groups of counters, sets and maps, for the same reason.


def scan_bytes_for(bucket_type: BucketType, *, is_grouped: bool) -> int:
    return COLLECTION_SCAN_BYTES if is_grouped and bucket_type.data_type else SCAN_BYTES


def death_test(replica: Replica, bucket_type: BucketType, *, is_grouped: bool) -> Callable[[bytes, bytes], bool]:
    """Return a function of a storage key and its encoded record that is true if the key is deleted or has expired.

    A large record is decoded only if the tombstone index may have it as due. The index is not used under
    last-write-wins, because the bucket may have had another type when the record was stored. Nor is it used in a
    grouped bucket, because a scan of the index cannot pause.

    By a clock that is not trusted, no value has expired, so that a get decides.
    """
    wall_ms = replica.clock.wall_ms if replica.clock.is_trusted else 0
    uses_index = not (is_grouped or bucket_type.discards_conflicts)
    due_keys = cache(lambda partition: replica.tombstones.due_keys(partition, wall_ms))

    def is_dead(key: bytes, encoded: bytes) -> bool:
        due = due_keys(partition_of_storage_key(key)) if uses_index and len(encoded) > LARGE_BYTES else None
        return (due is None or key in due) and bucket_type.is_dead(decode_stored(encoded), wall_ms)

    return is_dead


def root_of(partition: Partition) -> int | None:
    """Return the root of a partition's Merkle tree, if it is known. Equal roots imply the same visible records."""
    root = partition.tree.root if partition.tree and partition.is_healthy else BUILDING
    return None if root == BUILDING else root


class RecordComparisons(Comparisons):
    """The comparisons of ordinary buckets. Only settled and intact owners count, and an epoch is a reaping round."""

    def _epochs(self, selection: Selection) -> dict[int, int]:
        served = map(self._partitions.__getitem__, filter(self._placement.read_here.__contains__, selection.partitions))
        return {each.number: each.round for each in served if each.is_healthy}

    def _digests(self, partitions: list[int]) -> dict[int, int | None]:
        return {each: root_of(self._partitions[each]) for each in partitions}

    def _scan_bytes(self, bucket: str) -> int:
        return scan_bytes_for(self._type_of(bucket), is_grouped=bucket.encode() in self._placement.grouped)

    def _summarize(self, comparison: Comparison, rows: Rows) -> None:
        """Omit deleted and expired keys. If another owner lists such a key, it is doubtful."""
        bucket, request, bytes_max = comparison.selection.bucket, comparison.request, comparison.value_bytes
        options = replace(NO_OPTIONS, bucket_type=self._type_of(bucket))
        is_dead = death_test(self._replica, options.bucket_type, is_grouped=bucket.encode() in self._placement.grouped)
        wall_ms, whole_bytes = self._clock.wall_ms, self._limits.whole_context_bytes
        for key, stored in rows.items():
            encoded = stored[BIRTH_BYTES:]
            if comparison.result_bytes + len(encoded) <= bytes_max:
                result = response_for(request, key, decode_stored(encoded), options, wall_ms, whole_bytes)
                if type(result) is not Found:
                    continue
                comparison.results[key] = result
                comparison.result_bytes += len(encoded)
            elif is_dead(key, encoded):
                continue
            comparison.summaries[key] = digest_of(encoded), 0, True

    def _owners(self, partition: int) -> Iterable[NodeId]:
        return self._placement.readers[partition]

    def _is_quorum(self, nodes: set[NodeId], partition: int, comparison: Comparison) -> bool:
        owners = self._placement.readers[partition]
        return len(nodes.intersection(owners)) >= min(comparison.r, len(owners))

    def _check_epochs(self, comparison: Comparison) -> None:
        """Confirm no partition whose owners are in different reaping rounds, because one of them may be stale."""
        rounds = comparison.highest_epochs()
        behind = {
            each for response in comparison.responses.values() for each, _ in response.epochs.items() - rounds.items()
        }
        comparison.confirmed = list(filterfalse(behind.__contains__, comparison.confirmed))

    def _type_of(self, bucket: str) -> BucketType:
        return self._buckets.type_of_key(range_of(bucket.encode(), 0).start)
