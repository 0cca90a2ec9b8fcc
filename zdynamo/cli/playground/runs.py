"""A run: the settings of a cluster and a list of timed actions. Runs arrive in links, so every field has a limit."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from zdynamo.errors import ZdynamoError
from zdynamo.testkit import Mechanism

HOP_MS = 5  # The delay of every message, and the resolution of a run's times.
NAMES = "abcdef"
ACTIONS_MAX = 30
KEYS_MAX = 6
TEXT_MAX = 32  # Characters in a key or a value.
RUN_BYTES_MAX = 32_768  # Above the JSON of any run that is within the other limits.
TIME_MS_MAX = 30_000  # A changed setting replays the whole run.

Count = Annotated[int, Meta(ge=1, le=len(NAMES))]
Time = Annotated[int, Meta(ge=0, multiple_of=HOP_MS)]
Text = Annotated[str, Meta(max_length=TEXT_MAX)]
Name = Literal["", "a", "b", "c", "d", "e", "f"]
BucketKind = Literal["siblings", "lww", "linearizable", "counter", "set"]
ActionKind = Literal[
    "put", "get", "delete", "add", "remove", "transfer",
    "kill", "pause", "resume", "restart", "join", "purge",
    "cut", "slow", "reconnect", "isolate", "split", "heal",
]  # fmt: skip
REQUESTS = ("put", "get", "delete", "add", "remove", "transfer")


class InvalidRun(ZdynamoError):
    """A run is malformed, exceeds a limit or contains an impossible action."""


class Setup(Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster at the start of a run. Saved links contain these fields, so their names never change."""

    seed: Annotated[int, Meta(ge=0, le=999_999)] = 0
    nodes: Count = 5
    n: Count = 3
    r: Count = 2
    w: Count = 2
    bucket: BucketKind = "siblings"
    strict: bool = True  # If False, the bucket is sloppy.
    without: Annotated[tuple[Mechanism, ...], Meta(max_length=5)] = ()
    failover: bool = False  # If True, one client makes all requests and chooses their nodes, ignoring `Action.node`.


class Action(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One thing that the reader does. `node` is the affected node, or the one whose links a request's client shares."""

    at_ms: Time
    kind: ActionKind
    node: Name = ""
    key: Text = ""
    value: Text = ""  # For a transfer, the key that receives the amount.
    other: Name = ""  # The other end of a link.
    side: Annotated[tuple[Name, ...], Meta(max_length=len(NAMES))] = ()  # The nodes that a split cuts off.

    @property
    def keys(self) -> list[str]:
        return [self.key, self.value] if self.kind == "transfer" else [self.key]


class Run(Struct, frozen=True, forbid_unknown_fields=True):
    """Times start when the cluster has formed. A run lasts until `end_ms`, and then until its requests have ended."""

    setup: Setup = Setup()
    actions: tuple[Action, ...] = ()
    end_ms: Time = 0

    @property
    def node_count(self) -> int:
        return self.setup.nodes + sum(action.kind == "join" for action in self.actions)


def decode_run(encoded: bytes) -> Run:
    """Decode a run from JSON, and check its limits. Raises: InvalidRun."""
    try:
        run = msgspec.json.decode(encoded, type=Run)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidRun(f"this is not a valid run ({str(error)[:200]}): copy the whole link again") from None
    _check_setup(run.setup)
    for count, limit, things in (
        (len(run.actions), ACTIONS_MAX, "actions"),
        (len({key for action in run.actions for key in action.keys if key}), KEYS_MAX, "keys"),
        (run.node_count, len(NAMES), "nodes"),
    ):
        if count > limit:
            raise InvalidRun(f"a run can have at most {limit} {things}: rewind, or start a new run")
    times_ms = [action.at_ms for action in run.actions]
    if times_ms != sorted(times_ms):
        raise InvalidRun("the actions are not in order of time: copy the link again")
    if max([run.end_ms, *times_ms]) > TIME_MS_MAX:
        raise InvalidRun(f"a run can last at most {TIME_MS_MAX // 1_000} s: rewind, or start a new run")
    return run


def _check_setup(setup: Setup) -> None:
    if setup.n > setup.nodes:
        raise InvalidRun(f"N is {setup.n}, which is more than the number of nodes: lower N to {setup.nodes}")
    if max(setup.r, setup.w) > setup.n:
        raise InvalidRun(f"R and W cannot exceed N: lower them to {setup.n}")
    if "gossip" in setup.without and setup.nodes > 1:
        raise InvalidRun("several nodes cannot form a cluster without gossip: start with 1 node, and add the others")
