"""The shared text reader."""

import pytest

from zdynamo.parsing.text import stream_utf8, to_utf8

TEXT = "käse\r\n\U0001f600\ufeff"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
@pytest.mark.parametrize("text", ["", TEXT])
def test_text_with_a_byte_order_mark_becomes_plain_utf8_however_it_is_split(encoding, text):
    saved = f"\ufeff{text}".encode(encoding)

    assert to_utf8(saved) == text.encode()
    assert b"".join(stream_utf8(bytes([byte]) for byte in saved)) == text.encode()


@pytest.mark.parametrize("data", [b"", b"\xff", b"\xef\xbb", b"a\x00b\x00", TEXT.encode()])
def test_input_without_a_byte_order_mark_is_unchanged(data):
    assert to_utf8(data) == b"".join(stream_utf8([data[:1], data[1:]])) == data


def test_truncated_text_is_refused_with_the_name_of_its_encoding():
    with pytest.raises(ValueError, match="is not UTF-16: save it as UTF-8"):
        to_utf8(TEXT.encode("utf-16")[:-1])
