"""Convert a CSV file with a header to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import csv
import json
import sys


def read_header(line: str, key_column: str) -> tuple[list[str], str]:
    """Return the column names and the delimiter."""
    for delimiter in sorted(",;\t|", key=line.count, reverse=True):
        names = [name.strip() for name in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])]
        if key_column in names:
            if len(set(names)) < len(names):
                sys.exit("the header has repeated or empty names: rename or remove those columns")
            return names, delimiter
    sys.exit(f"the header {line.strip()!r:.80} has no column {key_column!r}: match its case, and remove any title")


def convert(path: str, key_column: str, encoding: str) -> None:
    with open(path, encoding=encoding, newline="") as file:
        lines = enumerate(file, 1)
        header_number, header = next(((number, line) for number, line in lines if line.strip()), (0, ""))
        names, delimiter = read_header(header, key_column)
        rows = csv.reader(file, delimiter=delimiter, skipinitialspace=f"{delimiter} " in header, strict=True)
        seen = set()
        for cells in rows:
            if not "".join(cells).strip() or cells == names:  # Concatenated files repeat their header.
                continue
            where = f"line {header_number + rows.line_num}"
            if len(cells) != len(names):
                sys.exit(f"{where} has {len(cells)} cells, but the header has {len(names)}: correct or remove it")
            row = {name: cell for name, cell in zip(names, cells, strict=True) if name or cell}
            key = row[key_column].strip()
            if not key or key in seen:
                sys.exit(f"{where}: the key {key!r} is empty or repeated: choose a column with unique values")
            seen.add(key)
            print(json.dumps({"key": key, "value": row}))


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("file")
parser.add_argument("--key", required=True, help="the column that identifies a row")
parser.add_argument("--encoding", default="utf-8-sig")
arguments = parser.parse_args()
csv.field_size_limit(2**30)
try:
    convert(arguments.file, arguments.key, arguments.encoding)
except UnicodeError:
    sys.exit("the file has another encoding: pass it with --encoding, such as cp1252 or utf-16")
except (OSError, LookupError, csv.Error) as error:
    sys.exit(f"cannot read {arguments.file} as CSV: {error}")
