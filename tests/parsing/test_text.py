"""The shared text reader."""

from itertools import repeat

import pytest

from zdynamo.parsing.text import decode_text, stream_utf8, to_utf8

TEXT = "käse\r\n\U0001f600\ufeff"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["", TEXT])
def test_text_with_a_byte_order_mark_becomes_plain_utf8_however_it_is_split(encoding, text):
    saved = f"\ufeff{text}".encode(encoding)

    assert to_utf8(saved) == text.encode()
    assert b"".join(stream_utf8(bytes([byte]) for byte in saved)) == text.encode()


@pytest.mark.parametrize("data", [b"", b"\xff", b"\xef\xbb", b"a\x00b\x00", TEXT.encode()])
def test_input_without_a_byte_order_mark_is_unchanged(data):
    assert to_utf8(data) == b"".join(stream_utf8([data[:1], data[1:]])) == data


@pytest.mark.parametrize("data", [TEXT.encode("utf-16")[:-1], b"\xfe\xff\xd8\x00\x00a", b"\xef\xbb\xbf\xe9a", b"\xe9a"])
def test_invalid_text_is_refused_and_not_replaced(data):
    with pytest.raises(UnicodeError, match="save it as UTF-8"):
        decode_text(data)


def test_a_stream_is_converted_before_it_ends():
    assert next(stream_utf8(repeat("a".encode("utf-16")))) == b"a"
