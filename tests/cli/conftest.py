"""Fake nodes for the tests of administrative commands."""

import time
from contextlib import ExitStack

import pytest
from support.scripted_members import ScriptedMembers

PAUSE_S_MAX = 0.001


@pytest.fixture
def scripted(monkeypatch):
    """Yield a function that starts the members of a snapshot. They respond at once, so polling needs no long pauses."""
    sleep = time.sleep
    monkeypatch.setattr(time, "sleep", lambda seconds: sleep(min(seconds, PAUSE_S_MAX)))
    with ExitStack() as stack:
        yield lambda snapshot: stack.enter_context(ScriptedMembers(snapshot))
