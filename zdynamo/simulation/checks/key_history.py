"""Determine which writes of a key may have superseded which, using only information available to clients.

Sets of puts are integer bitmasks, so that histories of thousands of writes are checked quickly.
"""

from collections.abc import Iterable, Iterator

from zdynamo.simulation.checks.history import History, Key, Operation


class KeyHistory:
    """The operations on one key. Puts are numbered by start time."""

    def __init__(self, key: Key, operations: list[Operation], history: History) -> None:
        """Index `operations`, which must be all operations on the key, ordered by start time."""
        self.key = key
        self.operations = operations
        self.final = history.final.get(key, {})  # Final values by replica.
        self.lww = key[0] in history.lww
        self.ended_ms = history.ended_ms
        self._skew_ms = history.clock_skew_ms
        self._clock_errors = history.clock_errors
        self.reads = [read for read in operations if read.kind == "get" and read.outcome == "ok"]
        self.puts = [operation for operation in operations if operation.kind == "put"]
        self.deletes = [operation for operation in operations if operation.kind == "delete" and operation.has_written]
        self._touches = [each for each in operations if each.kind == "touch" and each.outcome != "nothing"]
        self._number = {put.value: number for number, put in enumerate(self.puts)}
        self._seen: dict[bytes, int] = {}  # by request
        self._certain: dict[bytes, int] = {}
        for operation in operations:
            if operation.is_write:
                self._record_observations(operation)
        self._possible = [self._possibly_superseded_by(put) for put in self.puts]
        self._blind = self.bits(put.value for put in self.puts if put.context_values is None or self.lww)
        self._deleted = [(delete.begin_ms, self._possibly_superseded_by(delete)) for delete in self.deletes]

    def bits(self, values: Iterable[bytes]) -> int:
        """Return the bitmask of the puts that wrote these values. Unknown values are ignored."""
        found = 0
        for value in values:
            number = self._number.get(value)
            if number is not None:
                found |= 1 << number
        return found

    def puts_in(self, bits: int) -> list[Operation]:
        """Return the puts in a bitmask."""
        found = []
        while bits:
            lowest = bits & -bits
            found.append(self.puts[lowest.bit_length() - 1])
            bits ^= lowest
        return found

    def put_of(self, value: bytes) -> Operation | None:
        number = self._number.get(value)
        return None if number is None else self.puts[number]

    def superseded_by(self, write: Operation) -> int:
        """Return the bitmask of the puts that the write has certainly superseded, directly or transitively.

        A put that was still in progress when it was observed is excluded, because it may be applied again. So is a put
        that several coordinators wrote, because one of its copies may surface late.
        """
        return self._certain[write.request]

    def expired(self, by_ms: int) -> int:
        """Return the bitmask of the puts that may have expired by `by_ms`, assuming the worst clock skew."""
        latest_ms = by_ms + self._ahead_ms(by_ms) + self._skew_ms
        return self.bits(
            put.value
            for put in self.puts
            if put.ttl_ms and put.has_written and put.begin_ms <= by_ms and self._expires_ms(put) <= latest_ms
        )

    def has_certainly_expired(self, put: Operation, begin_ms: int, end_ms: int) -> bool:
        """Return True if the put is expired throughout a read, even with a fast writer clock and slow reader clock."""
        if not put.ttl_ms:
            return False
        has_own_ttl = put.ttl_from is None or put.context_values is None
        expires_ms = max(
            each.at_work_until_ms + self._ahead_ms(each.at_work_until_ms) + each.ttl_ms
            for each in (put.ttl_from or put, *[put] * has_own_ttl, *self._touches)
        )
        return expires_ms < begin_ms - self._behind_ms(end_ms) - self._skew_ms

    def accounted(self, present: int, until_ms: int) -> int:
        """Return the puts in `present`, plus those that they or a delete begun by `until_ms` may have superseded.

        The result is the least fixed point, so two missing writes cannot account for each other.
        """
        found = present
        for begin_ms, covered in self._deleted:
            if begin_ms <= until_ms:
                found |= covered
        ahead, done = found, 0
        while ahead:
            highest = ahead.bit_length() - 1
            done |= 1 << highest
            found |= self._possible[highest]
            # Contexts are already transitively closed, so only blind writes need to be followed further.
            ahead = (ahead | self._possible[highest] & self._blind) & ~done
        return found

    def _expires_ms(self, put: Operation) -> int:
        """Return a put's earliest possible expiry. TTL extensions count only if the key has no other put or delete."""
        deciding = [put.ttl_from or put]
        if len(self.puts) == 1 and not self.deletes:
            deciding += [each for each in self._touches if each.outcome == "ok" and each.strict]
        return max(each.begin_ms - self._behind_ms(each.at_work_until_ms) + each.ttl_ms for each in deciding)

    def _ahead_ms(self, by_ms: int) -> int:
        """Return how far ahead a node's time may have been. An isolated node keeps a wrong time after a correction."""
        return sum(max(0, error.offset_ms) for error in self._clock_errors if error.begin_ms <= by_ms)

    def _behind_ms(self, by_ms: int) -> int:
        return sum(max(0, -error.offset_ms) for error in self._clock_errors if error.begin_ms <= by_ms)

    def _values_read_by(self, write: Operation) -> Iterator[bytes]:
        """Yield the values that a write without a context must have read. Only a strict-quorum delete has any."""
        if write.kind == "delete" and write.strict and write.vouched:
            for put in self.puts:
                if put.begin_ms >= write.begin_ms:
                    break
                if put.strict and put.outcome == "ok" and put.end_ms < write.begin_ms:
                    yield put.value

    def _record_observations(self, write: Operation) -> None:
        """Record the puts that a write has observed. They began earlier, so their own observations are known."""
        seen = certain = 0
        known = self._values_read_by(write) if write.context_values is None else write.context_values
        for put in self.puts_in(self.bits(known)):
            own = self.bits((put.value,))
            seen |= own | self._seen.get(put.request, 0)
            certain |= self._certain.get(put.request, 0)
            if write.looked_ms >= put.at_work_until_ms and not put.twins:
                certain |= own
        self._seen[write.request], self._certain[write.request] = seen, certain

    def _possibly_superseded_by(self, write: Operation) -> int:
        """Return the bitmask of the puts that a write may have replaced.

        These are the puts in its context, or all earlier puts if it has none. In an lww bucket, a write also hides
        every put that may have a lower timestamp.
        """
        if not write.has_written:
            return 0
        covered = self._seen[write.request]
        if write.context_values is None or self.lww:
            until_ms = write.at_work_until_ms
            if self.lww:
                until_ms += self._ahead_ms(until_ms) + self._behind_ms(self.ended_ms) + self._skew_ms
            for number, put in enumerate(self.puts):
                if put.begin_ms > until_ms:
                    break
                if put is not write:
                    covered |= 1 << number
        return covered
