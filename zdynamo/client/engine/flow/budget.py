"""A token bucket that limits a client's extra requests to a share of its calls."""


class Budget:
    """Allows `share` extra requests per call and `per_second` more, and saves up to `burst` of them."""

    def __init__(self, share: float, burst: float, per_second: float = 0.0) -> None:
        self._share = share
        self._burst = burst
        self._per_ms = per_second / 1000
        self._tokens = burst
        self._calls = 0
        self._refilled_at_ms: int | None = None

    def spend(self, calls: int, now_ms: int) -> bool:
        """Take a token, or return False if none is left. `calls` is the number of calls so far."""
        elapsed_ms = 0 if self._refilled_at_ms is None else now_ms - self._refilled_at_ms
        earned = self._share * (calls - self._calls) + self._per_ms * elapsed_ms
        self._tokens = min(self._burst, self._tokens + earned)
        self._calls, self._refilled_at_ms = calls, now_ms
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
