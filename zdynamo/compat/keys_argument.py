"""The positional argument of `keys()`, which is the bucket in 0.1 and the prefix in 0.2.

Its meaning never depends on the stored data, because a prefix typed by an end user must not list another bucket.
"""

import logging
import os
from collections.abc import Sequence
from weakref import WeakKeyDictionary

from msgspec import UNSET, UnsetType

from zdynamo.client.api.listing import Listing
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.calls import Batch, Submission
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.compat.names import COMPAT_VARIABLE
from zdynamo.keyspace import BUCKET_BYTES_MAX, DEFAULT_BUCKET
from zdynamo.protocol.client import ClientRequest, KeysListed, ListKeys

CHECKS_MAX = 8  # Distinct names per client. Each check costs about one listing, so further names are not checked.
CHECK_KEYS = 16  # Requested from each partition.
WARNING = (
    "zdynamo: keys(%r) found no key with this prefix, but a bucket of that name has keys. To list the bucket, "
    f"call keys(bucket=%r) or set {COMPAT_VARIABLE}=0.1. To silence this warning, pass prefix= by keyword."
)

_checked: WeakKeyDictionary[object, set[str]] = WeakKeyDictionary()  # By client.


def open_listing(
    client: object,
    first: str | bytes | UnsetType,
    prefix: str | bytes | UnsetType,
    bucket: str | UnsetType,
    after: str | None,
    r: int | None,
    deadline_ms: int,
) -> Listing:
    """Return the listing that the arguments of `keys()` select. Raises: TypeError if they contradict each other."""
    if isinstance(first, str) and bucket is UNSET:
        if prefix is not UNSET or os.environ.get(COMPAT_VARIABLE) == "0.1":
            first, bucket = UNSET, first
        elif not after:
            return _AmbiguousListing(first, r, deadline_ms, _checked.setdefault(client, set()))
    if prefix is UNSET:
        prefix = b"" if first is UNSET else first
    elif first is not UNSET:
        raise TypeError("keys() got two prefixes: pass only prefix= and bucket=, by keyword")
    return Listing(DEFAULT_BUCKET if bucket is UNSET else bucket, prefix, after, r, deadline_ms)


class _AmbiguousListing(Listing):
    """Lists a prefix. If nothing matches, warns if a bucket of that name has keys. A failed check is ignored."""

    def __init__(self, name: str, r: int | None, deadline_ms: int, checked: set[str]) -> None:
        super().__init__(DEFAULT_BUCKET, name, None, r, deadline_ms)
        self._name = self._prefix.decode()
        self._checked = checked
        self._needs_check = 0 < len(self._prefix) <= BUCKET_BYTES_MAX
        self._steps: list[range] = []  # The partitions that remain to be checked.

    def fetch(self) -> Submission[None] | None:
        if (fetch := super().fetch()) is not None:
            return fetch
        if self._needs_check and not self._keys and self._name not in self._checked and len(self._checked) < CHECKS_MAX:
            self._checked.add(self._name)
            # One partition goes first, so that an unreadable bucket costs a single refused request.
            self._steps = [step for step in (range(1), range(1, self._partitions)) if step]
        self._needs_check = False
        if not self._steps:
            return None
        requests: list[ClientRequest] = [
            ListKeys(UNSENT, "", 0, self._name, partition, limit=CHECK_KEYS) for partition in self._steps.pop(0)
        ]
        return Batch(requests=requests, read=self._on_checked, deadline_ms=self._deadline_ms)

    def _on_checked(self, outcomes: Sequence[Outcome]) -> None:
        pages = [outcome for outcome in outcomes if isinstance(outcome, KeysListed)]
        has_keys = any(page.keys for page in pages)
        if has_keys:
            logging.getLogger("zdynamo").warning(WARNING, self._name, self._name)
        if has_keys or not pages:
            self._steps.clear()
