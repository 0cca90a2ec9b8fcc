"""Key partitioning (Dynamo paper, section 6.2, strategy 3) and the format of storage keys.

A key is placed by its hash, or by the hash of its *group* if its bucket is grouped. The argument `grouped` contains the
encoded names of the grouped buckets (`Layout.grouped`).
"""

from collections.abc import Container, Iterable, Sequence
from itertools import repeat
from operator import indexOf, rshift

import xxhash

HASH_VERSION = 1  # Nodes verify that they use the same hash function.
PARTITIONS_MAX = 32_768  # 15 bits. Storage keys from 0x8000 up are reserved for the node's internal data.
BUCKET_BYTES_MAX = 255
_LENGTH_BYTE = tuple(length.to_bytes() for length in range(BUCKET_BYTES_MAX + 1))  # Every request needs one.
_SUFFIXES = tuple(map(int.to_bytes, range(2_048), repeat(2)))  # Bounds the time of `key_in_partition`.
PREFIX_BYTES = 2
DEFAULT_BUCKET = "default"
RECORDS_BUCKET = ""  # Stores the records of transactions. No client can use a bucket with this name.
GROUP_END = b"/"


def group_of(key: bytes) -> bytes:
    """Return a key up to and including its first slash, or the whole key if it has none."""
    return key[: key.find(GROUP_END) + 1] or key


def partition_of(bucket: bytes, key: bytes, partitions: int, grouped: Container[bytes] = ()) -> int:
    """Return a key's partition: the top bits of `hash_of` the key or its group. `partitions` is a power of two."""
    hashed = group_of(key) if bucket in grouped else key
    return xxhash.xxh3_64_intdigest(_LENGTH_BYTE[len(bucket)] + bucket + hashed) * partitions >> 64


def partitions_of(bucket: bytes, keys: Iterable[bytes], partitions: int, grouped: Container[bytes]) -> list[int]:
    """Return the `partition_of` each key, at a fraction of the cost."""
    hashed = map(group_of, keys) if bucket in grouped else keys
    hashes = map(xxhash.xxh3_64_intdigest, map((_LENGTH_BYTE[len(bucket)] + bucket).__add__, hashed))
    return [each * partitions >> 64 for each in hashes]


def key_in_partition(bucket: bytes, prefix: bytes, partition: int, partitions: int) -> bytes:
    """Return a prefix with the first suffix that places it in a partition, or the bare prefix if none of them does."""
    hashes = map(xxhash.xxh3_64_intdigest, map((_LENGTH_BYTE[len(bucket)] + bucket + prefix).__add__, _SUFFIXES))
    try:
        return prefix + _SUFFIXES[indexOf(map(rshift, hashes, repeat(65 - partitions.bit_length())), partition)]
    except ValueError:
        return prefix


def group_partition(bucket: bytes, prefix: bytes, partitions: int, grouped: Container[bytes]) -> int | None:
    """Return the partition of all keys with a prefix, or None unless the prefix lies within one group."""
    return partition_of(bucket, prefix, partitions, grouped) if bucket in grouped and GROUP_END in prefix else None


def hash_of(bucket: bytes, key: bytes) -> int:
    """Return the 64-bit XXH3 hash of the length-prefixed bucket and the key."""
    return xxhash.xxh3_64_intdigest(bytes((len(bucket),)) + bucket + key)


def hash_of_storage_key(key: bytes) -> int:
    """Return `hash_of` for the bucket and key within a storage key."""
    return xxhash.xxh3_64_intdigest(key[PREFIX_BYTES:])


def storage_key(bucket: bytes, key: bytes, partitions: int, grouped: Container[bytes]) -> bytes:
    """Encode a storage key as `[partition: 2 bytes][bucket length: 1 byte][bucket][key]`.

    Each partition is a contiguous key range, as is each bucket within a partition.
    """
    named = _LENGTH_BYTE[len(bucket)] + bucket + key
    if bucket in grouped:
        return partition_of(bucket, key, partitions, grouped).to_bytes(PREFIX_BYTES, "big") + named
    return (xxhash.xxh3_64_intdigest(named) * partitions >> 64).to_bytes(PREFIX_BYTES, "big") + named


def storage_keys(bucket: bytes, keys: Sequence[bytes], partitions: int, grouped: Container[bytes]) -> list[bytes]:
    """Return the `storage_key` of each key, at a fraction of the cost."""
    prefixes = map(int.to_bytes, partitions_of(bucket, keys, partitions, grouped), repeat(PREFIX_BYTES))
    return list(map(b"".join, zip(prefixes, repeat(_LENGTH_BYTE[len(bucket)] + bucket), keys)))


def partition_of_storage_key(key: bytes) -> int:
    """Return the partition prefix of a storage key. The put and get hot paths inline this function."""
    return int.from_bytes(key[:PREFIX_BYTES], "big")


def is_in_partition(partition: int, key: bytes) -> bool:
    """Return True if `key` starts with the partition's prefix. The rest of the key is not validated."""
    return key.startswith(partition.to_bytes(PREFIX_BYTES, "big"))


def partition_range(partition: int, after: bytes = b"") -> tuple[bytes, bytes]:
    """Return the half-open range of a partition's storage keys, starting after the key `after` if it is set."""
    start = after + b"\0" if after else partition.to_bytes(PREFIX_BYTES, "big")
    return start, (partition + 1).to_bytes(PREFIX_BYTES, "big")


def after_all_keys(partition: int) -> bytes:
    """Return a cursor that lies in a partition, after all its storage keys."""
    return partition.to_bytes(PREFIX_BYTES, "big") + b"\xff\xff"  # No bucket name starts with 0xFF.


def bucket_range(partition: int, bucket: bytes) -> tuple[bytes, bytes]:
    """Return the half-open range of a bucket's storage keys in a partition. Its start is their common prefix."""
    prefix = partition.to_bytes(PREFIX_BYTES, "big") + bytes((len(bucket),)) + bucket
    return prefix, prefix[:-1] + bytes((prefix[-1] + 1,))  # UTF-8 never contains the byte 0xFF.


def is_bucket_prefix(key: bytes) -> bool:
    """Return True if `key` is the start of a `bucket_range`. No record has such a key, because keys are not empty."""
    return len(key) > PREFIX_BYTES and len(key) == PREFIX_BYTES + 1 + key[PREFIX_BYTES]


def split_storage_key(key: bytes) -> tuple[int, bytes, bytes]:
    """Split a storage key into (partition, bucket, key). Raise ValueError if it is malformed."""
    if len(key) <= PREFIX_BYTES or len(key) < PREFIX_BYTES + 1 + key[PREFIX_BYTES]:
        raise ValueError(f"not a storage key: {key[:16]!r}")
    end = PREFIX_BYTES + 1 + key[PREFIX_BYTES]
    return partition_of_storage_key(key), key[PREFIX_BYTES + 1 : end], key[end:]


def is_storage_key(key: bytes, partitions: int, grouped: Container[bytes]) -> bool:
    """Return True if `key` is a well-formed storage key with the partition prefix that `storage_key` gives it."""
    named = key[PREFIX_BYTES:]
    if len(named) <= 1 or len(named) <= 1 + named[0]:
        return False
    key_at = 1 + named[0]
    if named[1:key_at] in grouped:
        named = named[:key_at] + group_of(named[key_at:])
    return xxhash.xxh3_64_intdigest(named) * partitions >> 64 == key[0] << 8 | key[1]


def looks_like_storage_key(key: bytes, partitions: int) -> bool:
    """Return True if `key` is a well-formed storage key, without verifying its hash.

    This is sufficient for reads, which store nothing under the key.
    """
    bucket_at = PREFIX_BYTES + 1
    return len(key) > bucket_at and len(key) > bucket_at + key[PREFIX_BYTES] and key[0] << 8 | key[1] < partitions
