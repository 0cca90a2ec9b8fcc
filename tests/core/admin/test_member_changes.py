"""A node refuses a membership change that would lose data or could not finish."""

import pytest
from msgspec.structs import replace
from support.nodes import CLUSTER, LoneNode, request_id, responses, view

from zdynamo.core.events import LogEvent, Reply, ToRouter
from zdynamo.protocol.client import ChangeMember, MemberChanged, Refused
from zdynamo.protocol.layouts import MemberStatusChange
from zdynamo.protocol.refusals import RefusalCause


@pytest.mark.parametrize(
    ("action", "states", "n", "accept_data_loss", "reason"),
    [
        ("join", {"b": "down"}, 3, False, "b "),
        ("leave", {"b": "down"}, 2, False, "zdynamo remove b"),
        ("leave", {}, 3, False, "--fewer-copies"),
        ("remove", {}, 3, True, "b is up"),
        ("remove", {"b": "unreachable"}, 3, True, "other members still reach b"),
        ("remove", {"b": "unreachable"}, 3, False, "other members still reach b"),
        ("remove", {"b": "down"}, 1, False, "no other live node owns partitions"),
        ("remove", {"b": "down", "c": "down"}, 3, False, "a majority of the owners must be up"),
    ],
)
def test_a_refused_change_has_no_other_effect(action, states, n, accept_data_loss, reason):
    healthy = view(n=n)
    members = tuple(replace(each, state=states.get(each.record.id, "alive")) for each in healthy.members)
    node = LoneNode(replace(healthy, members=members))

    (reply,) = node.submit(ChangeMember(request_id(1), "", "b", action, accept_data_loss=accept_data_loss))

    assert reason in reply.answer.reason
    assert (reply.answer.cause is RefusalCause.MEMBER_DOWN) == (action != "remove" and bool(states))


@pytest.mark.parametrize(
    ("action", "options", "n", "down", "expected"),
    [
        ("join", {}, 3, "", MemberStatusChange("b", "member")),
        ("leave", {}, 2, "", MemberStatusChange("b", "leaving", keeps_replicas=True)),
        ("leave", {"force": True}, 3, "", MemberStatusChange("b", "leaving")),
        ("remove", {}, 3, "b", MemberStatusChange("b", "removed")),
        ("remove", {"accept_data_loss": True}, 1, "bc", MemberStatusChange("b", "removed")),
    ],
)
def test_an_accepted_change_is_passed_to_the_membership(action, options, n, down, expected):
    node = LoneNode(view(n=n, down=down))

    effects = node.submit(ChangeMember(request_id(1), "", "b", action, **options))

    forced = LogEvent("destructive.started", {"action": "forced_removal", "member": "b"}, token=b"")
    logged = [forced] if "accept_data_loss" in options else []
    assert effects == [ToRouter(CLUSTER, "a", expected), Reply(b"client", MemberChanged(request_id(1))), *logged]


@pytest.mark.parametrize("member", ["z", "a"])
def test_neither_an_unknown_member_nor_the_last_one_can_leave(member):
    node = LoneNode(view(others="", layout="a"))

    effects = node.submit(ChangeMember(request_id(1), "", member, "leave", force=True))

    (refusal,) = responses(effects)
    assert (type(refusal), refusal.retry) == (Refused, False)
    assert member in refusal.reason.split()
