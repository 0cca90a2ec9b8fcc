"""The *steps* of a transaction, which only nodes may send, and their responses. They need feature level 7.

Each step is a command on one register. `core/linearizable/steps.py` has their rules.
"""

from typing import Annotated, Literal, final, get_args

from msgspec import Meta, Struct

from zdynamo.protocol.client import CHUNK_KEYS_MAX, Absent, DataRequest, Found, RequestId
from zdynamo.protocol.linearizable import UnixMs
from zdynamo.protocol.transactions import KeyOperation

AttemptId = RequestId  # Random, and new for each attempt. Its receipt has the format of a request's.


class Failure(Struct, array_like=True, frozen=True):
    """The operation that has failed a transaction."""

    index: int
    status: int  # This and the next field are as in `HoldFailed`.
    version: int


class TransactionRecord(Struct, array_like=True, frozen=True):
    """The value under a record key. An attempt is committed exactly if such a record names it."""

    attempt_id: AttemptId
    request: RequestId
    issued_ms: UnixMs
    layout: int  # The layout number of the Holds.
    retention_ms: int  # The TTL of the finished record.
    outcome: bytes  # Only coordinators interpret this.
    intents: tuple[tuple[str, bytes, int], ...] = ()  # The bucket, key and number of each. Empty once finished.


@final
class Hold(Struct, array_like=True, tag=0, frozen=True, gc=False):
    """Evaluate an operation, and freeze its key with the result as an intent."""

    attempt_id: AttemptId
    record_key: bytes
    issued_ms: UnixMs
    ticket: bytes  # A lower ticket is older, and has priority.
    patience_ms: int  # Other commands wait this long before they have the intent resolved.
    operation: KeyOperation
    is_reservation: bool = False  # Another Hold with the same ticket replaces the intent.


@final
class Decide(Struct, array_like=True, tag=1, frozen=True):
    """Make the fate of an attempt final. Without an outcome, this is a *fence*, after which it cannot commit."""

    attempt_id: AttemptId
    issued_ms: UnixMs
    record: TransactionRecord | None = None  # The outcome to store under the key.
    failure: Failure | None = None  # The outcome to store only in the request's receipt.
    only_checks_time: bool = False  # Leave no receipt, so that the fate stays open.


@final
class Release(Struct, array_like=True, tag=2, frozen=True, gc=False):
    """Remove the intent of an attempt, and cancel its waiting Holds."""

    attempt_id: AttemptId
    number: int = 0  # The intent is applied if it has this number.


@final
class Finish(Struct, array_like=True, tag=3, frozen=True):
    """Start the retention of an attempt's record, whose intents have all been released."""

    attempt_id: AttemptId


@final
class KeyStep(Struct, array_like=True, tag=100, frozen=True, gc=False):
    """A step with its key, which is routed like a `Mutate`. No client request may have this tag."""

    request: RequestId  # The ID of the client's `Transact`. In a step that serves no client, any ID.
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    step: Hold | Decide | Release | Finish
    known_layout: int = 0  # This and the following fields are as in `Mutate`.
    attempt: int = 1
    token: bytes = b""


class Held(Struct, array_like=True, tag=100, frozen=True, gc=False):
    """The key has an intent of the attempt."""

    request: RequestId
    number: int  # No other intent of the key has this number.
    version: int  # This and the next field are as in `Mutated`.
    result: int
    value: Found | Absent | None = None  # For a `get`.


class HoldFailed(Struct, array_like=True, tag=101, frozen=True):
    """The operation has failed, and no intent was stored."""

    request: RequestId
    status: int  # A `Status` of `core/linearizable/commands.py`.
    version: int  # Of the key.


class HoldCancelled(Struct, array_like=True, tag=102, frozen=True):
    """A Release of the attempt has overtaken the Hold."""

    request: RequestId


class Decided(Struct, array_like=True, tag=103, frozen=True):
    """The fate of the attempt is final. The verdict is that of its request, and is meaningless after a fence.

    - `recorded`: `record` is the request's outcome. It is a replay if it names another request.
    - `failed`: `failure` is the request's outcome.
    - `fenced`: the request has no outcome yet, so another attempt may follow.
    - `unknown`: the request has had an outcome, whose record has expired.

    If the request has no receipt and its time is not accepted, the response is `Stale`. The attempt then never commits.
    """

    request: RequestId
    verdict: Literal["recorded", "failed", "fenced", "unknown"]
    record: TransactionRecord | None = None  # The value of the key, whichever attempt it names.
    failure: Failure | None = None


class StepDone(Struct, array_like=True, tag=104, frozen=True, gc=False):
    """The response to a Release or Finish."""

    request: RequestId
    number: int = 0  # Of the intent that this Release has removed.


TransactionStep = Hold | Decide | Release | Finish
StepResponse = Held | HoldFailed | HoldCancelled | Decided | StepDone
STEP_RESPONSES = frozenset(get_args(StepResponse))
RoutedRequest = DataRequest | KeyStep  # The requests that a node forwards.


class RunSteps(Struct, array_like=True, tag=76, frozen=True):
    """A chunk of steps other than Decide. The receiver executes only those that it can propose at once."""

    request: int
    steps: Annotated[tuple[KeyStep, ...], Meta(min_length=1, max_length=CHUNK_KEYS_MAX)]


class StepsRun(Struct, array_like=True, tag=77, frozen=True):
    """The response to `RunSteps`. A step whose response is None may or may not have been executed."""

    request: int
    responses: tuple[StepResponse | None, ...]
