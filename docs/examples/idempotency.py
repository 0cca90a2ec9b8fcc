"""An idempotency key, which gives all attempts of a request the same operation ID.

See "An idempotency key" in docs/guide/recipes.md.
"""

import json
from datetime import timedelta
from hashlib import sha256

from zdynamo import Client

KEY_TTL = timedelta(hours=24)  # A later attempt counts as a new request.


def operation_id(keys: Client, key: str, request: object, new_id: str) -> str:
    """Return the `new_id` of the first attempt that used this key.

    Args:
        keys: A handle of a linearizable bucket.
        key: The caller's idempotency key, after a prefix that names the caller.
        request: The arguments of the request, as JSON data. Only their hash is stored.
        new_id: The ID to use if this attempt is the first.

    Raises:
        ValueError: The key was used for another request.
        RequestError: The cluster is unavailable. Repeat the call.
    """
    digest = sha256(json.dumps(request, sort_keys=True).encode()).hexdigest()
    # Each attempt renews the TTL, so the key cannot expire between the quick retries of one request.
    first = keys.update(key, lambda stored: stored or {"digest": digest, "id": new_id}, ttl_ms=KEY_TTL)
    if first["digest"] != digest:
        raise ValueError(f"the idempotency key {key!r} was used for another request: use a new key")
    return str(first["id"])
