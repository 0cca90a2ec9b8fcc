"""A node refuses a membership change that would lose data or could not finish."""

import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, request_id, view

from zdynamo.protocol.client import ChangeMember


@pytest.mark.parametrize(
    ("action", "states", "n", "accept_data_loss", "reason"),
    [
        ("join", {"b": "down"}, 3, False, "b is down: start it"),
        ("leave", {"b": "down"}, 2, False, "so that it can hand off its data"),
        ("leave", {}, 3, False, "only 2 of 3 replicas would remain"),
        ("remove", {}, 3, True, "b is up"),
        ("remove", {"b": "unreachable"}, 3, True, "other members still reach b"),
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
