"""Progress display for membership changes."""

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from zdynamo.admin.rebalance import change_of, in_words
from zdynamo.cli.snapshot import take_snapshot
from zdynamo.console import note, progress_bar
from zdynamo.errors import Refused
from zdynamo.protocol.client import Topology

if TYPE_CHECKING:
    from zdynamo.client import Client

LOOK_SECONDS = 0.25  # Polling interval.
NOTE_SECONDS = 5.0  # Interval between progress lines when standard error is not a terminal.
IDLE_SECONDS = 5.0  # The change is considered cancelled after this long without a rebalance.
ANSWER_MS = 1_000  # Timeout for each member's status. Slower members are shown as unresponsive.


def watch(client: "Client", is_done: Callable[[Topology], bool], doing: str, timeout_ms: int) -> Topology:
    """Show rebalance progress until `is_done` returns True, and return the final topology.

    Raises:
        RequestError: No node responds.
        Refused: No rebalance is in progress, because another request superseded the change.
    """
    seen_s = time.monotonic()  # When a rebalance was last observed.
    note_due_s = seen_s + NOTE_SECONDS
    with progress_bar(doing) as update:
        while not is_done(topology := client.topology(deadline_ms=timeout_ms)):
            change = change_of(take_snapshot(client, timeout_ms, ANSWER_MS))
            if change is None and time.monotonic() > seen_s + IDLE_SECONDS:
                raise Refused(f"{doing}: the change was cancelled by another membership request; see zdynamo status")
            if change is not None:
                seen_s = time.monotonic()
                update(total=change.copies or None, completed=change.moved, description=in_words(change, counted=False))
            if time.monotonic() >= note_due_s and not sys.stderr.isatty():
                note_due_s = time.monotonic() + NOTE_SECONDS
                note(in_words(change) if change else doing)
            time.sleep(LOOK_SECONDS)
    return topology
