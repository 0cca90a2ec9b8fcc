"""Steps: an operation of several calls, written as a generator that performs no I/O.

The generator yields each call or pause. A blocking, asyncio or simulated client performs it, and resumes the generator.
"""

from collections.abc import Generator
from typing import Any

from msgspec import Struct

from zdynamo.client.engine.calls import Batch, Submission, T


class Pause(Struct, frozen=True):
    """A step that tells the client to sleep for `ms` milliseconds."""

    ms: float


StepsTo = Generator[Submission[Any] | Pause, Any, T]  # Receives each call's result; returns the method's result.
Steps = StepsTo[Any]
BatchOrSteps = Batch[T] | StepsTo[T]
