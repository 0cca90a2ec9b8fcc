"""Whether a context has seen the values of a read, given the states of the replicas."""

import pytest

from zdynamo.admin.versions import has_seen
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.record import VersionVector
from zdynamo.protocol.client import Explained, Found, ReplicaState, SiblingState, SiblingValue
from zdynamo.protocol.cluster import Bucket

SEEN = (1, 1, 1)
UNSEEN = (2, 1, 1)


@pytest.mark.parametrize(("hidden", "matches"), [(UNSEEN, True), (SEEN, False), (None, False)])
def test_an_unseen_version_with_the_time_of_the_value_matches_only_if_it_is_hidden(hidden, matches):
    clock = (SEEN, UNSEEN)
    siblings = tuple(SiblingState(dot, 7, 0, False, "", 1, bytes(dot), is_hidden=dot == hidden) for dot in clock)
    replica = ReplicaState("a", True, clock=clock, siblings=siblings)
    explained = Explained(b"", 0, ("a",), (), Bucket("default"), (replica,))
    found = Found(b"", encode_context(VersionVector(clock), b"k"), (SiblingValue("", b"v", 7),))

    assert has_seen(encode_context(VersionVector((SEEN,)), b"k"), found, explained, b"k") == matches
