"""Read text as editors and shells save it: UTF-8 with or without a byte order mark (BOM), UTF-16 or UTF-32 with one.

Input without a BOM passes through unchanged and is not validated, because keys may be arbitrary bytes.
"""

import codecs
import os
import select
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from io import BytesIO
from itertools import chain
from pathlib import Path
from typing import BinaryIO

CHUNK_BYTES = 2**20
SETTINGS_BYTES_MAX = 16 * 2**20
WRITER_WAIT_S = 2  # For a process to open a named pipe.
PIPE_WAIT_S = 30  # For that process to finish.
NONBLOCKING = getattr(os, "O_NONBLOCK", 0)  # Windows has neither this flag nor FIFOs.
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


def read_chunks(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the bytes of an unread stream as they become available, even if another process has made it non-blocking.

    The buffer is bypassed. It reports a pause as the end, and a thread that waits in it prevents a clean exit.
    """
    for chunk in iter(partial(getattr(stream, "raw", stream).read, CHUNK_BYTES), b""):
        if chunk is None:
            select.select([stream], [], [])
        else:
            yield chunk


def join_chunks(chunks: Iterable[bytes], bytes_max: int) -> bytes:
    """Join the chunks. Raise ValueError as soon as they exceed `bytes_max`."""
    kept, size = [], 0
    for chunk in chunks:
        size += len(chunk)
        if size > bytes_max:
            raise ValueError(f"more than {bytes_max} bytes")
        kept.append(chunk)
    return b"".join(kept)


def read_lines(stream: BinaryIO, line_bytes_max: int) -> Iterator[tuple[int, bytes]]:
    """Yield the number and UTF-8 content of each line that is not blank, without its line ending.

    Raises:
        ValueError: A line is too long, or the encoding is invalid. The rest of the stream is not read.
    """
    number, pending, size = 1, BytesIO(), 0
    for chunk in chain(_convert_cr(stream_utf8(read_chunks(stream))), [b"\n"]):
        for part in BytesIO(chunk):
            pending.write(part.removesuffix(b"\n"))  # Stripping it later would copy a long line.
            size += len(part)
            if size > line_bytes_max + len(b"\r\n"):
                raise ValueError(f"line {number} has more than {line_bytes_max} bytes")
            if part.endswith(b"\n"):
                line = pending.getvalue().rstrip(b"\r").removeprefix(codecs.BOM_UTF8)  # Files may be concatenated.
                pending, size = BytesIO(), 0
                if line and not line.isspace():
                    yield number, line
                number += 1


def _convert_cr(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Convert CR line endings to LF if the first `CHUNK_BYTES` contain no LF. Otherwise a lone CR is data."""
    start = bytearray()
    for chunk in chunks:
        start += chunk
        if b"\n" in chunk or len(start) >= CHUNK_BYTES:
            break
    uses_cr = b"\n" not in start and b"\r" in start[:-1]
    for chunk in chain([bytes(start)], chunks):
        yield chunk.replace(b"\r", b"\n") if uses_cr else chunk


def read_settings_file(path: Path, writer_wait_s: float = WRITER_WAIT_S) -> str:
    """Return the text of a configuration or key file, with LF line endings. The file may be a pipe.

    Raises:
        ValueError: The file is unreadable, too large or not text, or no process writes to the pipe.
    """
    try:
        with open(path, "rb", buffering=0, opener=lambda name, flags: os.open(name, flags | NONBLOCKING)) as file:
            chunks = _read_with_timeout(file.fileno(), writer_wait_s) if NONBLOCKING else read_chunks(file)
            data = join_chunks(chunks, SETTINGS_BYTES_MAX)
        text = to_utf8(data).decode()
    except OSError as error:
        raise ValueError(error.strerror) from None
    except UnicodeDecodeError:
        raise ValueError("not UTF-8 text") from None
    if "\0" in text:
        raise ValueError("UTF-16 without a byte order mark, or not text")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _read_with_timeout(descriptor: int, writer_wait_s: float) -> Iterator[bytes]:
    poller, deadline = select.poll(), time.monotonic() + PIPE_WAIT_S
    poller.register(descriptor, select.POLLIN)
    while time.monotonic() < deadline:
        is_ready = poller.poll(writer_wait_s * 1000)
        with suppress(BlockingIOError):  # The pipe has a writer that has not finished.
            if chunk := os.read(descriptor, CHUNK_BYTES):
                yield chunk
            elif is_ready:
                return
            else:
                raise ValueError("the file is a pipe without a writer")
    raise ValueError(f"the file is a pipe that was not closed within {PIPE_WAIT_S} s")
