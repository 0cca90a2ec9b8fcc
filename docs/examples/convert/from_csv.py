"""Convert a CSV file with a header to lines for `zdynamo load`. See docs/guide/loading.md."""

import argparse
import csv
import json
import sys


def read_header(line: str, key_columns: list[str]) -> tuple[list[str], str]:
    """Return the column names and the delimiter."""
    if not line:
        sys.exit("the file is empty: export it again")
    for delimiter in sorted(",;\t|", key=line.count, reverse=True):
        names = [name.strip() for name in next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])]
        if set(key_columns) <= set(names):
            if len(set(names)) < len(names):
                sys.exit("the header has repeated or empty names: rename or remove those columns, and any title")
            return names, delimiter
    wanted = " or no column ".join(map(repr, key_columns))
    sys.exit(f"the header {line.strip()!r:.80} has no column {wanted}: match its case, and remove any title")


def make_key(cells: list[str]) -> str:
    """Join cells with slashes. Only the last may contain one, because the first slash ends the key's group."""
    escaped = [cell.replace("%", "%25").replace("/", "%2F") for cell in cells[:-1]]
    return "/".join([*escaped, cells[-1]])


def convert(path: str, key_columns: list[str], encoding: str) -> None:
    with open(path, encoding=encoding, newline="") as file:
        lines = enumerate(file, 1)
        header_number, header = next(((number, line) for number, line in lines if line.strip()), (0, ""))
        names, delimiter = read_header(header, key_columns)
        rows = csv.reader(file, delimiter=delimiter, skipinitialspace=f"{delimiter} " in header, strict=True)
        seen: set[str] = set()
        for cells in rows:
            if not "".join(cells).strip() or cells == names:  # Concatenated files repeat their header.
                continue
            where = f"line {header_number + rows.line_num}"
            if len(cells) != len(names):
                sys.exit(
                    f"{where} has {len(cells)} cells, but the header has {len(names)}: correct it, or remove a title"
                )
            row = {name: cell for name, cell in zip(names, cells, strict=True) if name or cell}
            key_cells = [row.get(name, "").strip() for name in key_columns] or [str(len(seen) + 1)]
            if not all(key_cells):
                sys.exit(f"{where} has an empty cell in its key: correct or remove the line, or pass no --key")
            key = make_key(key_cells)
            if key in seen:
                sys.exit(f"{where}: the key {key!r} is repeated: add a --key for another column, or pass none")
            seen.add(key)
            print(json.dumps({"key": key, "value": row}))


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("file")
parser.add_argument("--key", action="append", default=[], help="a column of the key; without any, rows are numbered")
parser.add_argument("--encoding", default="utf-8-sig")
arguments = parser.parse_args()
csv.field_size_limit(2**30)
try:
    convert(arguments.file, arguments.key, arguments.encoding)
except UnicodeError:
    sys.exit("the file has another encoding: pass it with --encoding, such as cp1252 or utf-16")
except (OSError, LookupError, csv.Error) as error:
    sys.exit(f"cannot read {arguments.file} as CSV: {error}")
