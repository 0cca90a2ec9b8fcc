"""Builds the update that gives a counter, set or map the value of a line in a dump."""

from typing import Any

import xxhash

from zdynamo.client.api.convergent import make_counter_add, make_map_update, make_set_update
from zdynamo.client.values import Value
from zdynamo.errors import Refused
from zdynamo.protocol.client import Modify
from zdynamo.protocol.cluster import DataType

VALUE_TYPES: dict[DataType, tuple[tuple[type, ...], str]] = {
    "counter": ((int,), "an integer"),
    "set": ((list, set), "a list"),
    "map": ((dict,), "an object"),
}


def replacing_update(
    key: bytes, bucket: str, data_type: DataType, value: Any, current: Value, ttl_ms: int | None
) -> Modify | None:
    """Return one update that changes the key from `current` to `value`, or None if no update is needed.

    Raises:
        Refused: The bucket cannot store the value.
    """
    types, expected = VALUE_TYPES[data_type]
    if type(value) not in types:
        raise Refused(f"bucket {bucket!r} is a {data_type} bucket: the value must be {expected}")
    if data_type == "counter":
        if value == current.value:
            return None
        # Two loads that read the same state use the same ID, so that the difference counts once.
        name = b"load-" + xxhash.xxh3_64_hexdigest(current.context).encode() if current else b"load"
        return make_counter_add(key, bucket, amount=value - (current.value or 0), id=name, ttl_ms=ttl_ms)
    if not value and not current:
        return None
    try:
        kept = set(value)
        removed = [name for name in current.value or () if name not in kept]
        if data_type == "set":
            return make_set_update(key, bucket, add=value, remove=removed, ttl_ms=ttl_ms)
        return make_map_update(key, bucket, fields=value, remove=removed, ttl_ms=ttl_ms)
    except TypeError as error:
        raise Refused(f"bucket {bucket!r} is a {data_type} bucket, which cannot store the value: {error}") from None
