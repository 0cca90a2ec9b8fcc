"""Reads many keys of a linearizable bucket without proposals: the conditions of its comparisons, and its pages.

A register is committed if a majority of the voters has it and vouches for it (`replica/votes.py`), so its value or its
deletion needs no read. `docs/design/internals.md` has the proof, under "Linearizable reads of many keys".

A page confirms any other key with a linearizable read, which also rewrites a register of an earlier term and commits
an expiry. Unlike a get, it does not end the term of a failed proposer, so an interrupted overwrite can still take
effect afterwards.
"""

from collections.abc import Iterable
from functools import partial
from itertools import chain, compress
from math import inf
from operator import itemgetter
from typing import cast

from xxhash import xxh3_64_intdigest

from zdynamo.core.context import NodeContext
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect
from zdynamo.core.linearizable.commands import read
from zdynamo.core.listing.base import Listing, Listings
from zdynamo.core.listing.comparison import Comparison, Comparisons, Rows
from zdynamo.core.listing.pages import SCAN_BYTES, without_hidden
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.register import SEQUENCE_BITS, Envelope, Register, decode_header, decode_payload, envelopes_of
from zdynamo.core.ring.majorities import is_majority, majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import Found, digest_of_result
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import PREFIX_BYTES, group_partition
from zdynamo.protocol.peer import Selection

NO_TERM = 0  # The term in the summary of a register that needs a proposal. Real terms begin at 1.


def has_majorities(nodes: set[NodeId], partition: int, placement: Placement) -> bool:
    """Return True if the nodes include a majority of the voters, and during a move also one of the new voters."""
    return all(is_majority(nodes, each) for each in placement.ring.voting_sets(partition))


class RegisterComparisons(Comparisons):
    """The comparisons of linearizable buckets. A voter's epoch is the first term for which it vouches."""

    def _epochs(self, selection: Selection) -> dict[int, int]:
        """For a list of keys, vouch only from the promised term on, as in a direct read."""
        votes = self._replica.votes
        voting = votes.voting_in(selection.partitions, self._placement)
        voting = [each for each in voting if self._partitions[each].state != "quarantining"]
        terms = votes.promises(voting) if selection.keys else votes.first_vouched_terms(voting)
        return dict(zip(voting, terms, strict=True))

    def _digests(self, partitions: list[int]) -> dict[int, int | None]:
        return {each: self._partitions[each].register_digest for each in partitions}

    def _summarize(self, comparison: Comparison, rows: Rows) -> None:
        """Summarize all registers from their envelopes. Only a list of keys needs the contents of tombstones."""
        records = list(map(itemgetter(slice(BIRTH_BYTES, None)), rows.values()))
        envelopes = envelopes_of(records)
        comparison.summaries = {
            key: (xxh3_64_intdigest(record), envelope.dot.stamp >> SEQUENCE_BITS, not envelope.is_tombstone)
            for key, record, envelope in zip(rows, records, envelopes, strict=True)
        }
        pairs = zip(rows, envelopes, strict=True)
        have_values = map(itemgetter(2), comparison.summaries.values())
        self._unpack(comparison, pairs if comparison.selection.keys else compress(pairs, have_values))

    def _unpack(self, comparison: Comparison, envelopes: Iterable[tuple[bytes, Envelope]]) -> None:
        """Mark the registers that need a proposal, and add the results of the others as far as they fit."""
        results, request, bytes_max, size = comparison.results, comparison.request, comparison.value_bytes, 0
        vouches_for, lease_left_ms = self._replica.vouches_for, self._replica.leases.left_ms
        decode = decode_payload if bytes_max else decode_header
        for key, envelope in envelopes:
            register = decode(envelope.payload)
            if not ((register.version or envelope.is_tombstone) and vouches_for(register, NO_TERM)):
                comparison.summaries[key] = 0, NO_TERM, True
            elif type(register) is Register and size + len(envelope.payload) <= bytes_max:
                if register.version:
                    results[key] = read(register, key, request, register.lease_ms and lease_left_ms(key, register))
                else:
                    results[key] = read(register, key, request, reaping_round=self._partitions.of(key).round)
                size += len(envelope.payload)
        comparison.result_bytes = size

    def _owners(self, partition: int) -> Iterable[NodeId]:
        return chain.from_iterable(self._placement.ring.voting_sets(partition))

    def _is_quorum(self, nodes: set[NodeId], partition: int, comparison: Comparison) -> bool:
        return has_majorities(nodes, partition, self._placement)

    def _check_epochs(self, comparison: Comparison) -> None:
        """Doubt each register for whose term some voter does not vouch."""
        first_terms = comparison.highest_epochs()
        comparison.doubtful.update([
            key
            for key, (_, term, _) in comparison.summaries.items()
            if term == NO_TERM or term < first_terms.get(key[0] << 8 | key[1], NO_TERM)
        ])  # fmt: skip


class RegisterListings(Listings):
    """The pages of linearizable buckets."""

    def __init__(self, context: NodeContext, admission: Admission, route: Route, comparisons: Comparisons) -> None:
        super().__init__(context, admission, route)
        self._comparisons = comparisons

    def _query(self, listing: Listing) -> list[Effect]:
        request = listing.request
        start, end, reverse = listing.range
        bounds = start[PREFIX_BYTES:], end[PREFIX_BYTES:]
        selection = Selection(request.bucket, [request.partition], *bounds, request.limit, SCAN_BYTES, reverse)
        value_bytes = inf if request.with_values or request.with_digests else request.found_bytes
        comparison = Comparison(selection, request.request, value_bytes)
        comparison.requests = 0  # The listing counts as the request.
        self._comparisons.read(comparison)
        values = cast("dict[bytes, Found]", comparison.results)  # A page has no results of tombstones.
        if request.with_digests:
            listing.digests = {key: digest_of_result(found) for key, found in values.items()}
        if request.with_values or 0 < comparison.result_bytes <= request.found_bytes:
            listing.values = values
        else:
            comparison.results, comparison.result_bytes = {}, 0
        listing.needed = majority_of(self._placement.readers[request.partition])
        self._pending.add(listing, self)
        self._in_progress += 1
        return self._comparisons.start(comparison, listing.due_ms, partial(self._on_compared, listing, comparison))

    def _on_compared(self, listing: Listing, comparison: Comparison) -> list[Effect]:
        """Build the page, and read its doubtful keys."""
        if listing.answered:  # A new layout has restarted it.
            return []
        request, summaries, placement = listing.request, comparison.summaries, self._placement
        voters = {node for node, response in comparison.responses.items() if response.epochs}
        listing.responded = len(voters)
        if not comparison.confirmed:
            owners = set(chain.from_iterable(placement.ring.voting_sets(request.partition)))
            return self._fail(listing, f"no vote from: {placement.names(sorted(owners - voters))}")
        group = group_partition(request.bucket.encode(), request.prefix, placement.partitions, placement.grouped)
        keys = summaries if group == request.partition else without_hidden(summaries, placement)
        for key in comparison.doubtful:
            listing.values.pop(key, None)
            listing.digests.pop(key, None)
        live = set(comparison.live_keys())
        deleted = summaries.keys() - live - comparison.doubtful
        certain = listing.values if request.with_values else live - comparison.doubtful
        return self._read(listing, listing.divide(keys, comparison.reached, certain, deleted), pr=0)

    def on_timeout(self, listing: Listing) -> list[Effect]:
        return [] if listing.answered else self._fail(listing, "the voters did not respond in time")

    def _votes(self, listing: Listing) -> int:
        return listing.responded

    def _needs_restart(self, listing: Listing) -> bool:
        return True  # Votes count only under one layout number.
