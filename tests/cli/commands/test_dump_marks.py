"""The marks of a complete dump."""

import json
from io import BytesIO

import pytest

from zdynamo.backup.marks import MarkReader, MarkWriter
from zdynamo.parsing.text import read_lines

LINES = [b'{"key":"%d","value":1}\n' % number for number in range(3)]


def dumped(lines, *, is_complete=True):
    marks = MarkWriter()
    return [*marks.add(lines[:1]), *marks.add(lines[1:]), marks.finish(is_complete=is_complete)]


@pytest.mark.parametrize(
    ("lines", "verdict"),
    [
        (dumped(LINES), "complete"),
        (dumped(LINES[:1]), "complete"),
        (dumped(LINES)[::-1], "complete"),
        ([line.replace(b"\n", b"\r\n\r\n") for line in dumped(LINES)], "complete"),
        (dumped(LINES)[:1], "incomplete"),
        (dumped(LINES)[:2] + dumped(LINES), "incomplete"),
        (dumped(LINES, is_complete=False), "incomplete"),
        (dumped(LINES)[1:], "unknown"),
        (LINES, "unknown"),
    ],
)
def test_only_a_dump_that_begins_and_does_not_end_is_incomplete(lines, verdict):
    marks = MarkReader()

    list(marks.observe(read_lines(BytesIO(b"".join(lines)), 100)))

    assert (marks.is_complete, marks.ends_early) == (verdict == "complete", verdict == "incomplete")


def test_a_json_parser_reads_the_same_lines():
    assert list(map(json.loads, dumped(LINES))) == list(map(json.loads, LINES))
