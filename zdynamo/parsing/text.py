"""Read text as editors and shells save it: UTF-8 with or without a byte order mark (BOM), UTF-16 or UTF-32 with one.

Input without a BOM passes through unchanged and is not validated, because keys may be arbitrary bytes.
"""

import codecs
from collections.abc import Iterable, Iterator
from itertools import chain

BOM_BYTES_MAX = 4
WIDE_ENCODINGS = {  # UTF-32 is first because its little-endian BOM starts with that of UTF-16.
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}
BOMS = (codecs.BOM_UTF8, *WIDE_ENCODINGS)


def to_utf8(data: bytes) -> bytes:
    """Return the text as UTF-8 without a BOM.

    Raises:
        ValueError: The text starts with a UTF-16 or UTF-32 BOM but is not valid in that encoding.
    """
    return b"".join(stream_utf8([data])) if data.startswith(BOMS) else data


def stream_utf8(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Convert a stream as `to_utf8` does, one chunk at a time. Chunks may end anywhere, also inside a character."""
    rest, start = iter(chunks), b""
    for chunk in rest:
        start += chunk
        if len(start) >= BOM_BYTES_MAX or not any(bom.startswith(start) for bom in BOMS):
            break
    encoding = next((name for bom, name in WIDE_ENCODINGS.items() if start.startswith(bom)), None)
    if encoding is None:
        yield from chain([start.removeprefix(codecs.BOM_UTF8)], rest)
        return
    try:
        for text in codecs.iterdecode(chain([start], rest), encoding):
            yield text.encode()
    except UnicodeError:
        raise ValueError(f"the text has a {encoding} byte order mark but is not {encoding}: save it as UTF-8") from None
