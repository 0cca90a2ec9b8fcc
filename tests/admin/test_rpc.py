"""Administrative requests to a single node."""

from typing import Any

import zmq

from zdynamo.admin.rpc import send_nowait
from zdynamo.protocol.client import DescribeNode


def test_a_send_on_an_abandoned_connection_times_out() -> None:
    context: zmq.Context[Any] = zmq.Context()
    with context, context.socket(zmq.DEALER) as dealer:  # Like an abandoned socket, it has no connection.
        send_nowait(dealer, [DescribeNode(b"", "")])

        assert not dealer.getsockopt(zmq.EVENTS) & zmq.POLLOUT
