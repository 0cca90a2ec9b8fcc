"""Convert a CSV file to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import codecs
import csv
import json
import re
import sys
from collections.abc import Iterable, Iterator
from io import StringIO
from itertools import tee

import webencodings

DELIMITERS = ",;\t|"
NULL = "\ud800"  # Represents \N until the cells are split. Decoded text cannot contain it.
ESCAPES = {"N": NULL, "0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a"}
ENCODING_REMEDY = "pass it with --encoding, such as cp1252 or utf-16-le"
QUOTING_REMEDY = "pass --escape if backslashes escape characters, or --quote '' if cells are not quoted"
SPACES_REMEDY = "pass --spaces strip or --spaces keep"


def read_lines(file: Iterable[bytes], options: argparse.Namespace) -> Iterator[str]:
    """Yield each line with its line ending. A byte order mark takes precedence over `--encoding`."""
    encoding = webencodings.Encoding(options.encoding, codecs.lookup(options.encoding))
    count, last = 0, ""
    try:
        for text in webencodings.iter_decode(file, encoding, errors="strict")[0]:
            # MySQL does not escape a carriage return, so that does not end a line.
            *lines, last = StringIO(last + text, newline="\n" if options.escape else "")
            count += len(lines)
            yield from lines
    except UnicodeError:
        number = count + last.endswith("\n") + 1
        sys.exit(f"line {number} has another encoding: {ENCODING_REMEDY}")
    yield last


def unescape(line: str) -> str:
    """Return a line in the form that `csv` reads, in which a backslash only makes the next character literal."""
    terminated = line.removesuffix("\n") + "\n"
    return re.sub(r"\\(.)|\r(?!\n)", lambda found: "\\" + ESCAPES.get(found[1], found[0][-1]), terminated)


def read_rows(lines: Iterable[str], delimiter: str, options: argparse.Namespace) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the cells of each row. Raises: csv.Error."""
    default_quote = "" if options.escape and delimiter == "\t" else '"'  # MySQL's default format has no quotes.
    quote = default_quote if options.quote is None else options.quote
    rows = csv.reader(
        map(unescape, lines) if options.escape else lines,
        delimiter=delimiter,
        quotechar=quote or None,
        quoting=csv.QUOTE_MINIMAL if quote else csv.QUOTE_NONE,
        escapechar="\\" if options.escape else None,
        skipinitialspace=options.spaces == "strip",
        strict=True,
    )
    number = 1
    try:
        for cells in rows:
            if cells:  # A blank line is not a row.
                yield number, [cell.strip() for cell in cells] if options.spaces == "strip" else cells
            number = rows.line_num + 1
    except csv.Error as error:
        remedy = f"correct it, check --delimiter, or {QUOTING_REMEDY}"
        raise csv.Error(f"line {number} is not valid CSV ({error}): {remedy}") from None


def has_expected_columns(line: str, delimiter: str, options: argparse.Namespace) -> bool:
    """Return True if a delimiter splits the first line into the columns that `--columns` or `--key` names."""
    try:
        [(_, cells)] = read_rows([line], delimiter, options)
    except csv.Error:
        return False
    return len(cells) == len(options.columns) if options.columns else set(options.key) <= set(cells)


def find_delimiter(number: int, line: str, options: argparse.Namespace) -> str | None:
    """Return the only delimiter that the first line can have, or None if it has none. Exit if there are several."""
    if options.escape and "\t" in line:  # Such exports escape the tabs in their cells.
        return "\t"
    unquoted = re.sub(r'"[^"]*"?', "", line) if options.quote is None else line
    found = [each for each in DELIMITERS if each in unquoted]
    found = [each for each in found if has_expected_columns(line, each, options)] or found
    if len(found) > 1:
        listed = " or ".join(map(repr, found))
        sys.exit(f"line {number} has an ambiguous delimiter, {listed}: pass --delimiter, and remove any title")
    return found[0] if found else None


def check_names(names: list[str], where: str, remedy: str, options: argparse.Namespace) -> None:
    """Exit unless the column names are distinct, and include those of the key."""
    if any("\0" in name for name in names):
        sys.exit(f"{where} has NUL characters: if the file has another encoding, {ENCODING_REMEDY}")
    if not options.spaces and any(name != name.strip() for name in names):
        sys.exit(f"{where} has spaces around a name: {SPACES_REMEDY}")
    for name in options.key:
        if name not in names:
            sys.exit(f"{where} has no column {name!r}, only {names!r:.80}: {remedy}")
    named = list(filter(None, names))  # Spreadsheets export unused columns without a name.
    if len(set(named)) < len(named):
        sys.exit(f"{where} has repeated names: {remedy}")


def describe_filler(cells: list[str], names: list[str], *, is_first: bool) -> str:
    """Return the reason why a row may not be data, or an empty string."""
    if not any(cells):
        return "has only empty cells"
    if [cells[0].lstrip("\ufeff"), *cells[1:]] == names:  # As in concatenated files.
        return "repeats the header"
    if is_first and not cells[0] and not re.search(r"\d", "".join(cells)):
        return "may contain the units of the header"
    return "may be a total" if cells[0].lower() == "total" and not all(cells) else ""


def read_records(lines: Iterator[str], options: argparse.Namespace) -> Iterator[tuple[int, dict[str, str | None]]]:
    """Yield the line number of each row of data, and its cells by column name."""
    lines, ahead = tee(lines)
    start, first_line = next((each for each in enumerate(ahead, 1) if each[1].strip("\r\n")), (0, ""))
    del ahead  # It would keep every line in memory.
    if not first_line:
        sys.exit("the file is empty: export it again")
    delimiter = options.delimiter or find_delimiter(start, first_line, options)
    rows = read_rows(lines, delimiter or ",", options)
    if names := options.columns:
        remedy = "correct the names"
        check_names(names, "--columns", remedy, options)
    else:
        _, names = next(rows)
        remedy = f"if line {start} is a title, remove it; if the file has no header, pass --columns"
        check_names(names, f"the header in line {start}", remedy, options)
    for index, (number, cells) in enumerate(rows):
        if len(cells) == 1 < len(names) and cells[0].isspace():  # The line is blank.
            continue
        if options.fillers != "keep" and (filler := describe_filler(cells, names, is_first=index == 0)):
            if options.fillers == "skip":
                continue
            sys.exit(f"line {number} {filler}: pass --fillers skip or --fillers keep, and remove any title")
        if len(cells) != len(names):
            sys.exit(f"line {number} has {len(cells)} cells instead of {len(names)}: check --delimiter; {remedy}")
        if not delimiter and any(each in cells[0] for each in DELIMITERS if each != ","):
            sys.exit(f"line {number} has a delimiter, but line {start} has none: pass --delimiter; {remedy}")
        yield number, make_record(number, names, cells, remedy)
    if not options.key and not options.columns:
        print(f"line {start}: used {names!r:.80} as the header; if this is data, pass --columns", file=sys.stderr)


def make_record(number: int, names: list[str], cells: list[str], remedy: str) -> dict[str, str | None]:
    """Return the cells by column name, without the empty cells of columns that have no name."""
    record = {name: cell for name, cell in zip(names, cells, strict=True) if name or cell}
    if (
        "" in record and "" in names[1:]
    ):  # A title is padded with such columns. The first can be an index, as from pandas.
        sys.exit(f"line {number} has a value in a column without a name: name the column; {remedy}")
    return {name: None if cell == NULL else cell.replace(NULL, "N") for name, cell in record.items()}


def make_key(cells: list[str]) -> str:
    """Join cells with slashes. Only the last may contain one, because the first slash ends the key's group."""
    escaped = [cell.replace("%", "%25").replace("/", "%2F") for cell in cells[:-1]]
    return "/".join([*escaped, cells[-1]])


def convert(options: argparse.Namespace) -> None:
    seen: set[str] = set()
    with open(options.file, "rb") as file:
        for number, row in read_records(read_lines(file, options), options):
            key_cells = [row.get(name) or "" for name in options.key] or [str(len(seen) + 1)]
            if not all(key_cells):
                sys.exit(f"line {number} has an empty cell in its key: correct or remove the line, or pass no --key")
            if not options.spaces and any(cell != cell.strip() for cell in key_cells):
                sys.exit(f"line {number} has spaces around its key: {SPACES_REMEDY}")
            key = make_key(key_cells)
            if key in seen:
                sys.exit(f"line {number}: the key {key!r} is repeated: add a --key for another column, or pass none")
            seen.add(key)
            print(json.dumps({"key": key, "value": row}))
    if not seen:
        print("the file has no rows of data", file=sys.stderr)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("file")
parser.add_argument("--key", action="append", default=[], help="a column of the key; without any, rows are numbered")
parser.add_argument(
    "--columns",
    type=lambda text: [name.strip() for name in text.split(",")],
    help="comma-separated names, for a file without a header",
)
parser.add_argument("--escape", action="store_true", help=r"a backslash escapes the next character, and \N is null")
parser.add_argument(
    "--delimiter",
    type=lambda text: text.replace(r"\t", "\t"),
    choices=list(DELIMITERS),
    metavar="CHARACTER",
    help=r"\t is a tab; by default, the only one that fits the first line",
)
parser.add_argument("--quote", choices=['"', "'", ""], metavar="CHARACTER", help="encloses cells; '' if nothing does")
parser.add_argument("--spaces", choices=["keep", "strip"], help="what to do with spaces around cells")
parser.add_argument(
    "--fillers", choices=["keep", "skip"], help="what to do with empty rows, totals, units and repeated headers"
)
parser.add_argument("--encoding", default="utf-8", help="for a file without a byte order mark")
arguments = parser.parse_args()
csv.field_size_limit(2**31 - 1)
try:
    convert(arguments)
except csv.Error as error:
    sys.exit(str(error))
except (OSError, LookupError) as error:
    sys.exit(f"cannot read {arguments.file}: {error}: check the path and --encoding")
