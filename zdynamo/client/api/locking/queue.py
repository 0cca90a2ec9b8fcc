"""The queue in which the waiters of one client wait for a lock, so that only the first polls. It performs no I/O.

Like reservations, a queue is advisory. Threads share it without a mutex, which an interrupted thread could leave
locked. A race can at most cause an additional poll, or a second queue for the same lock.
"""

import math
from collections.abc import Callable, Hashable

from msgspec import Struct, field

# If the first waiter has had no response for this long, all waiters poll. Its event loop may have stopped, or the
# cluster may be unavailable, which each waiter must find out for itself.
STALL_MS = 2_000
TURNS_AHEAD_MAX = 16  # However long a queue is, only this many of its waiters go before a later client.

Wake = Callable[[], object]  # Ends the current or next pause of a waiter, from any thread.


class LockQueue(Struct):
    """The waiters for one lock, in the order of their arrival."""

    places: "list[Place]" = []
    stalls_at_ms: int = 0
    token: float = math.inf  # The latest that a waiter has read or received.
    own_tokens: tuple[int, ...] = (0,)  # Those of this queue's last turns.
    rival_token: int = -1  # Of the latest turn that overtook this queue.
    is_lock_taken: bool = False  # An attempt has found or left the lock taken since this client last released it.

    @property
    def has_rival(self) -> bool:
        """True if the queue has been overtaken during its last turns. Otherwise it needs no reservations."""
        return self.rival_token >= self.own_tokens[0]

    def on_token(self, token: int) -> None:
        """Note the holder's token. The first one also ranks the waiters that arrived before it was known."""
        if math.isinf(self.token):
            for place in self.places[:]:
                place.token_at_arrival = token
        elif token not in (self.token, *self.own_tokens):
            self.rival_token = token
        self.token = token

    def on_release(self) -> None:
        self.is_lock_taken = False
        self.wake_first()

    def wake_first(self) -> None:
        for place in self.places[:1]:
            place.wake()


class Place(Struct, eq=False):
    """One waiter's place in a queue. The first waiter adds the queue to `queues`, and the last removes it."""

    queues: dict[Hashable, LockQueue]
    queue_id: Hashable
    wake: Wake
    queue: LockQueue = field(default_factory=LockQueue)
    token_at_arrival: float = math.inf

    @property
    def ticket(self) -> float:
        """The waiter's rank among all clients (`fairness.py`), which it gains without polling."""
        return max(self.token_at_arrival, self.queue.own_tokens[0])

    @property
    def is_first(self) -> bool:
        return self.queue.places[:1] == [self]

    def join(self, now_ms: int) -> None:
        self.queue = self.queues.setdefault(self.queue_id, LockQueue(stalls_at_ms=now_ms + STALL_MS))
        self.queue.places.append(self)
        self.token_at_arrival = self.queue.token

    def delay_ms(self, due_ms: float, now_ms: int) -> float:
        """Return how long the waiter should still leave the polling to the first, or 0. Its wait ends at `due_ms`."""
        return 0 if self.is_first else max(0, min(due_ms, self.queue.stalls_at_ms) - now_ms)

    def on_attempt(self, now_ms: int) -> None:
        """Note an attempt that the cluster has answered."""
        self.queue.is_lock_taken = True
        if self.is_first:
            self.queue.stalls_at_ms = now_ms + STALL_MS

    def on_acquire(self, token: int) -> None:
        """Note this waiter's turn. A waiter that is not first, as with `wait_ms=0`, has overtaken the queue."""
        if self.is_first:
            self.queue.own_tokens = (*self.queue.own_tokens, token)[-TURNS_AHEAD_MAX:]
        self.queue.on_token(token)

    def leave(self) -> None:
        """Leave the queue, if the waiter is in it."""
        was_first = self.is_first
        if self in self.queue.places:
            self.queue.places.remove(self)
        if not self.queue.places and self.queues.get(self.queue_id) is self.queue:
            self.queues.pop(self.queue_id, None)
        if was_first:
            self.queue.wake_first()
