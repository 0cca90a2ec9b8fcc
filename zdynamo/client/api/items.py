"""A listing of keys with their values."""

from collections.abc import Sequence
from functools import partial
from itertools import chain, islice
from typing import Generic, Never

from zdynamo.client.api.listing import Listing
from zdynamo.client.api.resolvers import BucketResolver
from zdynamo.client.api.validation import Duration, make_get
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Batch, Submission
from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.client.values import N, Resolver, V, Value, value_of_key
from zdynamo.protocol.client import Absent, Found, value_bytes_in

# Limits of a batch of gets, for the values that pages omit. The previous batch predicts the size of the values.
BATCH_KEYS = 200
FIRST_BATCH_KEYS = 8
BATCH_BYTES = 16 * 2**20


def batch_keys_for(value_bytes: int) -> int:
    """Return the number of keys to get together if each value has this size."""
    return min(BATCH_KEYS, BATCH_BYTES // max(value_bytes, 1) + 1)


class ItemListing(Listing, Generic[V]):
    """Takes each value from its page, or else gets it. The cursor passes a key only once its value has arrived."""

    def __init__(
        self, client: BaseClient[V, N], bucket: str, prefix: str | bytes, after: str | None, r: int | None,
        resolver: Resolver[V] | None, deadline_ms: Duration | None,
    ) -> None:  # fmt: skip
        super().__init__(
            bucket, prefix, after, r, client._within_ms(deadline_ms), with_values=True, now_ms=client._now_ms,
            known_topology=client._known_topology,
        )  # fmt: skip
        self._get = partial(make_get, bucket=bucket, r=r, pr=r)  # As in the listing, `r` counts only owners.
        decode = value_of_key if client._type is None else client._type.value_of
        self._decode = partial(decode, resolver=resolver or BucketResolver(client._driver(), bucket))
        self._batch_keys = FIRST_BATCH_KEYS

    def fetch(self) -> Submission[None] | None:
        """Return the next fetch to submit, or None if `next_item` is ready. Skip keys that a get found deleted."""
        while (fetch := super().fetch()) is None and self._keys:
            if self._keys[0] not in self.values.results:
                return self._next_values()
            if isinstance(self.values.results[self._keys[0]], Found):
                break
            del self.values.results[self._keys[0]]
            self.next_key()
        return fetch

    def next_item(self) -> tuple[bytes, Value[V, Never]] | None:
        """Return the next key and value, or None at the end. Raises: Malformed, after passing that key."""
        key = self.next_key()
        return None if key is None else (key, self._decode(key, self.values.results.pop(key)))

    def _next_values(self) -> Batch[None]:
        listed = chain(self._keys, *(self._pages[partition].keys for partition in sorted(self._pages)))
        keys = list(islice((key for key in listed if key not in self.values.results), self._batch_keys))
        return Batch(list(map(self._get, keys)), read=partial(self._on_values, keys), deadline_ms=self._deadline_ms)

    def _on_values(self, keys: Sequence[bytes], outcomes: Sequence[Outcome]) -> None:
        """Keep the results. Raises: RequestError if the first get failed. Other failed gets are repeated later."""
        results = {key: each for key, each in zip(keys, outcomes, strict=True) if isinstance(each, Found | Absent)}
        self.values.results.update(results)
        sizes = [value_bytes_in([each]) for each in results.values() if isinstance(each, Found)]
        # After failures, the next batch is smaller, because the link may be too slow for this one.
        self._batch_keys = min(2 * len(results) + 1, batch_keys_for(max(sizes, default=0)))
        if keys[0] not in results:
            fail(outcomes[0])
