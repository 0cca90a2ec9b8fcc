"""Deleting whatever begins with a prefix: page by page, so that it can be begun again wherever it stopped."""

from collections.abc import Callable

from zdynamo.client.api.batches import batch_of
from zdynamo.client.api.listing import Listing
from zdynamo.client.api.update import Steps
from zdynamo.client.api.validation import make_delete
from zdynamo.client.engine.outcomes import changed_by
from zdynamo.errors import ZdynamoError

AT_ONCE = 1_000  # keys

Progress = Callable[[int], None]  # takes how many are gone so far


def clearing(prefix: str | bytes, bucket: str, deadline_ms: int, progress: Progress | None) -> Steps:
    """Returns how many were deleted. Raises: RequestError; what is deleted by then stays so; TypeError."""
    if progress is not None and not callable(progress):
        raise TypeError(f"progress is a function that takes a number, not {type(progress).__name__}")
    listing = Listing(bucket, prefix, None, None, deadline_ms)
    gone, more = 0, True
    while more:
        page: list[bytes] = []
        while more and len(page) < AT_ONCE:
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
        gone += sum(answers.values())
        if progress is not None:
            progress(gone)
    return gone
