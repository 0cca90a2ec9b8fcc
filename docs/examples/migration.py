"""A resumable migration of stored values, which keeps their TTLs. A linearizable bucket can stay in use meanwhile.

See "A migration of stored values" in docs/guide/recipes.md.
"""

import logging
from collections.abc import Callable
from typing import Any

from zdynamo import Client, Value
from zdynamo.errors import ConditionFailed, DeadlineExceeded

SAVE_EVERY_KEYS = 100  # A resumed run reads at most this many keys again.
ATTEMPTS_MAX = 100  # If other writers change a key first this often, the run raises DeadlineExceeded.

Convert = Callable[[Any], Any]


def migrate(
    bucket: Client, convert: Convert, *, progress: Client, name: str, prefix: str = "", is_offline: bool = False
) -> int:
    """Rewrite the values of a bucket, and return the number that this run rewrote. After an error, run it again.

    Args:
        bucket: A handle without a type. Counters, sets and maps cannot be rewritten.
        convert: Returns the new form of a value, or None if the value already has that form.
        progress: A handle of another bucket, which stores the position of an unfinished run.
        name: The key of that position. Give each migration its own.
        prefix: Rewrite only the keys that start with this prefix.
        is_offline: True if nothing else writes these keys during the run.

    Raises:
        ValueError: The bucket is not linearizable, and `is_offline` is false.
    """
    rewritten = 0
    items = bucket.items(prefix=prefix, after=progress.get(name).value)
    for number, (key, found) in enumerate(items, 1):
        # Only the keys of a linearizable bucket have a version. Elsewhere, a condition can miss a concurrent plain put.
        if found.version is None and not is_offline:
            raise ValueError("the bucket is not linearizable: stop its writers, and then pass is_offline=True")
        rewritten += rewrite(bucket, key, found, convert)
        if number % SAVE_EVERY_KEYS == 0:
            progress.put(name, items.cursor)
            logging.getLogger(__name__).info("%s has read %d keys and rewritten %d", name, number, rewritten)
    progress.delete(name)
    return rewritten


def rewrite(bucket: Client, key: bytes, found: Value, convert: Convert) -> bool:
    """Convert one value without undoing a concurrent write, delete or expiry. Return True if it was rewritten."""
    for _ in range(ATTEMPTS_MAX):
        if not found.exists or (converted := convert(found.value)) is None:
            return False
        try:
            bucket.put(key, converted, if_context=found.context, keep_ttl=True)
            return True
        except ConditionFailed:
            found = bucket.get(key)
    raise DeadlineExceeded(f"other writers keep changing {key!r}: run the migration again", may_be_applied=False)
