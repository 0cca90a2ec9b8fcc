"""The context of a key in a linearizable bucket: `[0x02][checksum: 4 bytes][version: 8 bytes]`, big-endian."""

import xxhash

FORMAT = b"\x02"
CONTEXT_BYTES = 13


def version_context(version: int, key: bytes) -> bytes:
    """Return the context for a version of a storage key. The checksum binds the context to the key."""
    body = version.to_bytes(8, "big")
    return FORMAT + xxhash.xxh32_digest(body, xxhash.xxh32_intdigest(key)) + body


def version_in(context: bytes) -> int | None:
    """Return the version in a context without verifying it, or None for the context of an ordinary bucket."""
    return int.from_bytes(context[5:], "big") if context[:1] == FORMAT and len(context) == CONTEXT_BYTES else None
