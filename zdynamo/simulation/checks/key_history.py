"""Which write of a key may have replaced which, as far as its clients can know.

Sets of puts are the bits of an integer, so that histories of thousands of writes are checked in moments.
"""

from collections.abc import Iterable, Iterator

from zdynamo.simulation.checks.history import History, Key, Operation


class KeyHistory:
    """What was done with one key. Its puts are numbered in the order in which they began."""

    def __init__(self, key: Key, operations: list[Operation], history: History) -> None:
        """`operations`: all of the key, in the order in which they began."""
        self.key = key
        self.operations = operations
        self.final = history.final.get(key, {})  # by replica, the values in the end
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
        self._surely: dict[bytes, int] = {}
        for operation in operations:
            if operation.is_write:
                self._see(operation)
        self._possibly = [self._may_cover(put) for put in self.puts]
        self._blind = self.bits(put.value for put in self.puts if put.context_values is None or self.lww)
        self._deleted = [(delete.begin_ms, self._may_cover(delete)) for delete in self.deletes]

    def bits(self, values: Iterable[bytes]) -> int:
        """The puts that wrote these values; what nobody has put is left out."""
        found = 0
        for value in values:
            number = self._number.get(value)
            if number is not None:
                found |= 1 << number
        return found

    def named(self, bits: int) -> list[Operation]:
        """The puts that the bits stand for."""
        found = []
        while bits:
            lowest = bits & -bits
            found.append(self.puts[lowest.bit_length() - 1])
            bits ^= lowest
        return found

    def put_of(self, value: bytes) -> Operation | None:
        number = self._number.get(value)
        return None if number is None else self.puts[number]

    def surely_covered(self, write: Operation) -> int:
        """The puts that the write has seen or must have met, that those have seen, and so on.

        A put that was still under way when it was seen may be written once more, over what has replaced it meanwhile;
        one that several coordinators have written may come to light late.
        """
        return self._surely[write.request]

    def expired(self, by_ms: int) -> int:
        """Return the puts that may have expired by the given time, for a slow writer and a fast reader."""
        latest_ms = by_ms + self._ahead_ms(by_ms) + self._skew_ms
        return self.bits(
            put.value
            for put in self.puts
            if put.ttl_ms and put.has_written and put.begin_ms <= by_ms and self._expires_ms(put) <= latest_ms
        )

    def has_surely_expired(self, put: Operation, begin_ms: int, end_ms: int) -> bool:
        """Return True if the put is expired throughout a read, even for a fast writer and a slow reader."""
        if not put.ttl_ms:
            return False
        expires_ms = max(
            each.at_work_until_ms + self._ahead_ms(each.at_work_until_ms) + each.ttl_ms
            for each in (put, *self._touches)
        )
        return expires_ms < begin_ms - self._behind_ms(end_ms) - self._skew_ms

    def accounted(self, there: int, until_ms: int) -> int:
        """The puts that are there, or may have been replaced by one that is, or by a delete begun by then, and so on.

        The least such set: two writes that have replaced each other, and are both gone, are not in it.
        """
        found = there
        for begin_ms, covered in self._deleted:
            if begin_ms <= until_ms:
                found |= covered
        ahead, done = found, 0
        while ahead:
            highest = ahead.bit_length() - 1
            done |= 1 << highest
            found |= self._possibly[highest]
            # what was seen has been followed to its end; what was met without being seen has not
            ahead = (ahead | self._possibly[highest] & self._blind) & ~done
        return found

    def _expires_ms(self, put: Operation) -> int:
        """Return the earliest expiry that a put may have. A touch counts only if it can have met no other write."""
        deciding = [put]
        if len(self.puts) == 1 and not self.deletes:
            deciding += [each for each in self._touches if each.outcome == "ok" and each.strict]
        return max(each.begin_ms - self._behind_ms(each.at_work_until_ms) + each.ttl_ms for each in deciding)

    def _ahead_ms(self, by_ms: int) -> int:
        """Return how far ahead a node's time may have been. An isolated node keeps a wrong time after a correction."""
        return sum(max(0, error.offset_ms) for error in self._clock_errors if error.begin_ms <= by_ms)

    def _behind_ms(self, by_ms: int) -> int:
        return sum(max(0, -error.offset_ms) for error in self._clock_errors if error.begin_ms <= by_ms)

    def _met_by(self, write: Operation) -> Iterator[bytes]:
        """The values that a write without a context has met: a strict delete reads first, a put does not."""
        if write.kind == "delete" and write.strict and write.vouched:
            for put in self.puts:
                if put.begin_ms >= write.begin_ms:
                    break
                if put.strict and put.outcome == "ok" and put.end_ms < write.begin_ms:
                    yield put.value

    def _see(self, write: Operation) -> None:
        """Note what a write has seen. That has begun earlier, so that what it has seen itself is known."""
        seen = surely = 0
        known = self._met_by(write) if write.context_values is None else write.context_values
        for put in self.named(self.bits(known)):
            own = self.bits((put.value,))
            seen |= own | self._seen.get(put.request, 0)
            surely |= self._surely.get(put.request, 0)
            if write.looked_ms >= put.at_work_until_ms and not put.twins:
                surely |= own
        self._seen[write.request], self._surely[write.request] = seen, surely

    def _may_cover(self, write: Operation) -> int:
        """Return the puts that a write may have replaced.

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
