"""The sequential specification of a key in a linearizable bucket, and the record of one client operation on it."""

from math import inf
from typing import Literal, NamedTuple

from msgspec import Struct

Action = Literal["get", "put", "delete", "touch", "increment", "append"]
Outcome = Literal["ok", "condition_failed", "wrong_type", "not_applied", "unknown"]
Value = str | int


class Operation(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One call of a client, including all its retries. All times of a history share one clock and one unit.

    A put-if-absent or lock acquisition is a put with `if_version=0`. A compare-and-set, compare-and-delete, lock
    renewal or lock release is a put, delete or touch with another `if_version`. If any operation on a key reports a
    version, every get of that key must report one.
    """

    key: str
    action: Action
    called: float
    returned: float  # the time at which the client received the outcome or gave up
    outcome: Outcome = "ok"
    value: Value | None = None  # the value of a put, the amount of an increment or the ASCII suffix of an append
    if_version: int | None = None  # the condition of a put, delete or touch; 0 requires an absent key
    # The value that a get read (None if absent), the value after an increment, or the length after an append. A delete
    # or touch may report whether it found a value (1 or 0).
    result: Value | None = None
    version: int | None = None  # the key's version after the operation (0 if absent), or None if it was not reported
    expires_after: float | None = None  # the earliest time at which the value may expire; None if it never expires
    expires_by: float | None = None  # if not None, no operation that is called after this time may find the value
    client: str = ""
    keeps_expiry: bool = False  # the put leaves the expiry of an existing value as it is, like SET KEEPTTL in Redis
    expires_at: float | None = None  # the expiry time that a get reported, if any
    unchanged_since: float | None = None  # the put requires that no value was written after this time, like WATCH
    replaces_expiry: bool = False  # the touch may also shorten the TTL, like EXPIRE
    minimum: int | None = None  # the condition of an increment fails if the result would be outside these bounds
    maximum: int | None = None

    def __post_init__(self) -> None:
        """Reject an operation that the model cannot interpret."""
        expected = {"put": (str, int), "increment": (int,), "append": (str,)}.get(self.action, (type(None),))
        if not isinstance(self.value, expected):
            raise ValueError(f"{self.value!r} is not a valid `value` for the action {self.action}")
        if self.returned < self.called:
            raise ValueError(f"`returned` ({self.returned}) is earlier than `called` ({self.called})")
        if self.if_version is not None and self.action not in {"put", "delete", "touch"}:
            raise ValueError(f"the action {self.action} does not accept `if_version`")
        if self.outcome == "ok" and self.action in {"increment", "append"} and not isinstance(self.result, int):
            raise ValueError(f"a successful {self.action} requires an integer `result`, not {self.result!r}")

    def is_within_bounds(self, result: int) -> bool:
        return (self.minimum is None or result >= self.minimum) and (self.maximum is None or result <= self.maximum)

    @property
    def creates_version(self) -> bool:
        """Whether the operation is known to have stored a value under a new version."""
        return self.outcome == "ok" and self.action in {"put", "increment", "append"}

    @property
    def is_read_only(self) -> bool:
        """Whether the answer shows that the operation left the key unchanged."""
        return self.action == "get" or self.outcome in {"condition_failed", "wrong_type"}

    @property
    def version_found(self) -> int | None:
        """The version that the key had just before an answered operation, or None if the answer does not show it."""
        if self.outcome == "ok":
            if self.if_version is not None:
                return self.if_version
            if self.result is None if self.action == "get" else self.action in {"delete", "touch"} and self.result == 0:
                return 0
        return self.version if self.is_read_only or self.action == "touch" else None


class State(NamedTuple):
    """The state of a key."""

    value: Value | None = None
    version: int | None = 0  # None if no operation has reported the version yet; it then exceeds `highest`
    highest: int = 0  # the highest version that the key is known to have had
    expires_after: float = inf
    expires_by: float = inf

    def cleared(self) -> "State":
        """Return the state after a delete or an expiry."""
        return State(None, 0, self.highest)

    def with_version(self, version: int | None) -> "State | None":
        """Return the state once it is known to have `version`, or None if that is impossible."""
        if version is None or version == self.version:
            return self
        if self.version is None and version > self.highest:
            return State(self.value, version, version, self.expires_after, self.expires_by)
        return None


def execute(state: State, write: Operation) -> State | None:
    """Return the state after a write whose condition holds, or None if the stored value has the wrong type."""
    action, old = write.action, state.value
    if action == "delete" or (action == "touch" and old is None):
        return state.cleared()
    after = inf if write.expires_after is None else write.expires_after
    by = inf if write.expires_by is None else write.expires_by
    if action == "touch":
        if not write.replaces_expiry:
            after, by = max(after, state.expires_after), max(by, state.expires_by)
        return State(old, state.version, state.highest, after, by)
    if write.keeps_expiry and old is not None:
        after, by = state.expires_after, state.expires_by
    if action == "put" or old is None:
        return State(write.value, None, state.highest, after, by)
    if type(old) is not type(write.value):
        return None
    return State(old + write.value, None, state.highest, state.expires_after, state.expires_by)  # type: ignore[operator]


def step(state: State, operation: Operation) -> State | None:
    """Return the state after an answered operation, or None if `state` cannot produce the answer."""
    found = state.with_version(operation.version_found)
    if found is None:
        return None
    if operation.outcome == "condition_failed" and operation.action != "increment":
        return None if found.version == operation.if_version else found
    if operation.action == "get":
        expires_at = inf if operation.expires_at is None else max(operation.expires_at, operation.returned)
        return found if found.value == operation.result and expires_at >= found.expires_after else None
    written = execute(found, operation)
    if operation.outcome == "wrong_type":
        return found if written is None else None
    if operation.outcome == "condition_failed":
        is_refused = written and isinstance(written.value, int) and not operation.is_within_bounds(written.value)
        return found if is_refused else None
    if written is None or not _has_result(operation, found.value, written.value):
        return None
    return written.with_version(operation.version)


def _has_result(write: Operation, old: Value | None, new: Value | None) -> bool:
    if write.action == "increment":
        return write.result == new and isinstance(new, int) and write.is_within_bounds(new)
    if write.action == "append":
        return write.result == len(str(new))
    return write.action == "put" or write.result is None or write.result == (old is not None)
