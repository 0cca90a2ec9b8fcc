"""KEYS, DBSIZE, FLUSHDB and FLUSHALL, which list partitions and are not atomic, and the requests that SCAN shares."""

import asyncio
from collections.abc import AsyncIterator, Sequence, Sized
from functools import partial

from zdynamo.client.api.announcements import announce
from zdynamo.client.api.bulk_delete import send_batch
from zdynamo.client.api.surveys import continuation, plan_surveys, surveyed_pages
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.completions import complete
from zdynamo.client.io.connection import ANONYMOUS
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Arguments, type_name
from zdynamo.gateways.redis.commands.patterns import literal_prefix, matches
from zdynamo.gateways.redis.database.buckets import BUCKETS, DATABASES, bucket_of
from zdynamo.gateways.redis.database.failures import (
    check_write_right,
    error_in,
    failure_of,
    read_failure_of,
    unknown,
    unusable_bucket,
)
from zdynamo.gateways.redis.database.requests import Target, state_in
from zdynamo.gateways.redis.replies import OK, SYNTAX_ERROR, CommandError, Refusal, Reply, check_arity
from zdynamo.protocol.client import (
    ClientRequest,
    Delete,
    DescribeCluster,
    Done,
    KeysListed,
    ListKeys,
    SurveyKeys,
    Topology,
)

ARITIES = {b"scan": -2, b"keys": 2, b"dbsize": 1, b"flushdb": -1, b"flushall": -1}
REPLY_KEYS_MAX = 200_000  # A KEYS or SCAN that would return more keys fails.
# Nodes confirm each recently expired key with a read, so even an empty page can be expensive. The number of concurrent
# pages therefore starts low, doubles after a quick step and is halved after a slow one.
PAGE_KEYS = 128
PAGES_MIN, PAGES_INITIAL, PAGES_MAX = 4, 8, 32
QUICK_MS, SLOW_MS = 100, 500
KEYS_IN_FLIGHT = 128  # Concurrent reads for the TYPE option, or deletes for a flush.


class Keyspace:
    """The execution of one command."""

    def __init__(self, client: LoopClient, token: bytes, timeout_ms: int) -> None:
        self._client = client
        self._token = token or ANONYMOUS
        self.timeout_ms = timeout_ms
        self._has_deleted = False
        self.pages = PAGES_INITIAL  # How many pages to request concurrently.

    async def run(self, number: int, arguments: Arguments) -> Reply:
        """Run a command of `ARITIES` other than SCAN. Raises: CommandError."""
        name, bucket = arguments[0].lower(), bucket_of(number)
        check_arity(name.decode(), ARITIES[name], len(arguments))
        if name == b"keys":
            return await self._keys(bucket, arguments[1])
        if name == b"dbsize":
            return sum([len(page) async for page in self._list(bucket, await self.describe([bucket]))])
        if [word.lower() for word in arguments[1:]] not in ([], [b"sync"], [b"async"]):
            raise CommandError(SYNTAX_ERROR)
        return await self.flush([bucket] if name == b"flushdb" else list(BUCKETS[:DATABASES]))

    async def _keys(self, bucket: str, pattern: bytes) -> Reply:
        prefix = literal_prefix(pattern)
        found: list[Reply] = []
        async for page in self._list(bucket, await self.describe([bucket]), prefix):
            found += [key for key in page if matches(pattern, key)]
            check_size(found, "use SCAN")
        return found

    async def flush(self, buckets: list[str]) -> Reply:
        """Delete all keys of the buckets. Raises: CommandError."""
        for bucket in buckets:
            check_write_right(self._client, self._token, bucket)
        topology = await self.describe(buckets)
        try:
            for bucket in buckets:
                await self._flush_bucket(bucket, topology)
        except CommandError as failure:
            if not self._has_deleted or failure.may_be_applied:
                raise
            reason = failure.reply.text.partition(b" ")[2].decode()
            raise unknown(f"only some keys were deleted: {reason}") from None
        return OK

    async def _flush_bucket(self, bucket: str, topology: Topology) -> None:
        self.pages = PAGES_INITIAL
        deleted = 0
        async for page in self._list(bucket, topology):
            if page and not deleted:
                await self._client.run_steps(announce("flush", bucket, token=self._token))
            for start in range(0, len(page), KEYS_IN_FLIGHT):
                await self._delete(bucket, page[start : start + KEYS_IN_FLIGHT])
            deleted += len(page)
        if deleted:
            await self._client.run_steps(announce("flush", bucket, deleted, self._token))

    async def _delete(self, bucket: str, keys: list[bytes]) -> None:
        deletes = [Delete(UNSENT, "", 0, bucket, key, token=self._token) for key in keys]
        outcomes = await self._client.run_steps(send_batch(deletes, self.timeout_ms))  # Cancelled with this task.
        errors = [error_in(outcome) for outcome in outcomes if not isinstance(outcome, Done)]
        self._has_deleted |= len(errors) < len(outcomes)
        if errors:
            raise failure_of(max(errors, key=lambda error: error.may_be_applied))

    async def of_type(self, bucket: str, keys: list[bytes], name: bytes) -> list[bytes]:
        """Return the keys whose value has this Redis type. Raises: CommandError."""
        found = []
        for start in range(0, len(keys), KEYS_IN_FLIGHT):
            targets = [Target(self._token, bucket, key) for key in keys[start : start + KEYS_IN_FLIGHT]]
            for target, outcome in zip(targets, await self.ask([each.read() for each in targets]), strict=True):
                if target.version_in(outcome) and type_name(state_in(outcome)) == name:
                    found.append(target.key)
        return found

    async def describe(self, buckets: list[str]) -> Topology:
        """Return the topology, after checking the buckets: nodes would also list an eventually consistent one."""
        (topology,) = await self.ask([DescribeCluster(UNSENT, "", self._token)])
        if not isinstance(topology, Topology):
            raise read_failure_of(error_in(topology))
        linearizable = {each.name for each in topology.layout.buckets if each.consistency == "linearizable"}
        for bucket in buckets:
            if bucket not in linearizable:
                raise unusable_bucket(bucket)
        return topology

    async def survey(self, bucket: str, partitions: range, prefix: bytes, limit: int) -> dict[int, KeysListed]:
        """Return the only page of each of these partitions that one request can list."""
        header = UNSENT, "", 0, bucket, partitions[0], prefix
        survey = SurveyKeys(*header, token=self._token, limit=limit, partitions=tuple(partitions))
        return surveyed_pages(survey, *await self.ask([survey]))

    async def _list(self, bucket: str, topology: Topology, prefix: bytes = b"") -> AsyncIterator[list[bytes]]:
        """Yield the keys that start with the prefix, several pages at a time."""
        partitions = range(topology.constants.partitions)
        surveyed: set[int] = set()
        surveys = plan_surveys(SurveyKeys(UNSENT, "", 0, bucket, 0, prefix, token=self._token), topology)
        while surveys:
            survey = surveys.pop(0)
            (outcome,) = await self.ask([survey])
            surveys += continuation(survey, outcome)
            found = surveyed_pages(survey, outcome)
            surveyed.update(found)
            yield [key for page in found.values() for key in page.keys]
        pending = [(each, b"") for each in partitions if each not in surveyed]  # The partition and the last key listed.
        while pending:
            started, pending = pending[: self.pages], pending[self.pages :]
            pages = await self.list_pages(bucket, started, prefix)
            pending += [(start[0], page.last) for start, page in zip(started, pages, strict=True) if page.more]
            yield [key for page in pages for key in page.keys]

    async def list_pages(self, bucket: str, starts: list[tuple[int, bytes]], prefix: bytes) -> list[KeysListed]:
        """Return one page for each partition and last key, and adapt `pages` to their latency. Raises: CommandError."""
        requests = [
            ListKeys(UNSENT, "", 0, bucket, partition, prefix, after, PAGE_KEYS, token=self._token)
            for partition, after in starts
        ]
        pages = []
        sent_at_ms = monotonic.now_ms()
        for page in await self.ask(requests):
            if not isinstance(page, KeysListed):
                raise read_failure_of(error_in(page))
            pages.append(page)
        elapsed_ms = monotonic.now_ms() - sent_at_ms
        if elapsed_ms > SLOW_MS:
            self.pages = max(PAGES_MIN, self.pages // 2)
        elif elapsed_ms < QUICK_MS and len(starts) == self.pages:
            self.pages = min(PAGES_MAX, 2 * self.pages)
        return pages

    async def ask(self, requests: Sequence[ClientRequest]) -> list[Outcome]:
        """Send requests concurrently, and return their outcomes in order."""
        futures = [asyncio.get_running_loop().create_future() for _ in requests]
        for request, future in zip(requests, futures, strict=True):
            self._client.send(request, self.timeout_ms, partial(complete, future, lambda outcome: outcome))
        return [await future for future in futures]


def check_size(found: Sized, remedy: str) -> None:
    """Raise CommandError if a reply would have too many keys."""
    if len(found) > REPLY_KEYS_MAX:
        raise Refusal(f"ERR the reply would have more than {REPLY_KEYS_MAX} keys: {remedy}")
