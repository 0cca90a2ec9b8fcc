"""The receive thread, which forwards peer messages to a channel in C, without holding the GIL."""

import zmq

from zdynamo.server.threads.channels import LINGER_MS, Socket, offer


def pump(source: Socket, channel: Socket, control: Socket) -> None:
    """Forward messages from `source` to `channel` until `control` receives TERMINATE, then close all three."""
    try:
        zmq.proxy_steerable(source, channel, None, control)
    except zmq.ContextTerminated:
        pass
    finally:
        for socket in (channel, control):
            socket.close(0)
        source.close(LINGER_MS)


def stop(control: Socket) -> None:
    """Signal `pump` to return. Call this from the thread that owns the other end of its control channel.

    Close that end only after the pump has exited. A pump that loses its control channel may block indefinitely.
    """
    offer(control, [b"TERMINATE"])  # There is no reader if the pump has already exited.
