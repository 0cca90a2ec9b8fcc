"""Questions to one node."""

from typing import Any

import zmq

from zdynamo.admin.rpc import tell
from zdynamo.protocol.client import DescribeNode


def test_nobody_waits_for_ever_to_speak_over_a_connection_that_has_been_given_up() -> None:
    context: zmq.Context[Any] = zmq.Context()
    with context, context.socket(zmq.DEALER) as dealer:  # as it is then: without any connection
        tell(dealer, [DescribeNode(b"", "")])

        assert not dealer.getsockopt(zmq.EVENTS) & zmq.POLLOUT
