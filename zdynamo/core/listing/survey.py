"""A *survey* lists many partitions with one comparison, until their records exceed its limits.

It is only a shortcut. It reports the partitions whose pages would need no reads, and the client lists all others one by
one. It includes values only from the partitions that its coordinator owns.
"""

from bisect import bisect_left
from functools import partial
from itertools import compress, groupby
from operator import itemgetter
from typing import cast

from msgspec.structs import replace

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.quorum import listing_quorum
from zdynamo.core.events import Effect, Reply
from zdynamo.core.listing.comparison import Comparison, Comparisons, partitions_in, select_prefix
from zdynamo.core.listing.pages import without_hidden
from zdynamo.protocol.client import SURVEY_PARTITIONS, Found, KeysSurveyed, SurveyKeys
from zdynamo.protocol.keyspace import PREFIX_BYTES, partition_of_storage_key

SURVEYS_MAX = 32  # Concurrent surveys per node. Further ones report no partition.

Names = tuple[bytes, ...]  # Keys without their partition and bucket.


class Surveys(Service):
    """Coordinates surveys."""

    def __init__(self, context: NodeContext, admission: Admission) -> None:
        super().__init__(context)
        self._admission = admission
        self._in_progress = 0

    def begin(self, client: bytes, request: SurveyKeys, due_ms: int, comparisons: Comparisons) -> list[Effect]:
        """Start a survey with the comparisons for its kind of bucket."""
        placement = self._placement
        if placement.forming or self._buckets.unavailable(request.bucket) or self._in_progress >= SURVEYS_MAX:
            return [Reply(client, KeysSurveyed(request.request, ()))]
        self._counters["listings"] += 1
        self._in_progress += 1
        consecutive = range(request.partition, placement.partitions)[:SURVEY_PARTITIONS]
        partitions = sorted(set(request.partitions or consecutive))
        selection = select_prefix(request.bucket, partitions, request.prefix)
        if request.limit > 0:
            selection = replace(selection, records_max=request.limit)
        if request.found_bytes > 0:  # The next survey will have the values that this one could not include.
            selection = replace(selection, bytes_max=request.found_bytes)
        r = listing_quorum(request, self._buckets.of(request.bucket))
        comparison = Comparison(selection, request.request, request.found_bytes, r)
        comparisons.read(comparison)
        respond = partial(self._respond, client, partitions, comparison)
        return comparisons.start(comparison, comparisons.shortcut_due_ms(due_ms), respond)

    def _respond(self, client: bytes, partitions: list[int], comparison: Comparison) -> list[Effect]:
        self._in_progress -= 1
        placement = self._placement
        end = partition_of_storage_key(comparison.reached) if comparison.reached else placement.partitions
        listed = dict.fromkeys(comparison.confirmed[: bisect_left(comparison.confirmed, end)], cast("Names", ()))
        for key in comparison.doubtful:
            listed.pop(partition_of_storage_key(key), None)
        live = list(comparison.live_keys())
        keys = without_hidden(compress(live, map(listed.__contains__, partitions_in(live))), placement)
        name_of = itemgetter(slice(PREFIX_BYTES + 1 + len(comparison.selection.bucket.encode()), None))
        for prefix, group in groupby(sorted(keys), itemgetter(slice(PREFIX_BYTES))):
            listed[int.from_bytes(prefix)] = tuple(map(name_of, group))
        values = cast("dict[bytes, Found]", comparison.results)  # A survey has no results of tombstones.
        valued = (
            list(filter(values.__contains__, keys)) if self._admission.reserve(client, comparison.result_bytes) else []
        )
        found = tuple(zip(map(name_of, valued), map(values.__getitem__, valued), strict=True))
        unread = len(partitions) - bisect_left(partitions, end)
        return [Reply(client, KeysSurveyed(comparison.request, tuple(listed.items()), found, unread))]
