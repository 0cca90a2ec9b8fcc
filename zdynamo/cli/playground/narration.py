"""The sentences of a run. Each is derived from an action, a response, a message or a change between two frames.

A node acts on its opinion of the others, which can be outdated. A sentence that states an opinion names the node that
holds it. Any other statement about a process or a link is true.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from zdynamo import errors
from zdynamo.cli.playground.frames import Copy, Flight, Frame, format_value
from zdynamo.cli.playground.player import AMOUNT, SLOW_MS, Request
from zdynamo.cli.playground.runs import Action, Setup
from zdynamo.common.plurals import counted, joined

Tone = Literal["action", "detail", "result", "failure"]

MARK = "\0"  # Surrounds each node's name, which the page highlights. `repr` escapes it in keys and values.
BELIEF = "still believes that"
FAULTS = {
    "kill": "{node} is killed: it stops responding, but its disk survives.",
    "pause": "{node} is paused: its messages wait, and nothing tells the other nodes why it is silent.",
    "resume": "{node} resumes, and handles the messages that have waited.",
    "restart": "{node} restarts with the data on its disk.",
    "join": "A new node, {newest}, starts with an empty disk and the address of one member.",
    "cut": "The link between {node} and {other} is cut, so it loses every message.",
    "slow": f"The link between {{node}} and {{other}} slows down: a message takes {SLOW_MS} ms.",
    "reconnect": "The link between {node} and {other} works normally again.",
    "isolate": "{node} is isolated: its links to all other nodes are cut.",
    "split": "The network splits, with {side} on one side and {rest} on the other{earlier}.",
    "heal": "All links work normally again.",
    "purge": "The running nodes erase their tombstones, and so forget that the keys were deleted.",
}
SENDS = {  # By the label of the message.
    "retry": "The client retries: it sends the write to {targets}, with the same request ID",
    "forward": "{sender} forwards the request to {targets}, which can coordinate this key",
    "write": "{sender} sends the write to {targets}",
    "write + hint": "{sender} does not expect every owner to respond, so it sends the write to {targets} instead",
    "missed write": "{sender} has a hint for {targets}, so it tries to deliver the missed write",
    "refused": "{sender} refuses the request from {targets}",
    "no hints": "{sender} refuses the write from {targets}: without hinted handoff, a fallback stores nothing",
    "read": "{sender} asks {targets} for the key{purpose}",
    "read repair": "{sender} has found a stale copy, so it sends the newest version to {targets} (read repair)",
    "prepare": "{sender} starts a vote: it asks {targets} for their values, and to ignore all earlier votes on the key",
    "accept": "{sender} asks {targets} to accept the state that it now stores, and waits for a majority",
    "hold": "{sender} begins the first phase: it asks {targets} to hold keys for the transaction",
    "decide": "{sender} asks {targets} to store the outcome in the transaction's record, which decides it",
    "fence": "{sender} has found a held key, so it asks {targets} for the transaction's outcome, and to rule out a "
    "commit if there is none yet",
    "release": "{sender} asks {targets} to release any keys that the transaction holds there",
    "finish": "{sender} knows that all keys are released, so it asks {targets} to let the transaction's record expire",
    "which keys?": "{sender} compares Merkle trees with {targets}: the top hashes differ, so it follows only the "
    "differing branches, and asks for their keys",
}
PURPOSES = {  # Why a write reads first, by its kind.
    "put": ", because this put may be a retry, or its own copy may be behind",
    "delete": ", to find the versions to delete",
    "add": ", to base the update on the current value",
    "remove": ", to base the update on the current value",
}
ROUTINES = {  # Messages that repeat, by label. Each sender's are described once between two actions.
    "fetch": "{senders} start{s} to fetch partitions from their current owners.",
    "ping for me": "Before deciding, {senders} ask{s} other nodes to ping the silent node.",
}
SOURCES = {  # Why a node stores a copy, by the label of a message that has just arrived.
    "missed write": ", from a hint",
    "read repair": ", by read repair",
    "repair": ", by anti-entropy",
    "partition": ", from a partition transfer",
}
OPINIONS = {
    "new": "{observers} learn{s} about {names}.",
    "new suspect": "{observers} learn{s} about {names}, and wait{s} for a heartbeat to turn suspect into alive.",
    "alive": "{observers} now see{s} {names} as alive.",
    "suspect": "{observers} no longer hear{s} from {names}, and suspect{s} a failure.",
    "unreachable": "{observers} mark{s} {names} as only unreachable, not down, because another node got a response.",
    "down": "{observers} mark{s} {names} as down.",
}
FAILURES = {
    errors.ConditionFailed: "the key has changed since this client's get, so nothing is written",
    errors.OutcomeUnknown: "{node} cannot confirm it, so its outcome is unknown. {aftermath}",
    errors.DeadlineExceeded: "{node} has not returned a result in time",
    errors.Unreachable: "the client could not connect to {node}",
}


class Sentence(NamedTuple):
    text: str
    tone: Tone = "detail"
    key: str | None = None  # The key that the page selects for this sentence.


def listed(names: Iterable[str]) -> str:
    return joined(map(marked, names))


def marked(name: str) -> str:
    return f"{MARK}{name}{MARK}"


def describe_start(setup: Setup) -> Sentence:
    nodes = counted(setup.nodes, "node is", "nodes are")
    quorums = f"a get waits for R={setup.r} and a write for W={setup.w}"
    quorums = "and a request waits for a majority of them" if setup.bucket == "linearizable" else quorums
    return Sentence(f"{nodes} ready: each key has N={counted(setup.n, 'replica')}, {quorums}.")


def describe_fault(action: Action, frame: Frame) -> Sentence:
    names = {"node": marked(action.node), "other": marked(action.other), "newest": marked(max(frame.processes))}
    if action.kind == "split":
        names["side"] = listed(action.side)
        names["rest"] = listed(name for name in frame.processes if name not in action.side)
        within = (ms is None and (one in action.side) == (other in action.side) for one, other, ms in frame.links)
        names["earlier"] = ", and the earlier cuts remain" * any(within)
    return Sentence(FAULTS[action.kind].format_map(names), "action")


def describe_request(request: Request) -> Sentence:
    action = request.action
    key, value = repr(action.key), repr(action.value)
    what = {
        "put": f"puts {value} under {key}" + ", based on what it has just read" * request.has_context,
        "get": f"gets {key}",
        "delete": f"deletes {key}",
        "add": f"adds {value} to {key}",
        "remove": f"removes {value} from {key}",
        "transfer": f"moves {AMOUNT} from {key} to {value} in one transaction",
    }[action.kind]
    client = f"The client beside {marked(request.via)}" if request.via else "The client"
    return Sentence(f"{client} {what}.", "action", action.key)


def describe_outcome(request: Request, now_ms: int, setup: Setup, began: Frame, frame: Frame, last: str) -> Sentence:
    """Describe the result of a request that was sent in the frame `began`, and has ended in `frame`.

    `last` is the node that has responded last to any client.
    """
    action, error = request.action, request.future.exception()
    node = marked(request.via) if request.via else "the cluster"
    subject = f"The {action.kind} through {node}" if request.via else f"The {action.kind}"
    after = f"after {now_ms - action.at_ms:,} ms"
    is_unchanged = began.copies.get(action.key, {}) == frame.copies.get(action.key, {})
    if isinstance(error, errors.QuorumNotMet):
        reason = f"it needs {_needed(action, error.needed, setup)}, and counts {error.got}"
        owners = {owner for partition in request.partitions for owner in frame.ring.owners[partition]}
        if obstacles := _obstacles(request.via or last, owners, frame):
            reason += f"; {obstacles}" + ". Press Wait until it notices the recovery" * (BELIEF in obstacles)
        return Sentence(f"{subject} fails {after}: {reason}.", "failure", action.key)
    if action.kind == "transfer" and isinstance(error, errors.RequestError) and error.may_be_applied:
        return Sentence(f"{subject} ends {after}: the client cannot tell whether it has committed.", "failure")
    if error:
        aftermath = "No copy has changed" if is_unchanged else "Nodes that stored it keep it"
        aftermath += ". After a fault, wait until the nodes notice it" * _has_unnoticed_fault(began)
        reason = next((text for kind, text in FAILURES.items() if isinstance(error, kind)), "{error}")
        reason = reason.format(node=node, aftermath=aftermath, error=error)
        return Sentence(f"{subject} fails {after}: {reason}.", "failure", action.key)
    has_found_nothing = action.kind == "delete" and not request.future.result()
    letter, count = ("R", setup.r) if action.kind == "get" or has_found_nothing else ("W", setup.w)
    quorum = f"{letter}={counted(count, 'owner' if setup.strict else 'node')}"
    quorum = "a majority of the owners" if setup.bucket == "linearizable" else quorum
    if has_found_nothing:
        effect = ", and changes no copy" * is_unchanged
        return Sentence(f"{subject} finds no value {after}, read from {quorum}{effect}.", "result", action.key)
    if action.kind != "get":
        return Sentence(f"{subject} succeeds {after}, confirmed by {quorum}.", "result", action.key)
    values = [format_value(value) for value in request.future.result().siblings]
    found = "the siblings " * (len(values) > 1) + joined(values or ["no value"])
    return Sentence(f"{subject} returns {found} {after}, read from {quorum}.", "result", action.key)


def describe_sends(flights: list[Flight], frame: Frame, pending: list[Request]) -> Iterator[Sentence]:
    """Describe the messages. One that reads has a purpose only if all pending requests would have the same."""
    purposes = {PURPOSES.get(request.action.kind, "") for request in pending}
    purpose = purposes.pop() if len(purposes) == 1 else ""
    groups = defaultdict[tuple[str, str], dict[str, bool]](dict)
    for flight in flights:
        if flight.label in SENDS:
            groups[flight.sender, flight.label][flight.target] = flight.is_lost
    for (sender, label), targets in groups.items():
        text = SENDS[label].format(sender=marked(sender), targets=listed(sorted(targets)), purpose=purpose)
        lost = [name for name in sorted(targets) if targets[name]]
        yield Sentence(f"{text}, but {_obstacles(sender, lost, frame)}." if lost else f"{text}.")


def describe_routines(flights: list[Flight]) -> Iterator[Sentence]:
    for label, text in ROUTINES.items():
        if senders := sorted({flight.sender for flight in flights if flight.label == label}):
            yield Sentence(text.format(senders=listed(senders), s=_ending(senders)))


def describe_copies(before: Frame, after: Frame, arrived: list[Flight], setup: Setup) -> Iterator[Sentence]:
    """Describe the changed copies, with one sentence for the nodes that made the same change."""
    sources = {flight.target: SOURCES[flight.label] for flight in arrived if flight.label in SOURCES}
    coordinators = {flight.target: flight.sender for flight in arrived if flight.label == "write + hint"}
    for key, copies in after.copies.items():
        changes = defaultdict[tuple[str, str], list[str]](list)
        receipts = max((copy.receipts for copy in before.copies.get(key, {}).values()), default=0)
        for name in after.processes:
            old, new = before.copies.get(key, {}).get(name), copies.get(name)
            if old != new:
                changes[_change(repr(key), old, new, sources.get(name, ""), receipts, setup)].append(name)
        for (verb, rest), names in changes.items():
            hints = copies[names[0]].hints if verb == "store" else []
            obstacles = _obstacles(coordinators.get(names[0], names[0]), hints, after)
            cause = f"{obstacles}, so " if obstacles else ""
            yield Sentence(f"{cause}{listed(names)} {verb}{_ending(names)} {rest}.", key=key)


def describe_members(before: Frame, after: Frame) -> Iterator[Sentence]:
    """Describe changed opinions, with one sentence for the nodes that changed theirs in the same way."""
    groups = defaultdict[tuple[str, tuple[str, ...]], list[str]](list)
    for observer, members in after.members.items():
        known = before.members.get(observer, {})
        changes = {
            name: state if name in known else "new suspect" if state == "suspect" else "new"
            for name, state in members.items()
            if state != known.get(name)
        }
        for state in OPINIONS:
            if names := tuple(name for name in changes if changes[name] == state and name != observer):
                groups[state, names].append(observer)
    for (state, names), observers in groups.items():
        yield Sentence(OPINIONS[state].format(observers=listed(observers), names=listed(names), s=_ending(observers)))


def describe_ring(before: Frame, after: Frame) -> Iterator[Sentence]:
    old, new = before.ring, after.ring
    gains = [set(now) - set(then) for then, now in zip(old.owners, new.owners, strict=True)]
    if moved := sum(map(len, gains)):
        receivers, total = listed(sorted(set().union(*gains))), sum(map(len, new.owners))
        yield Sentence(f"The ring changes: {moved} of the {total} replicas of partitions move to {receivers}.")
    elif new.step == "taking" != old.step:
        yield Sentence("Rebalancing begins: the old owners keep serving, and writes also go to the new owners.")
    if new.step == "rest" != old.step:
        yield Sentence("Rebalancing ends, so the former owners can delete their copies.")


def _change(key: str, old: Copy | None, new: Copy | None, source: str, receipts: int, setup: Setup) -> tuple[str, str]:
    """Return the verb and the rest of a sentence about one copy. `receipts` is the most that any copy had before."""
    if new is None:
        return "drop", f"the {'copy' if old and old.values else 'tombstone'} of {key}"
    if new.intent and not (old and old.intent == new.intent):
        return "hold", f"{key}, with the intent to store {joined(new.intent)}"
    if old and old.intent and not new.intent and new.values == old.values:
        return "release", f"{key} unchanged, without applying the intent"
    if old and old.intent == new.values:
        return "release", f"{key} with the intent applied: it is now {joined(new.values)}"
    if new.hidden and not (old and old.hidden == new.hidden):
        kept = joined(new.values or ["the tombstone"])
        return "hide", f"the late attempt {joined(new.hidden)}, because {kept} carries its receipt"
    if old and (old.values, old.vector) == (new.values, new.vector) and old.hints != new.hints:
        if added := sorted({*new.hints} - {*old.hints}):
            return "keep", f"a hint that {listed(added)} missed the write of {key}"
        return "discard", f"the hint for {listed(sorted({*old.hints} - {*new.hints}))}, which has caught up on {key}"
    hint = f" with a hint for {listed(new.hints)}" if new.hints else ""
    if len(new.values) > 1 == len(set(new.values)):
        return (
            "store",
            f"{len(new.values)} versions of {new.values[0]}{hint}{source}: they are concurrent or retried writes",
        )
    if len(new.values) > 1:
        rule = f"gets return only the latest, {new.values[-1]}" if setup.bucket == "lww" else "they are siblings"
        return "store", f"{joined(new.values)}{hint}{source}: no writer saw the other's value, so {rule}"
    receipt = ", with a receipt, because this write is a retry and must apply only once" * (new.receipts > receipts)
    return "store", f"{new.values[0] if new.values else 'a tombstone'} under {key}{hint}{source}{receipt}"


def _needed(action: Action, count: int, setup: Setup) -> str:
    """Name the nodes that a failed request needed. Even in a sloppy bucket, only R owners can prove a key absent."""
    if setup.strict or setup.bucket == "linearizable" or (action.kind == "delete" and count == setup.r):
        return counted(count, "owner")
    return f"{counted(count, 'owner')}, or fallbacks with a value" if action.kind == "get" else counted(count, "node")


def _has_unnoticed_fault(frame: Frame) -> bool:
    """Return True if a running node considers another alive, although that one is not running or their link is cut."""
    return any(
        frame.processes[other] != "running" or (*sorted((node, other)), None) in frame.links
        for node, opinions in frame.members.items()
        for other, state in opinions.items()
        if state == "alive" and frame.processes[node] == "running"
    )


def _ending(subjects: list[str]) -> str:
    """Return the ending of a verb in the present tense."""
    return "s" if len(subjects) == 1 else ""


def _obstacles(observer: str, names: Iterable[str], frame: Frame) -> str:
    """Return the clauses about why a node lacks these others: a true fault, or else its outdated opinion."""
    groups = defaultdict[str, list[str]](list)
    for name in sorted(set(names) - {observer}):
        if frame.processes[name] == "stopped":
            groups["{names} {are} down"].append(name)
        elif (*sorted((observer, name)), None) in frame.links:
            groups["{observer} is cut off from {names}"].append(name)
        elif frame.processes[name] == "paused":
            groups["{names} {are} paused"].append(name)
        elif (opinion := frame.members.get(observer, {}).get(name)) in ("down", "unreachable"):
            groups[f"{{observer}} {BELIEF} {{names}} {{are}} {opinion}"].append(name)
    return ", and ".join(
        text.format(observer=marked(observer), names=listed(group), are="is" if len(group) == 1 else "are")
        for text, group in groups.items()
    )
