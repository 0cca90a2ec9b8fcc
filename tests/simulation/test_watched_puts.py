"""The history keeps the failure of a watched put, unless the key may have changed without a new version."""

import pytest
from msgspec.structs import replace

from zdynamo.client.api.linearizable import make_compare_and_set
from zdynamo.client.api.validation import make_get, make_touch
from zdynamo.client.values import encode_value
from zdynamo.protocol.client import ConditionFailed, Done, Found, SiblingValue
from zdynamo.protocol.linearizable import version_context
from zdynamo.simulation.linearizable.recorder import RecordedCall, Recorder
from zdynamo.simulation.simulator import Simulation


@pytest.mark.parametrize(
    ("touched_at", "outcome"), [(0, "condition_failed"), (20, "not_applied"), (40, "condition_failed")]
)
def test_only_a_touch_since_the_read_excuses_a_failure(touched_at: int, outcome: str) -> None:
    context = version_context(7, b"k")
    value = encode_value("v")
    put = replace(make_compare_and_set(b"k", value, "b", version=7), revision=7)
    recorder = Recorder(Simulation(seed=0))
    recorder.watched_at[put.value] = 12
    recorder.calls = [
        RecordedCall("c", make_get(b"k", "b"), 10, 11, Found(b"", context, (SiblingValue(*value, 0, 0),))),
        RecordedCall("d", make_touch(b"k", "b", ttl_ms=100), touched_at, touched_at + 1, Done(b"", context)),
        RecordedCall("c", put, 30, 31, ConditionFailed(b"", context)),
    ]

    assert recorder.history()[-1].outcome == outcome
