"""The receive thread: what peers send goes into a channel in C, without Python and without the GIL."""

import zmq

from zdynamo.server.threads.channels import LINGER_MS, Socket, offer


def pump(border: Socket, channel: Socket, control: Socket) -> None:
    """Own the border socket: move messages until the control socket says TERMINATE."""
    try:
        zmq.proxy_steerable(border, channel, None, control)
    except zmq.ContextTerminated:
        pass
    finally:
        for socket in (channel, control):
            socket.close(0)
        border.close(LINGER_MS)


def stop(control: Socket) -> None:
    """Tell a pump to end; from the thread that owns the other end of its control channel.

    Close that end only when the pump has ended: one that loses its control channel may sleep for ever.
    """
    offer(control, [b"TERMINATE"])  # nobody is there if it has ended by itself
