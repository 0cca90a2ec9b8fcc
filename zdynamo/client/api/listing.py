"""The keys of a bucket, page by page: which page is wanted next, and the cursor that goes on behind the last key."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import deque
from collections.abc import Sequence
from functools import partial

import xxhash

from zdynamo.client.api.validation import DEFAULT, UNSENT, check_bucket, check_copies, check_key
from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.outcomes import Outcome, answer_of
from zdynamo.errors import Malformed, Refused
from zdynamo.protocol.client import ClientRequest, DescribeCluster, KeysListed, ListKeys, Topology

PAGE_KEYS = 1_000
AHEAD = 128  # partitions that are asked for their first keys at a time: most buckets have few in each
AHEAD_KEYS = 250  # of each
VERSION = b"\x01"


class Listing:
    """Partition by partition, each in order. Invariant: the cursor stands behind the last key taken, and no further."""

    def __init__(self, bucket: str, prefix: str | bytes, after: str | None, r: int | None, deadline_ms: int) -> None:
        """`deadline_ms` is for each fetch. Raises: Refused if `after` is not a cursor."""
        self._bucket = check_bucket(bucket)
        self._prefix = check_key(prefix, name="prefix", bytes_min=0)
        self._r = DEFAULT if r is None else check_copies("r", r)
        self._deadline_ms = deadline_ms
        self._given = after or ""
        self._scope, self._partition, self._after = _decoded(self._given) if self._given else (b"", 0, b"")
        self._partitions = 0  # not known yet
        self._pages: dict[int, KeysListed] = {}  # the next of this partition, and the first of those behind it
        self._keys: deque[bytes] = deque()
        self._page: KeysListed | None = None  # where the keys are from

    def fetch(self) -> Submission[None] | None:
        """What fetches the next keys; after an error the same again. None: `next_key` knows."""
        if not self._partitions:
            return Call(DescribeCluster(UNSENT, ""), read=self._begin, deadline_ms=self._deadline_ms)
        while not self._keys and self._partition < self._partitions:
            page = self._pages.pop(self._partition, None)
            if page is None:
                return self._next_pages()
            self._page = page
            self._keys.extend(page.keys)
            if not self._keys:
                self._go_on(page)
        return None

    def _next_pages(self) -> Batch[None]:
        """One of a partition that has been begun, else the first of many."""
        if self._after:
            wanted, limit = [self._partition], PAGE_KEYS
        else:
            wanted, limit = [*range(self._partition, min(self._partition + AHEAD, self._partitions))], AHEAD_KEYS
        pages: list[ClientRequest] = [
            ListKeys(UNSENT, "", 0, self._bucket, partition, self._prefix, self._after, limit=limit, r=self._r)
            for partition in wanted
        ]
        return Batch(requests=pages, read=partial(self._take, wanted), deadline_ms=self._deadline_ms)

    def _take(self, wanted: Sequence[int], outcomes: Sequence[Outcome]) -> None:
        """Raises: RequestError, Malformed if the first page did not come; others are asked for again in their turn."""
        for partition, outcome in zip(wanted, outcomes, strict=True):
            if isinstance(outcome, KeysListed) and (outcome.last > self._after or not outcome.more):
                self._pages[partition] = outcome
        if self._partition not in self._pages:
            answer_of(outcomes[0], KeysListed)
            raise Malformed("a node listed keys and got no further")

    def next_key(self) -> bytes | None:
        """None: there is no more."""
        if not self._keys:
            return None
        key = self._after = self._keys.popleft()
        if not self._keys and self._page is not None:
            self._go_on(self._page)
        return key

    @property
    def cursor(self) -> str:
        if not self._partitions:
            return self._given
        body = self._scope + self._partition.to_bytes(2, "big") + self._after
        return urlsafe_b64encode(VERSION + xxhash.xxh32_digest(body) + body).decode().rstrip("=")

    def _begin(self, outcome: Outcome) -> None:
        """Raises: Refused if the cursor is of another listing; RequestError, Malformed."""
        topology = answer_of(outcome, Topology)
        named = (topology.cluster.encode(), self._bucket.encode(), self._prefix)
        scope = xxhash.xxh3_64_digest(b"".join(len(part).to_bytes(4, "big") + part for part in named))
        if self._given and scope != self._scope:
            raise Refused("the cursor is of another bucket, prefix or cluster: give it the keys() call that it is from")
        self._scope = scope
        self._partitions = topology.constants.partitions

    def _go_on(self, page: KeysListed) -> None:
        """To the next page, or the next partition."""
        self._after = page.last if page.more else b""
        self._partition += not page.more


def _decoded(cursor: str) -> tuple[bytes, int, bytes]:
    """Scope, partition and last key."""
    if not isinstance(cursor, str):
        raise TypeError(f"a cursor is the str that .cursor gave, not {type(cursor).__name__}")
    try:
        token = urlsafe_b64decode(cursor.encode("ascii") + b"=" * (-len(cursor) % 4))
    except ValueError:
        token = b""
    body = token[5:]
    if token[:1] != VERSION or len(body) < 10 or xxhash.xxh32_digest(body) != token[1:5]:
        raise Refused("this is not a cursor of keys(), or part of it is missing")
    return body[:8], int.from_bytes(body[8:10], "big"), body[10:]
