import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, request_id, responses

from zdynamo.protocol.client import GetKeys, KeysServed, Refused, WriteKeys, key_requests
from zdynamo.protocol.refusals import RefusalCause

GETS = GetKeys(request_id(1), "", 1_000, "default", (b"a", b"b"))
PUTS = WriteKeys(request_id(1), "", 1_000, "default", (b"a", b"b"), "put", (b"1", b"2"), ("", ""))
UNDECIDED = KeysServed(request_id(1), (None, None))


def test_the_keys_have_the_request_ids_that_follow_the_chunk():
    assert key_requests(request_id(255), 2) == [request_id(256), request_id(257)]


@pytest.mark.parametrize("chunk", [GETS, PUTS])
def test_a_chunk_without_a_handler_is_undecided(chunk):
    assert responses(LoneNode().submit(chunk)) == [UNDECIDED]


@pytest.mark.parametrize(
    ("chunk", "detail"),
    [
        (replace(GETS, keys=(b"a", b"")), "a key has 0 bytes"),
        (replace(PUTS, keys=(b"a", bytes(4_097))), "a key has 4097 bytes"),
        (replace(PUTS, values=(b"1",)), "1 values and 2 content types"),
        (replace(PUTS, operation="delete"), "use 0"),
        (replace(PUTS, values=(b"1", bytes(2**23 + 1))), "a value has 8388609 bytes"),
        (replace(PUTS, ttl_ms=-2), "ttl_ms is -2"),
        (replace(PUTS, request=request_id(2**64 - 2)), "overflow"),
    ],
)
def test_an_invalid_chunk_is_refused(chunk, detail):
    [refusal] = responses(LoneNode().submit(chunk))

    assert (type(refusal), refusal.cause) == (Refused, RefusalCause.INVALID_ARGUMENT)
    assert detail in refusal.reason
