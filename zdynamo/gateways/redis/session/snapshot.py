"""Reads several keys as they were at one moment.

An *attempt* first *probes* each key for its version, and then runs the key's operations if the version is the same.
If no key has changed, all had these values between the two rounds. A version never returns: writes and expiry change
it, and an absent key keeps the revision of its last value for longer than an attempt may take.

Keys that have changed are *hot*. The next attempt reads them between the two rounds of the others, as a smaller
snapshot, which leaves them less time to change. A single hot key needs no probe, so it cannot make a read fail.
Several hot keys can, so this process also delays its new writes to the keys until the snapshot ends.
"""

import asyncio
from collections.abc import Iterator

from zdynamo.common.system.monotonic import now_ms
from zdynamo.gateways.redis.commands import Operation, Plan
from zdynamo.gateways.redis.commands.expiry import uses_clock
from zdynamo.gateways.redis.database.requests import Condition
from zdynamo.gateways.redis.replies import Error, Reply
from zdynamo.gateways.redis.session.fanout import Fanout, Group, Pending
from zdynamo.gateways.redis.session.state import ABSENCE_MS, Session

DELAY_ATTEMPTS = 3  # A delay lasts at most this many attempts. The first still meets the writes in progress.
DELAY_MS_MAX = 250  # If attempts take longer, they can keep failing.
CHANGING = Error(
    b"TRYAGAIN the keys kept changing while they were read: read fewer keys at a time, "
    b"or set redis.strict = false to read them without atomicity",
    is_refusal=True,
)


class Snapshot(Fanout):
    """The progress of a plan that only reads. After each round, `unsent` contains the groups of the next one."""

    def __init__(self, session: Session, plan: Plan, retry_ms: int) -> None:
        """Prepare the first attempt. Further ones start only within `retry_ms`."""
        super().__init__(session, plan, None)
        self._reads = session.gateway.database.shared_reads(session.token, session.number)
        self._probed: dict[Group, Condition | None] = {}
        self._changed: set[Group] = set()  # In the latest round.
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._rounds = self._read(set(self.unsent), now_ms() + retry_ms)
        self.unsent = [*next(self._rounds)]

    @property
    def changed_keys(self) -> set[bytes]:
        return self._keys_of(self._changed)

    def on_result(self, group: Group, future: Pending) -> None:
        super().on_result(group, future)
        if not (self.running or self.unsent or self._failure):
            self.unsent = [*next(self._rounds, ())]
        if not (self.running or self.unsent):
            self._ended.set_result(None)

    def _read(self, groups: set[Group], due_ms: int) -> Iterator[set[Group]]:
        """Yield rounds until the groups have replies from one moment, or the time is up."""
        hot: set[Group] = set()
        earlier_bytes = self.reply_bytes
        while len(groups) > 1:
            began_at_ms = now_ms()
            yield groups - hot
            yield from self._read(hot, due_ms) if hot else ()
            if self._failure:
                return
            yield groups - hot
            if not self._changed and now_ms() - began_at_ms < ABSENCE_MS:
                return
            if now_ms() >= due_ms:
                return self.fail(CHANGING)
            self._delay_writes(groups, min(DELAY_ATTEMPTS * (1 + now_ms() - began_at_ms), DELAY_MS_MAX) / 1000)
            hot = hot | self._changed if 2 * len(hot | self._changed) <= len(groups) else set()
            self._changed.clear()
            self.reply_bytes = earlier_bytes
        self._probed |= dict.fromkeys(groups)
        yield groups

    def _delay_writes(self, groups: set[Group], delay_s: float) -> None:
        delays = self._session.gateway.write_delays
        if keys := self._keys_of(groups) - delays.keys():
            delay = asyncio.create_task(asyncio.wait([self._ended], timeout=delay_s))
            delays.update(dict.fromkeys(keys, delay))
            delay.add_done_callback(lambda _: [delays.pop(key) for key in keys])

    def _keys_of(self, groups: set[Group]) -> set[bytes]:
        return {self._operations[group[0]].key for group in groups}

    def _submit(self, group: Group, condition: Condition | None) -> Pending:
        operation = self._operations[group[0]]
        if group not in self._probed:
            return self._reads.probe(operation.key)
        probed = self._probed.pop(group)
        if probed and len(group) == 1 and type(operation) is Operation and not uses_clock(operation.arguments):
            return self._reads.execute(operation, probed)
        return super()._submit(group, probed)

    def _store(self, group: Group, replies: list[Reply] | Condition | None) -> None:
        if isinstance(replies, Condition):
            self._probed[group] = replies
        elif replies is None:
            self._changed.add(group)
        else:
            super()._store(group, replies)
