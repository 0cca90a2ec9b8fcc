"""The marks by which `load` recognizes a dump that ends early.

They are whitespace at the end of the first and the last line, which every JSON parser ignores. A new field or kind of
line would break existing readers, including the `load` of earlier releases. An empty dump therefore has no marks.
"""

from collections.abc import Iterable, Iterator

BEGIN = b" \t \t\t "
END = b"\t  \t \t"


class MarkWriter:
    """Marks the lines of one dump. It withholds the latest line, which may be the last."""

    def __init__(self, *, resumes: bool = False) -> None:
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
        """Return the last line, or no bytes if the dump is empty."""
        return self._withheld and self._withheld + (END if is_complete else b"") + b"\n"


class MarkReader:
    """Counts the marks of an input, whose lines may have been sorted, or concatenated from several dumps."""

    def __init__(self) -> None:
        self._begun = 0
        self._ended = 0
        self._is_exhausted = False

    def observe(self, lines: Iterable[tuple[int, bytes]]) -> Iterator[tuple[int, bytes]]:
        """Yield numbered lines unchanged. They must have no line endings."""
        for number, line in lines:
            self._begun += line.endswith((BEGIN, BEGIN + END))
            self._ended += line.endswith(END)
            yield number, line
        self._is_exhausted = True

    @property
    def ends_early(self) -> bool:
        return self._is_exhausted and self._begun > self._ended

    @property
    def is_complete(self) -> bool:
        """True if the input has the first and the last line of a dump."""
        return self._begun == self._ended > 0
