"""Replacement epochs, which order the data directories that have used one member ID.

The high bits of a member's generation count its replacements, and the low bits count its starts. Generations are
persisted and appear in every member record and frame, so each node can recognize a replaced directory, however often
that directory is restarted. Epochs above zero require feature level 2, because release 0.2 rejects such generations.
"""

GENERATIONS_PER_EPOCH = 2**32


def epoch_of(generation: int) -> int:
    """Return the number of replacements that a generation records."""
    return generation // GENERATIONS_PER_EPOCH


def starts_of(generation: int) -> int:
    """Return the number of starts that a generation records."""
    return generation % GENERATIONS_PER_EPOCH


def is_replaced(generation: int, *, by: int) -> bool:
    """Return True if a member's node was replaced between `generation` and generation `by`."""
    return epoch_of(generation) < epoch_of(by)
