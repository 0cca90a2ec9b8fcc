"""The limits that the client checks before it sends a request."""

import pytest

from zdynamo.client.api.ranges import make_range
from zdynamo.client.engine.flow.limits import Limits


@pytest.mark.parametrize("name", ["start", "end", "after"])
def test_a_bound_of_a_range_may_be_only_as_long_as_a_key(name):
    limits = Limits(in_flight_bytes_max=2**20)
    limits.learn(None)

    longest, oversized = (make_range("g/", "shop", limit=1, **{name: b"g/".ljust(size)}) for size in (4096, 4097))

    assert limits.violation(longest, value_bytes=0) == ""
    assert limits.violation(oversized, value_bytes=0) == f"{name} has 4097 bytes: use at most 4096"
