"""Owners that have reached too few members to check their clocks make no decision by them."""

import pytest
from support.nodes import WALL_MS
from support.owners import Owners

from zdynamo.core.coordinator.untrusted_clock import UNTRUSTED_CLOCK
from zdynamo.protocol.client import DescribeNode, Mutated, Refused

HOUR_MS = 3_600_000


def restart_apart(owners, names, offset_ms):
    """Restart nodes with wrong clocks, within reach of only each other."""
    owners.unconfirmed = names
    owners.clock_offsets_ms |= dict.fromkeys(names, offset_ms)
    for name in names:
        owners.cut_power(name)
        owners.compare_clocks(name, names)


def write(owners, among, operation="put", **fields):
    """Return the response to a write from a client that has the proposer's time."""
    issued_ms = WALL_MS + owners.time_ms + owners.clock_offsets_ms[among[0]]
    return owners.run(owners.mutate(among[0], operation, issued_ms=issued_ms, **fields), among)


@pytest.mark.parametrize("stored_on", ["abc", "bc"], ids=["local", "reported"])
def test_a_minority_with_fast_clocks_does_not_expire_a_value(stored_on):
    owners = Owners(members="abcde")
    write(owners, stored_on, value=b"holder", ttl_ms=600_000)
    restart_apart(owners, "ab", HOUR_MS)

    responses = [owners.run(owners.get("a"), "ab"), write(owners, "ab", value=b"thief", version=0)]

    assert responses == [Refused(each.request, UNTRUSTED_CLOCK, retry=True) for each in responses]
    assert owners.read("cab") == b"holder"


@pytest.mark.parametrize("expiry", [{"ttl_ms": 1_000}, {"ttl_ms": 1_000, "is_lease": True}, {"expires_ms": WALL_MS}])
def test_a_minority_starts_no_ttl_and_serves_keys_without_one(expiry):
    owners = Owners(members="abcde")
    restart_apart(owners, "ab", -HOUR_MS)

    assert type(write(owners, "ab", value=b"permanent")) is Mutated
    assert write(owners, "ab", value=b"expiring", **expiry).reason == UNTRUSTED_CLOCK
    assert owners.read("ab") == b"permanent"


def test_a_minority_neither_reports_its_time_nor_raises_versions_to_it():
    owners = Owners(members="abcde")
    before = write(owners, "abc")
    restart_apart(owners, "ab", 10_000 * HOUR_MS)

    description = owners.response(owners.send("a", DescribeNode(owners.next_id(), "")))

    assert (description.wall_ms, description.latest_wall_ms) == (0, 0)
    assert before.version < write(owners, "ab").version < before.version + 2**22


@pytest.mark.parametrize(
    ("readers", "members", "up"),
    [("a", "a", "a"), ("a", "ab", "a"), ("ab", "ab", "ab"), ("abc", "abcd", "ab"), ("abc", "abcde", "abd")],
)
def test_half_of_the_members_suffice_after_a_restart(readers, members, up):
    owners = Owners(readers, members)
    restart_apart(owners, up, 0)

    assert type(write(owners, up, ttl_ms=1_000)) is Mutated


def test_two_nodes_whose_clocks_differ_start_a_ttl_from_the_faster_one():
    owners = Owners("ab")
    owners.clock_offsets_ms["b"] = HOUR_MS
    restart_apart(owners, "a", 0)
    owners.compare_clocks("a", "b")

    write(owners, "ab", ttl_ms=1_000)

    assert owners.register("a").expires_ms == pytest.approx(WALL_MS + owners.time_ms + HOUR_MS + 1_000, abs=1)
