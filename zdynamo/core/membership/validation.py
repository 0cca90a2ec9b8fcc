"""Range checks for member records received from peers."""

from zdynamo.protocol.cluster import PRIORITY_MAX, MemberRecord, epoch_of, starts_of

NUMBER_MAX = 2**53  # Bound on versions, generations and times. A member must always be able to increment its numbers.
LEAP_MAX = 2**20  # Largest accepted increase in a member's version or generation.
WEIGHT_MAX = 1_000


def is_valid_record(record: MemberRecord, known: MemberRecord | None) -> bool:
    """Return True if the numbers of a record are in range, and not implausibly far ahead of the known record."""
    version, generation = (known.version, known.generation) if known else (0, 0)
    return (
        0 < record.version < NUMBER_MAX
        and 0 < record.generation < NUMBER_MAX
        and 0 <= record.started_ms < NUMBER_MAX
        and 0 < record.weight <= WEIGHT_MAX
        and 0 <= record.priority <= PRIORITY_MAX
        and record.version <= version + LEAP_MAX
        and 0 < starts_of(record.generation) <= starts_of(generation) + LEAP_MAX
        and epoch_of(record.generation) <= epoch_of(generation) + LEAP_MAX
    )
