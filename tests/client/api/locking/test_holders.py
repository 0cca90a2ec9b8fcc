"""A get of a lock's key reports its holder, or a value that is not a lock."""

import pytest

from zdynamo.client.api.locking.holders import holder_of
from zdynamo.protocol.client import MSGPACK, TEXT, Found, SiblingValue
from zdynamo.protocol.linearizable import version_context

EXPIRY_MS = 1_800_000_000_000
UNTIL = "until 2027-01-15T08:00:00Z"


@pytest.mark.parametrize(
    ("content_type", "value", "expires_ms", "text"),
    [
        (TEXT, b"worker", EXPIRY_MS, f"'worker' (token 7, lease {UNTIL})"),
        (TEXT, b"", EXPIRY_MS, f"'' (token 7, lease {UNTIL})"),
        (TEXT, b"worker", 0, "a value that is not a lock (version 7, no expiry)"),
        (MSGPACK, b"\x01", EXPIRY_MS, f"a value that is not a lock (version 7, {UNTIL})"),
        ("", b"\xff", EXPIRY_MS, f"a value that is not a lock (version 7, {UNTIL})"),
    ],
)
def test_only_text_that_expires_names_a_holder(content_type, value, expires_ms, text):
    found = Found(bytes(16), version_context(7, b"key"), (SiblingValue(content_type, value, 1, expires_ms),))

    assert str(holder_of("locks", found)) == text
