"""Convert a CSV file to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import csv
import json
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from copy import copy
from itertools import tee

DELIMITERS = ",;\t|"
NULL = "\ud800"  # Represents \N until the cells are split. Decoded text cannot contain it.
ESCAPES = {"N": NULL, "0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a"}
ENCODING_REMEDY = "pass it with --encoding, such as cp1252 or utf-16"
QUOTING_REMEDY = "pass --escape if backslashes escape characters, or --quote '' if cells are not quoted"

warned_lines: defaultdict[str, set[int]] = defaultdict(set)


def warn(number: int, text: str) -> None:
    """Record a warning about a line. Each kind is printed once, at the end."""
    warned_lines[text].add(number)


def read_lines(file: Iterable[str], *, has_escapes: bool) -> Iterator[str]:
    """Yield each line in the form that `csv` reads, in which a backslash makes the next character literal."""
    for number, line in enumerate(file, 1):
        if re.search("[\udc80-\udcff]", line):
            sys.exit(f"line {number} has another encoding: {ENCODING_REMEDY}")
        if has_escapes:
            terminated = line.removesuffix("\n") + "\n"
            # MySQL does not escape a carriage return.
            yield re.sub(r"\\(.)|\r(?!\n)", lambda found: "\\" + ESCAPES.get(found[1], found[0][-1]), terminated)
        else:
            if re.search(r'\\(["\\,\t\n]|N\b)', line):
                warn(number, "backslashes were kept; if they escape characters, pass --escape")
            yield line


def read_rows(
    lines: Iterator[str], delimiter: str, options: argparse.Namespace, *, is_padded: bool
) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the cells of each row. Raises: csv.Error."""
    default_quote = "" if options.escape and delimiter == "\t" else '"'  # MySQL's default format has no quotes.
    quote = default_quote if options.quote is None else options.quote
    rows = csv.reader(
        lines,
        delimiter=delimiter,
        quotechar=quote or None,
        quoting=csv.QUOTE_MINIMAL if quote else csv.QUOTE_NONE,
        escapechar="\\" if options.escape else None,
        skipinitialspace=is_padded,
        strict=True,
    )
    number = 1
    try:
        for cells in rows:
            if quote and rows.line_num > number and "".join(cells).count(delimiter) >= len(cells) - 1:
                warn(number, f"a cell spans lines that could be separate rows; if they are, {QUOTING_REMEDY}")
            if not quote and options.quote is None and any(re.fullmatch('".*"', cell) for cell in cells):
                warn(number, "quotes were kept; if they enclose cells, pass --quote '\"'")
            yield number, cells
            number = rows.line_num + 1
    except csv.Error as error:
        raise csv.Error(f"line {number} is not valid CSV ({error}): correct it, or {QUOTING_REMEDY}") from None


def choose_delimiter(lines: Iterator[str], first_line: str, options: argparse.Namespace) -> str:
    """Return the delimiter with which the first row has the expected columns, or else the most frequent one."""
    by_frequency = sorted(DELIMITERS, key=first_line.count, reverse=True)
    preferred = ["\t"] if options.columns and "\t" in first_line else []  # Its cells can have any number of commas.
    for delimiter in preferred + by_frequency:
        with suppress(csv.Error):
            rows = read_rows(copy(lines), delimiter, options, is_padded=True)
            number, cells = next(((number, cells) for number, cells in rows if not is_empty(cells)), (1, []))
            names = [name.strip() for name in options.columns or cells]
            if len(cells) == len(names) and set(options.key) <= set(names):
                rivals = [each for each in DELIMITERS if each != delimiter and first_line.count(each) == len(cells) - 1]
                if rivals and len(options.columns) > 1 and not preferred:  # As with the decimal comma in `1;2,5`.
                    warn(number, f"split the cells at {delimiter!r}; if {rivals[0]!r} separates them, pass --delimiter")
                return delimiter
    return by_frequency[0]


def is_empty(cells: list[str]) -> bool:
    return not "".join(cells).strip()


def check_names(cells: list[str], key_columns: list[str], where: str, remedy: str) -> list[str]:
    """Return the column names, if they are distinct and include those of the key."""
    names = [cell.strip() for cell in cells]
    for name in key_columns:
        if name not in names:
            sys.exit(f"{where} has no column {name!r}, only {names!r:.80}: {remedy}")
    if any(name and names.count(name) > 1 for name in names):  # Spreadsheets export unused columns without a name.
        sys.exit(f"{where} has repeated names: {remedy}")
    return names


def read_records(file: Iterable[str], options: argparse.Namespace) -> Iterator[tuple[int, dict[str, str | None]]]:
    """Yield the line number of each row of data, and its cells by column name."""
    (lines,) = tee(read_lines(file, has_escapes=options.escape), 1)  # A copy of this iterator can read ahead.
    first_line = next(filter(str.strip, copy(lines)), "")
    if not first_line:
        sys.exit("the file is empty: export it again")
    delimiter = options.delimiter or choose_delimiter(lines, first_line, options)
    is_padded = not options.columns and f"{delimiter} " in first_line
    names = options.columns and check_names(options.columns, options.key, "--columns", "correct the names")
    for number, cells in read_rows(lines, delimiter, options, is_padded=is_padded):
        if is_empty(cells):
            if cells or len(names) == 1:
                warn(number, "skipped a row whose cells are all empty")
        elif not names:
            remedy = "correct the names and remove any title, or pass --columns if the file has no header"
            names = check_names(cells, options.key, f"the header in line {number}", remedy)
            if not options.key:
                warn(number, f"used {names!r:.80} as the header; if this is data, pass --columns")
        elif [cell.lstrip("\ufeff").strip() for cell in cells] == names:  # Concatenated files repeat their header.
            warn(number, "skipped a row that repeats the column names")
        elif len(cells) != len(names):
            remedy = "correct it, remove any title, or check --delimiter, --escape and --columns"
            sys.exit(f"line {number} has {len(cells)} cells instead of {len(names)}: {remedy}")
        elif names.count("") > 1 and any(cell and not name for name, cell in zip(names, cells, strict=True)):
            sys.exit(f"line {number} has a value in a column without a name: name the column, and remove any title")
        else:
            values = [None if cell == NULL else cell.replace(NULL, "N") for cell in cells]
            yield number, {name: value for name, value in zip(names, values, strict=True) if name or value}


def make_key(cells: list[str]) -> str:
    """Join cells with slashes. Only the last may contain one, because the first slash ends the key's group."""
    escaped = [cell.replace("%", "%25").replace("/", "%2F") for cell in cells[:-1]]
    return "/".join([*escaped, cells[-1]])


def convert(options: argparse.Namespace) -> None:
    seen: set[str] = set()
    newline = "\n" if options.escape else ""
    with open(options.file, encoding=options.encoding, errors="surrogateescape", newline=newline) as file:
        for number, row in read_records(file, options):
            key_cells = [(row.get(name) or "").strip() for name in options.key] or [str(len(seen) + 1)]
            if not all(key_cells):
                sys.exit(f"line {number} has an empty cell in its key: correct or remove the line, or pass no --key")
            key = make_key(key_cells)
            if key in seen:
                sys.exit(f"line {number}: the key {key!r} is repeated: add a --key for another column, or pass none")
            seen.add(key)
            print(json.dumps({"key": key, "value": row}))
    if not seen:
        warn(1, "found no rows of data; if the file has some, check its line endings")
    for text, numbers in warned_lines.items():
        others = f" and {len(numbers) - 1} more" if len(numbers) > 1 else ""
        print(f"line {min(numbers)}{others}: {text}", file=sys.stderr)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("file")
parser.add_argument("--key", action="append", default=[], help="a column of the key; without any, rows are numbered")
parser.add_argument(
    "--columns",
    type=lambda text: text.split(","),
    default=[],
    help="comma-separated names, for a file without a header",
)
parser.add_argument("--escape", action="store_true", help=r"a backslash escapes the next character, and \N is null")
parser.add_argument(
    "--delimiter",
    type=lambda text: text.replace(r"\t", "\t"),
    choices=list(DELIMITERS),
    metavar="CHARACTER",
    help=r"\t is a tab; by default, it is detected",
)
parser.add_argument("--quote", choices=['"', "'", ""], metavar="CHARACTER", help="encloses cells; '' if nothing does")
parser.add_argument("--encoding", default="utf-8-sig")
arguments = parser.parse_args()
csv.field_size_limit(2**30)
try:
    convert(arguments)
except UnicodeError:
    sys.exit(f"the file has another encoding: {ENCODING_REMEDY}")
except csv.Error as error:
    sys.exit(str(error))
except (OSError, LookupError) as error:
    sys.exit(f"cannot read {arguments.file}: {error}: check the path and --encoding")
