"""The pipe that wakes a polling thread."""

import gc
import os

from zdynamo.system.waker import Waker


def test_a_finalizer_cannot_write_to_the_reused_descriptor_of_a_collected_waker():
    pipes = []

    class Owner:
        def __del__(self):
            pipes.append(os.pipe())  # It reuses the waker's descriptors.
            self.waker.wake()

    waker = Waker()  # The older object of a cycle is finalized first.
    owner = Owner()
    owner.waker, waker.owner = waker, owner
    del waker, owner
    gc.collect()

    [(reader, writer)] = pipes
    os.close(writer)
    with open(reader, "rb") as pipe:
        assert pipe.read() == b""
