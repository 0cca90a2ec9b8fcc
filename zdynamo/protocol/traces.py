"""Binary W3C trace contexts: a 16-byte trace ID, an 8-byte parent span ID and one byte of flags."""

CONTEXT_BYTES = 25
NOT_TRACED = b""
SAMPLED = 0x01  # The flag that asks downstream services to record spans.


def is_context(trace: bytes) -> bool:
    """Return True if `trace` is a valid context. Callers treat an invalid context as absent."""
    return len(trace) == CONTEXT_BYTES and any(trace[:16]) and any(trace[16:24])


def is_sampled(trace: bytes) -> bool:
    """Return True if `trace` has the length of a context and its sampled flag is set."""
    return len(trace) == CONTEXT_BYTES and bool(trace[24] & SAMPLED)


def packed(trace_id: int, span_id: int, flags: int) -> bytes:
    return trace_id.to_bytes(16, "big") + span_id.to_bytes(8, "big") + bytes((flags & 0xFF,))


def unpacked(trace: bytes) -> tuple[int, int, int]:
    """Return the trace ID, span ID and flags of a context."""
    return int.from_bytes(trace[:16], "big"), int.from_bytes(trace[16:24], "big"), trace[24]


NOT_SAMPLED = packed(1, 1, 0)  # Marks a request that the caller decided not to trace.
