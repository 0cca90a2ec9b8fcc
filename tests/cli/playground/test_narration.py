"""The playground's sentences about reach and confirmations are true.

They are compared with the recorded messages, and with a model of the faults that knows only the actions.
"""

import re
from random import Random
from typing import get_args

import pytest

from zdynamo.cli.playground.recorder import Recorders
from zdynamo.cli.playground.runs import Action, BucketKind, Run, Setup

NAMES = r"[a-f](?:(?:, | and )[a-f])*\b"
CLAIMS = {  # By the method of `Checker` that receives the groups. A match is removed before the next pattern is tried.
    "outdated_belief": rf"([a-f]) still believes that ({NAMES}) (?:is|are) (down|unreachable)",
    "opinion": rf"({NAMES}) marks? ({NAMES}) as (?:only )?(down|unreachable)(?:, not down)?",
    "process": rf"({NAMES}) (?:is|are) (down|paused)",
    "cut": rf"([a-f]) is cut off from ({NAMES})",
    "message": rf"^(The client|[a-f]) (?:.*? )?(?:asks|(?:sends|forwards) the [a-z ]+? to|trees with) ({NAMES})",
    "ping": rf"Before deciding, ({NAMES}) asks? ",
    "confirmations": r"confirmed by (?:W=(\d)|a majority of the) (owner|node)",
    "copies": r"read from (?:R=(\d)|a majority of the) (owner|node)",
    "missed_quorum": r"it needs (\d) .*?and counts (\d)",
    "unknown_outcome": "cannot confirm it",
    "no_result": "has not returned a result in time",
    "no_connection": "could not connect to ([a-f])",
    "late_request": "this node was paused",
}
UNCHECKED = re.compile("reach|confirm|read from|believe|cut off|down|paused|counts|connect|in time| sends | forwards ")
ACKNOWLEDGEMENTS = {"ReplicaStored", "ReplicasAgreed", "RegisterVote", "BallotVotes"}
COPIES = {"ReplicaFetched", "ReplicasAgreed", "RegisterVote", "BallotVotes"}
REPAIRS = {"kill": "restart", "pause": "resume", "isolate": "heal", "cut": "heal"}
WRITES = {"counter": ["add"], "set": ["add", "remove"], "linearizable": ["put", "transfer"]}


def names_in(text):
    return re.findall(r"\b[a-f]\b", text)


def random_run(random):
    """Return a run with two outages. Requests follow their start, sooner or later, and immediately follow their end."""
    nodes = random.choice([3, 4])
    n, bucket, names = random.choice([2, 3]), random.choice(get_args(BucketKind)), "abcd"[:nodes]
    r, w = random.randint(1, n), random.randint(1, n)
    setup = Setup(random.randrange(1000), nodes, n, r, w, bucket, random.random() < 0.5, (), random.random() < 0.2)
    actions, at_ms = [], 0

    def send_requests():
        nonlocal at_ms
        for _ in range(random.randint(3, 5)):
            kind, (key, other) = random.choice(["get", "delete", *WRITES.get(bucket, ["put"])]), random.sample("xy", 2)
            actions.append(Action(at_ms, kind, random.choice(names), key, other if kind == "transfer" else "1"))
            at_ms += random.choice([50, 50, 200])

    for _ in range(2):
        ends = random.sample(names, 2)
        faults = list(zip(random.choices(list(REPAIRS), k=random.randint(1, 2)), ends, ends[::-1], strict=False))
        actions += [Action(at_ms, fault, node, other=other) for fault, node, other in faults]
        at_ms += random.choice([0, 2_000])
        send_requests()
        at_ms += random.choice([0, 1_000])
        actions += [Action(at_ms, REPAIRS[fault], node) for fault, node, _ in faults]
        send_requests()
    return Run(setup, tuple(actions))


class Checker:
    """Checks the sentence of one step."""

    def __init__(self, recording, step):
        self.step, self.flights, self.setup = step, recording.flights, recording.run.setup
        self.text, self.partitions = "".join(step.parts), recording.partitions
        self.frame, self.actions = recording.frames[step.frame], recording.run.actions[: step.actions]
        self.processes, self.cuts = dict.fromkeys(self.frame.processes, "running"), set()
        for action in self.actions:
            if action.kind in ("kill", "pause", "restart", "resume"):
                self.processes[action.node] = {"kill": "down", "pause": "paused"}.get(action.kind, "running")
            ends = {"cut": [action.other], "isolate": self.processes}.get(action.kind, [])
            self.cuts = set() if action.kind == "heal" else self.cuts | {frozenset([action.node, end]) for end in ends}
        elapsed = re.search(r"after ([\d,]+) ms", self.text)
        began_ms = step.at_ms - int(elapsed[1].replace(",", "")) if elapsed else step.at_ms
        self.arrived = [each for each in self.flights if began_ms <= each.sent_ms < step.at_ms and not each.is_lost]

    def check(self):
        """Check the step's sentence, and return the names of its claims. Fail if it has one that nothing checks."""
        rest, made = self.text, []
        for name, pattern in CLAIMS.items():
            for found in re.finditer(pattern, rest):
                assert getattr(self, name)(*found.groups()), f"{name} at {self.step.at_ms} ms: {self.text}"
                made.append(name)
            rest = re.sub(pattern, "", rest)
        assert not UNCHECKED.search(rest), f"nothing checks: {self.text}"
        return made

    def outdated_belief(self, observer, names, opinion):
        return all(
            (self.frame.members[observer][name], self.processes[name]) == (opinion, "running")
            and {observer, name} not in self.cuts
            for name in names_in(names)
        )

    def opinion(self, observers, names, opinion):
        return all(
            self.frame.members[one][other] == opinion for one in names_in(observers) for other in names_in(names)
        )

    def process(self, names, state):
        return all(self.processes[name] == state for name in names_in(names))

    def cut(self, observer, names):
        return all({observer, name} in self.cuts for name in names_in(names))

    def message(self, sender, targets):
        sent = [each for each in self.flights if self.step.at_ms - 5 <= each.sent_ms <= self.step.at_ms]
        return {*names_in(targets)} <= {each.target for each in sent if each.sender == sender.removeprefix("The ")}

    def ping(self, senders):
        pings = [each for each in self.flights if each.kind == "IndirectPing" and each.sent_ms <= self.step.at_ms]
        return {*names_in(senders)} <= {each.sender for each in pings}

    def confirmations(self, count, noun):
        return self._is_quorum(ACKNOWLEDGEMENTS, count, noun)

    def copies(self, count, noun):
        return self._is_quorum(COPIES, count, noun)

    def missed_quorum(self, needed, got):
        """Also require a reason for each owner that the client's node has marked as down."""
        via = re.search("through ([a-f])", self.text)
        opinions = self.frame.members.get(via[1], {}) if via else {}
        missing = {owner for owner in self._owners if opinions.get(owner) == "down"}
        is_explained = missing <= {*names_in(self.text.partition(";")[2])}
        return int(got) < int(needed) and self._has_response("QuorumNotMet") and is_explained

    def unknown_outcome(self):
        return self._has_response("OutcomeUnknown")

    def no_result(self):
        return " after 1,000 ms" in self.text

    def no_connection(self, name):
        return any(action.kind == "kill" and action.node == name for action in self.actions)

    def late_request(self):
        return self._has_response("Refused") and any(action.kind == "pause" for action in self.actions)

    @property
    def _owners(self):
        return self.frame.ring.owners[self.partitions[self.step.key]]

    def _has_response(self, kind):
        return any((each.kind, each.target) == (kind, "client") for each in self.arrived)

    def _is_quorum(self, kinds, count, noun):
        """Return True if a coordinator, with the nodes whose responses it has received, makes up the quorum."""
        counted = {*(self._owners if noun == "owner" else self.processes)}
        groups = [
            {name, *(each.sender for each in self.arrived if each.target == name and each.kind in kinds)}
            for name in {each.sender for each in self.arrived if each.label in ("ok", "value", "no value", "result")}
        ]
        groups.append(
            {each.sender for each in self.arrived if each.kind in ("Vote", "Found", "Absent")}
        )  # Direct reads.
        return max(len(group & counted) for group in groups) >= int(count or self.setup.n // 2 + 1)


def claims_of(run):
    recording = Recorders().record(run)
    steps = [step for step in recording.steps if step.tone != "action"]
    return {claim for step in steps for claim in Checker(recording, step).check()}


@pytest.mark.parametrize("seed", range(20))
def test_every_sentence_about_reach_and_confirmations_is_true(seed):
    claims = claims_of(random_run(Random(seed)))

    assert claims >= ({"message"} if seed else {"outdated_belief", "confirmations", "copies", "missed_quorum"})
