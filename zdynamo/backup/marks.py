"""The marks by which `load` recognizes a dump that ends early.

They are whitespace at the end of the first and the last line, which every JSON parser ignores. A new field or kind of
line would break existing readers, including the `load` of earlier releases. An empty dump is a marked blank line.
"""

from collections.abc import Iterable, Iterator
from typing import BinaryIO, cast

from zdynamo.parsing.text import read_chunks, read_lines, stream_utf8

BEGIN = b" \t \t\t "
END = b"\t  \t \t"


class MarkWriter:
    """Marks the lines of one dump. It withholds the latest line, which may be the last."""

    def __init__(self, *, resumes: bool = False) -> None:
        self.may_be_empty = True
        self._begin = b"" if resumes else BEGIN  # A resumed dump is complete only together with its first part.
        self._withheld = b""  # Without its line ending.

    def add(self, lines: Iterable[bytes]) -> Iterator[bytes]:
        """Accept lines with their line endings, and yield those that can be written."""
        for line in lines:
            previous = self._withheld
            self._withheld = line.removesuffix(b"\n") + (b"" if previous else self._begin)
            if previous:
                yield previous + b"\n"

    def finish(self, *, is_complete: bool) -> bytes:
        """Return the last line, or no bytes if the dump is empty and does not count as complete."""
        if is_complete and (self._withheld or self.may_be_empty):
            return (self._withheld or self._begin) + END + b"\n"
        return self._withheld and self._withheld + b"\n"


class MarkReader:
    """Counts the marks of an input, whose lines may have been sorted, or concatenated from several dumps."""

    def __init__(self, stream: BinaryIO) -> None:
        self._chunks = filter(None, stream_utf8(read_chunks(stream)))
        self._tail = b""  # A mark can span two chunks.
        self._begun = 0
        self._ended = 0
        self._is_exhausted = False

    def lines(self, line_bytes_max: int) -> Iterator[tuple[int, bytes]]:
        """Yield the same as `read_lines`, which reads through this object because it skips blank lines."""
        return read_lines(cast("BinaryIO", self), line_bytes_max)

    def read(self, _size: int) -> bytes:
        """Return the next chunk as UTF-8, or no bytes at the end."""
        chunk = next(self._chunks, b"")
        text = self._tail + chunk
        self._begun += text.count(BEGIN) - self._tail.count(BEGIN)
        self._ended += text.count(END) - self._tail.count(END)
        self._tail = text[-len(END) :]
        self._is_exhausted = not chunk
        return chunk

    @property
    def ends_early(self) -> bool:
        return self._is_exhausted and self._begun > self._ended

    @property
    def is_complete(self) -> bool:
        """True if the input has the first and the last line of a dump."""
        return self._begun == self._ended > 0
