"""Deletion by key prefix. It works page by page, so an interrupted deletion can be rerun."""

from collections.abc import Callable

from zdynamo.client.api.batches import batch_of
from zdynamo.client.api.listing import Listing
from zdynamo.client.api.update import Steps
from zdynamo.client.api.validation import make_delete
from zdynamo.client.engine.outcomes import changed_by
from zdynamo.errors import ZdynamoError

DELETES_PER_BATCH = 1_000  # Keys per batch.

Progress = Callable[[int], None]  # Receives the number of keys deleted so far.


def delete_steps(prefix: str | bytes, bucket: str, deadline_ms: int, progress: Progress | None) -> Steps:
    """Delete the keys with this prefix and return their count.

    Raises: TypeError, RequestError. Keys deleted before an error stay deleted.
    """
    if progress is not None and not callable(progress):
        raise TypeError(f"progress must be a function that accepts a count, not {type(progress).__name__}")
    listing = Listing(bucket, prefix, None, None, deadline_ms)
    deleted, more = 0, True
    while more:
        page: list[bytes] = []
        while more and len(page) < DELETES_PER_BATCH:
            if (fetch := listing.fetch()) is not None:
                yield fetch
            elif (key := listing.next_key()) is not None:
                page.append(key)
            else:
                more = False
        answers = yield batch_of(page, lambda key: make_delete(key, bucket), changed_by, deadline_ms)
        for answer in answers.values():
            if isinstance(answer, ZdynamoError):
                raise answer
        deleted += sum(answers.values())
        if progress is not None:
            progress(deleted)
    return deleted
