"""How many client requests the process thread reads in one turn.

A request needs several turns on each of its replicas. If a turn read a whole backlog, those requests would all time out
together, and the node would seem to be paused. A limit keeps turns short at any speed of the machine. Messages from
peers are not limited, so the requests in progress finish first, and the others wait in `net/intake.py`.
"""

TURN_US = 100_000  # Longer turns share more of their frames and commits, but delay pings.
REQUESTS_MIN = 64  # Clients progress even if peers or the disk take the whole turn.
REQUESTS_MAX = 4096


class TurnLimit:
    """A turn reads no further frame once it has `requests`. Only a turn that has reached the limit changes it."""

    def __init__(self) -> None:
        self.requests = REQUESTS_MIN
        self.is_reached = False

    def adapt(self, turn_us: int) -> None:
        """Scale the limit by the duration of a turn that has reached it. It at most doubles."""
        scaled = self.requests * TURN_US // max(turn_us, TURN_US // 2)
        self.requests = max(REQUESTS_MIN, min(REQUESTS_MAX, scaled))
        self.is_reached = False
