"""Measure the rate of puts with a short TTL that an ordinary and a linearizable bucket sustain.

The runs are too short for the check of `tools/bench.py expiry`, which needs a steady backlog after a fifth of the run.
The section shows the backlog in the middle and at the end instead.
"""

from typing import Annotated

from msgspec import Struct

from benchmarks.volume import expiry

ORDINARY_SHARE = 1 / 3  # An ordinary bucket reaches its steady state sooner, because it keeps no tombstones for 60 s.


class Options(Struct):
    seconds: Annotated[float, "duration of the run in the linearizable bucket"] = 270.0


class Result(Struct):
    ordinary: expiry.Result
    linearizable: expiry.Result


def run(options: Options) -> Result:
    ordinary = expiry.measure(expiry.Options(consistency="eventual", seconds=options.seconds * ORDINARY_SHARE))
    linearizable = expiry.measure(expiry.Options(consistency="linearizable", seconds=options.seconds))
    return Result(ordinary, linearizable)
