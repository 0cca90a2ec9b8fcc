"""Read, change, write back, until one value is left: the steps of an update, without sockets and clocks.

With a resolver an update writes over what it has read, and what others wrote meanwhile stays as siblings. Those are
read, merged and written again until one value is left. So nothing acknowledged is lost, however many write at a time.
Without one it writes only if nothing was written meanwhile, and begins again if something was. Two such writes of the
same moment may both stay, as siblings that nobody can merge; then it says so.

The function is applied anew only where its last result surely was not written.

Resolves siblings by the merge function that the cluster's configuration names for their bucket.
"""

from collections.abc import Callable, Generator
from enum import Enum
from functools import reduce
from typing import Any

from msgspec import Struct

from zdynamo import errors
from zdynamo.client.api.validation import Duration, make_delete, make_get, make_put
from zdynamo.client.engine.calls import Call, Submission
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.outcomes import context_of, raw_outcome
from zdynamo.client.values import Resolver, Value, encode_value, no_resolver, value_of
from zdynamo.errors import MergeFunctionError
from zdynamo.merge.marking import MergeFunction, check_plain, load_merge_function
from zdynamo.protocol.client import ClientRequest, Get, Put

PAUSE_MS = 10.0  # at most, before the first time that something is tried again; twice as long each time
PAUSE_MAX_MS = 320.0
UNWRITTEN = (errors.ConditionFailed, errors.QuorumNotMet, errors.Overloaded)  # surely not written: to be done again

Function = Callable[[Any], Any]


class Sentinel(Enum):
    """What the function of an update returns instead of a value."""

    DELETE = "delete"


DELETE = Sentinel.DELETE  # the key is to be deleted


class Pause(Struct, frozen=True):
    """Wait so long before going on."""

    ms: float


Steps = Generator[Submission[Any] | Pause, Any, Any]  # takes the outcome of each call; returns what the method does


class Update:
    """One update of one key, within its deadline."""

    def __init__(
        self,
        key: str | bytes,
        function: Function,
        *,
        bucket: str,
        resolver: Resolver,
        merges: Callable[[], bool],
        chance: Callable[[], float],
        now_ms: Callable[[], int],
        deadline_ms: int,
        r: int | None = None,
        w: int | None = None,
        ttl_ms: Duration | None = None,
    ) -> None:
        """`merges`: whether the resolver can merge, asked once something has been read, and before a put is sent; it
        raises if the one that there is cannot be used. `chance`: of 0 to below 1.
        """
        check_plain("the function", function)
        check_plain("the resolver", resolver)
        self._key = key
        self._bucket = bucket
        self._function = function
        self._resolver = resolver
        self._merges = merges
        self._chance = chance
        self._now_ms = now_ms
        self._due_ms = now_ms() + deadline_ms
        self._get: Get = make_get(key, bucket, r=r)
        self._r, self._w, self._ttl_ms = r, w, ttl_ms
        make_put(key, ("", b""), bucket, w=w, ttl_ms=ttl_ms)  # what is wrong is told before anything is read
        self._pauses = 0

    def steps(self) -> Steps:
        """Raises: RequestError, SiblingsFound, MergeFunctionError, TypeError, and whatever the function raises."""
        while True:
            try:
                found = value_of((yield self._call(self._get)), self._resolver)
                changed = self._changed(found.value)
                context_of((yield self._call(self._write(changed, found))))
            except UNWRITTEN as error:
                pause = self._pause()
                if self._left_ms <= pause.ms:
                    raise _in_words(error) from None
                yield pause
            else:
                return None if changed is DELETE else (yield from self._settle(changed))

    @property
    def _left_ms(self) -> int:
        return self._due_ms - self._now_ms()

    def _call(self, request: ClientRequest) -> Call[Any]:
        return Call(request, read=raw_outcome, deadline_ms=max(1, self._left_ms))

    def _changed(self, value: Any) -> Any:
        changed = self._function(value)
        if changed is None:
            raise TypeError("the function returned None: return the new value, or zdynamo.DELETE to delete the key")
        return changed

    def _write(self, changed: Any, found: Value) -> ClientRequest:
        if changed is DELETE:
            return make_delete(self._key, self._bucket, context=found.context or None, r=self._r, w=self._w)
        if not found.context:  # nothing at all is known of the key
            return self._put(changed, if_absent=True)
        return (
            self._put(changed, context=found.context)
            if self._merges()
            else self._put(changed, if_context=found.context)
        )

    def _put(self, value: Any, **condition: Any) -> Put:
        return make_put(self._key, encode_value(value), self._bucket, w=self._w, ttl_ms=self._ttl_ms, **condition)

    def _settle(self, written: Any) -> Steps:
        """The write is acknowledged: merge it with what else was written, as far as time and nodes allow."""
        self._pauses = 0
        while self._left_ms > 0:
            try:
                found = value_of((yield self._call(self._get)), self._resolver)
                if len(found.siblings) < 2:
                    return found.value if found.exists else written
                if not self._merges():
                    raise errors.SiblingsFound(_beside(found))
                written, put = self._merged(found)
                if self._pauses:  # the first time another may be about to do it
                    context_of((yield self._call(put)))
            except (errors.QuorumNotMet, errors.Overloaded):
                pass
            except errors.RequestError:
                break
            except errors.Malformed as error:
                raise errors.Malformed(
                    f"the update is written, but what is there now cannot be read: {error}"
                ) from error
            yield self._pause()
        return written

    def _merged(self, found: Value) -> tuple[Any, Put]:
        """The one value, and the put that makes it so."""
        try:
            merged = found.value
            return merged, self._put(merged, context=found.context)
        except Exception as error:  # of the program's own functions
            why = str(error) if isinstance(error, errors.ZdynamoError) else f"{type(error).__name__}: {error}"
            raise errors.MergeFunctionError(f"the update is written, but merging failed: {why}") from error

    def _pause(self) -> Pause:
        longest_ms = min(PAUSE_MAX_MS, PAUSE_MS * 2**self._pauses)
        self._pauses += 1
        return Pause(min(self._chance() * longest_ms, max(0, self._left_ms)))


def _in_words(error: errors.RequestError) -> errors.RequestError:
    if isinstance(error, errors.ConditionFailed):
        return errors.DeadlineExceeded("others wrote the key again and again: nothing was written before the deadline")
    return error


def _beside(found: Value) -> str:
    return (
        f"the update is written, beside {len(found.siblings) - 1} others of the same moment: look at .siblings of a "
        "get and put the value that settles it with its context, or give a resolver"
    )


MERGE = "merge:"


class BucketResolver(Struct, frozen=True):
    """A resolver that looks at the rules of the bucket when it is called, and imports the function then."""

    driver: Driver  # which knows the rules as a node has last told them
    bucket: str

    def __call__(self, siblings: list[Any]) -> Any:
        """Raises: SiblingsFound where the bucket has no function; MergeFunctionError."""
        function = self._function()
        if function is None:
            no_resolver(siblings)
        try:
            return reduce(function, siblings)
        except Exception as error:  # whatever its author's code raises
            why = f"{self._conflict} raised {type(error).__name__}: {error}"
            raise MergeFunctionError(f"bucket {self.bucket}: {why}") from error

    def can_merge(self) -> bool:
        """Whether the bucket has a merge function. Raises: MergeFunctionError if it has one that cannot be used."""
        return self._function() is not None

    def _function(self) -> MergeFunction | None:
        conflict = self._conflict
        if not conflict.startswith(MERGE):
            return None
        try:
            return load_merge_function(conflict.removeprefix(MERGE))
        except MergeFunctionError as error:
            raise MergeFunctionError(f"bucket {self.bucket}: {error}") from error

    @property
    def _conflict(self) -> str:
        topology = self.driver.topology
        rules = topology.buckets if topology else ()
        return next((rule.conflict for rule in rules if rule.name == self.bucket), "")
