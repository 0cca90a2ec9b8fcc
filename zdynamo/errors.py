"""Every error that users of zdynamo can meet, by whose fault it is."""


class ZdynamoError(Exception):
    """The root of them all."""


class ConfigError(ZdynamoError):
    """A setting is wrong; the message names it and says what to do."""


class StoreError(ZdynamoError):
    """The storage engine cannot do what was asked."""


class StoreFull(StoreError):
    """Never raised; programs written against 0.1 may import it. A write to a full disk raises `Refused`."""


class StoreFailed(StoreError):
    """The disk did not take a commit, or part of it alone: the node has to stop."""


class StoreDamaged(StoreError):
    """The data folder cannot be opened as it is; the message says what is damaged and how to rebuild it."""


class CheckpointFailed(StoreError):
    """There is no checkpoint, or a file of it cannot be read; the store goes on."""


class Malformed(ZdynamoError):
    """Bytes that are not what they should be."""


class MergeFunctionError(ZdynamoError):
    """A merge function cannot be found, may not be called, or failed; the message names it and says what to do."""


class BackupError(ZdynamoError):
    """A backup could not be made, or is none that can be restored; the message says what to do."""


class RequestError(ZdynamoError):
    """A request to the cluster did not end well."""


class QuorumNotMet(RequestError):
    """Too few replicas answered; a write surely left nothing behind."""

    def __init__(self, needed: int, got: int, reason: str = "") -> None:
        super().__init__(f"quorum not met: needed {needed}, got {got}" + (f" ({reason})" if reason else ""))
        self.needed = needed
        self.got = got
        self.reason = reason


class ConditionFailed(RequestError):
    """R replicas hold what the condition of a put ruled out; nothing was written. `context` covers what is there."""

    def __init__(self, context: bytes) -> None:
        super().__init__("the condition does not hold: read the key and decide anew; nothing was written")
        self.context = context


class OutcomeUnknown(RequestError):
    """A write may or may not have been kept: fewer than W replicas confirmed it (`got` of `needed`) in time."""

    def __init__(self, needed: int, got: int) -> None:
        known = f"{got} of {needed} replicas confirmed the write in time"
        lost = "nobody has confirmed the write: the node that had it may have ended, or the key is changing hands"
        super().__init__(f"outcome unknown: {known if got else lost}; read before retrying")
        self.needed = needed
        self.got = got


class DeadlineExceeded(RequestError):
    """No node answered before the deadline; a write may or may not have been kept, unless the message rules it out."""


class Overloaded(RequestError):
    """The cluster, or the client itself, has as much to do as it may; nothing was done."""

    def __init__(self, retry_after_ms: int, reason: str = "") -> None:
        """`reason`: whose limit it is, and what to do, if it is not that of the nodes."""
        of_nodes = (
            f"the nodes work on as much as they may (limits.requests_max): try again in {retry_after_ms} ms, and send "
            "fewer at a time (put_many and get_many see to that)"
        )
        super().__init__(f"overloaded, nothing was done: {reason or of_nodes}")
        self.retry_after_ms = retry_after_ms


class Refused(RequestError):
    """The request cannot be served as it is; nothing was done. `retry`: it may be served later as it is."""

    def __init__(self, reason: str, *, retry: bool = False) -> None:
        super().__init__(reason)
        self.retry = retry


class NotAllowed(Refused):
    """The token does not allow this. `unknown`: it is not a token of this cluster any more, or there is none."""

    def __init__(self, reason: str, *, unknown: bool) -> None:
        super().__init__(reason)
        self.unknown = unknown


class Unreachable(RequestError):
    """None of the nodes given could be reached."""


class SiblingsFound(ZdynamoError):
    """`.value` was asked for, but concurrent writes left several: look at `.siblings`."""
