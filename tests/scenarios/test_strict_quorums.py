"""Only owners count towards a quorum, unless the bucket is sloppy or the request asks for any one node."""

import pytest

from zdynamo import errors
from zdynamo.testkit import simulate

DETECTED_MS = 3_000
CALLS = {
    "get": ("siblings", lambda bucket: bucket.get("k")),
    "put": ("siblings", lambda bucket: bucket.put("k", "new")),
    "conditional put": ("siblings", lambda bucket: bucket.put("k", "new", if_absent=True)),
    "delete": ("lww", lambda bucket: bucket.delete("k")),
    "increment": ("counter", lambda bucket: bucket.counter_add("k", 1)),
    "set update": ("set", lambda bucket: bucket.set_update("k", add=["a"])),
}


class Five:
    """Five nodes, and the three owners and two fallbacks of the key "k" in the bucket "b"."""

    def __init__(self, *, default=False, **settings):
        self.cluster = simulate(nodes=5, partitions=4, sloppy=default)
        self.db = self.cluster.client()
        self.db.create_bucket("b", **settings)
        self.cluster.wait_until_ready()
        self.owners = list(self.cluster.owners("k", bucket="b"))
        self.fallbacks = [name for name in self.cluster.names if name not in self.owners]

    def split(self, *, owners):
        """Leave this many owners with the fallbacks, and return the bucket as a client on that side uses it."""
        self.cluster.split(self.owners[:owners] + self.fallbacks, self.owners[owners:])
        self.cluster.run(DETECTED_MS)
        return self.cluster.client(via=self.fallbacks[0], deadline_ms=1_000).bucket("b")


def is_writable(bucket):
    try:
        bucket.put("k", "new")
    except errors.QuorumNotMet:
        return False
    return True


@pytest.mark.parametrize(
    ("default", "settings", "is_sloppy"),
    [
        (False, {}, False),
        (False, {"pw": 1}, False),
        (False, {"sloppy": True}, True),
        (True, {}, True),
        (True, {"sloppy": False}, False),
    ],
)
def test_fallbacks_count_only_if_the_bucket_or_else_the_cluster_chooses_it(default, settings, is_sloppy):
    five = Five(default=default, **settings)

    assert is_writable(five.split(owners=1)) == is_sloppy


def test_an_existing_bucket_can_become_sloppy_and_strict_again():
    five = Five()
    bucket = five.split(owners=1)
    db = five.cluster.client(via=five.fallbacks[0])
    outcomes = []

    for sloppy in (True, False):
        assert db.set_bucket("b", sloppy=sloppy).sloppy is sloppy
        five.cluster.run(100)
        outcomes.append(is_writable(bucket))

    assert outcomes == [True, False]


def test_a_get_fails_rather_than_return_the_value_that_the_other_owners_have_replaced():
    five = Five()
    five.db.put("k", "old", bucket="b", w=3)
    minority = five.split(owners=1)
    five.cluster.client(via=five.owners[1]).put("k", "new", bucket="b")

    with pytest.raises(errors.QuorumNotMet):
        minority.get("k")
    assert minority.get("k", r=1).value == "old"


def test_a_request_that_lowers_its_quorum_to_one_needs_no_owner():
    bucket = Five().split(owners=0)

    bucket.put("k", "new", w=1)

    assert bucket.get("k", r=1).value == "new"


def test_a_bucket_whose_quorum_is_one_needs_an_owner():
    assert not is_writable(Five(w=1).split(owners=0))


@pytest.mark.slow
def test_a_fallback_stores_the_hint_of_a_strict_write():
    five = Five()
    five.cluster.kill(five.owners[2])
    five.cluster.run(DETECTED_MS)

    five.db.put("k", "new", bucket="b")
    five.cluster.run(100)
    for owner in five.owners[:2]:
        five.cluster.kill(owner)
    five.cluster.start(five.owners[2])
    five.cluster.run(DETECTED_MS)

    assert five.cluster.client(via=five.owners[2]).get("k", bucket="b", r=1, pr=1).value == "new"


@pytest.mark.parametrize("after_ms", [0, pytest.param(DETECTED_MS, marks=pytest.mark.slow)])
@pytest.mark.parametrize("fault", ["pause", pytest.param("kill", marks=pytest.mark.slow)])
@pytest.mark.parametrize("call", CALLS)
def test_an_error_names_the_unreachable_owners(call, fault, after_ms):
    conflict, send = CALLS[call]
    five = Five(conflict=conflict)
    bucket = five.cluster.client(via=five.owners[0], deadline_ms=500).bucket("b")
    bucket.get("k")
    for owner in five.owners[1:]:
        getattr(five.cluster, fault)(owner)
    five.cluster.run(after_ms)

    with pytest.raises((errors.QuorumNotMet, errors.OutcomeUnknown), match=": {}, {}".format(*five.owners[1:])):
        send(bucket)


@pytest.mark.parametrize("call", ["put", "conditional put", "delete"])
def test_a_forwarded_write_names_the_owners_that_have_just_crashed(call):
    conflict, send = CALLS[call]
    five = Five(conflict=conflict)
    bucket = five.cluster.client(via=five.fallbacks[0], deadline_ms=500).bucket("b")
    bucket.get("k")
    for owner in five.owners[:2]:
        five.cluster.kill(owner)

    with pytest.raises((errors.QuorumNotMet, errors.OutcomeUnknown), match=": {}, {}".format(*five.owners)):
        send(bucket)


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_listing_names_the_owners_that_have_just_failed(fault):
    cluster = simulate(partitions=1)
    db = cluster.client(via="a", deadline_ms=200)
    db.get("k")
    for name in "bc":
        getattr(cluster, fault)(name)

    with pytest.raises(errors.QuorumNotMet, match=r": (b, c|c, b)"):
        list(db.keys())


def test_a_linearizable_bucket_cannot_be_sloppy(zdynamo_simulation):
    with pytest.raises(errors.Refused, match=r"omit .* sloppy"):
        zdynamo_simulation.client().create_bucket("locks", consistency="linearizable", sloppy=True)


@pytest.mark.parametrize("sloppy", [False, True])
def test_a_configured_bucket_that_must_start_empty_is_created_with_its_choice(sloppy):
    cluster = simulate(partitions=1, buckets={"b": {"conflict": "set", "sloppy": sloppy}})

    assert [each.settings.sloppy for each in cluster.simulation.newest_layout.buckets] == [sloppy]
