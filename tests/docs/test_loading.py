"""Run the conversions of docs/guide/loading.md on the samples in `exports`, and read the loaded values."""

import gzip
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support import secured
from support.cli import ENVIRONMENT, zdynamo

from zdynamo import Client
from zdynamo.devtools.local_cluster import free_ports

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
EXPORTS = Path(__file__).parent / "exports"
PAGE = (DOCS / "guide" / "loading.md").read_text()
USERS = (EXPORTS / "users.csv").read_bytes()
ITEMS = (EXPORTS / "dynamodb.jsonl").read_bytes()
LOADED = {
    "CSV": {
        b"007": {"id": "007", "name": "Zoë", "balance": "19.90", "address": "1 Quay Road, Cork"},
        b"8": {"id": "8", "name": 'Bo "B" Li', "balance": "0.10", "address": "Flat 2\nLeeds"},
        b"9": {"id": "9", "name": "Ann", "balance": "1200.00", "address": ""},
    },
    "etcd": {b"/app/empty": b"", b"/app/mode": b"live", b"\xff\x01": b"\xff\x00"},
    "Consul": {b"app/": b"", "app/café".encode(): b"open", b"app/seed": b"\xff\x00"},
    "DynamoDB": {
        b"ada/%020d" % 9: {"user": "ada", "number": 9, "lines": [{"item": "thé", "count": 2}]},
        b"ada/%020d" % 10: {
            "user": "ada", "number": 10, "total": "0.12345678901234567890123", "paid": False, "note": None,
            "seal": b"\xff\x00",
        },
        b"a%%2Fb/%020d" % 1: {"user": "a/b", "number": 1, "tags": ["gift"], "codes": [-1, "9" * 20], "scans": [b"\1"]},
    },
}  # fmt: skip


@pytest.fixture(scope="module")
def address():
    with secured.running(secured.config(free_ports(1))) as address:
        yield address


def example_under(heading):
    return re.search(rf"^## {heading}\n.*?^```\w+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


def values_in(bucket, address):
    with Client(address).bucket(bucket) as db:
        return {key: db.get(key).value for key in db.keys(prefix="")}


def convert(command, data):
    script, *arguments = command.split()
    program = [sys.executable, DOCS / "examples" / "convert" / script, *arguments]
    return subprocess.run(program, input=data, capture_output=True, check=False)


@pytest.mark.parametrize("system", LOADED)
def test_a_documented_conversion_keeps_every_value(system, address, tmp_path):
    shutil.copytree(EXPORTS, tmp_path, dirs_exist_ok=True)
    (tmp_path / "docs").symlink_to(DOCS)
    (tmp_path / "data").mkdir()
    for number, part in enumerate([b"", *ITEMS.splitlines(keepends=True)]):
        (tmp_path / "data" / f"{number}.json.gz").write_bytes(gzip.compress(part))
    *commands, output = example_under(system).splitlines(keepends=True)
    script = "".join(command.removeprefix("$ ") for command in commands)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**ENVIRONMENT, "PATH": path, "ZDYNAMO_NODES": address}

    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, env=environment, text=True) == output
    assert values_in(script.split()[-1], address) == LOADED[system]


def test_the_example_lines_load_without_a_warning(address):
    loaded = zdynamo("load", stdin=example_under("The line format").encode(), ZDYNAMO_NODES=address)

    assert (loaded.stdout, loaded.stderr) == (b"3 keys written\n", b"")
    assert values_in("default", address)[b"\xff\x01"] == b"\xff\x00"


def test_a_spreadsheets_csv_is_read_like_a_clean_file():
    converted = convert("from_csv.py /dev/stdin --key id", "\ufeff\r\nid; total;\r\n\r\n7; 1,50;\r\n;\r\n".encode())

    assert converted.stdout == b'{"key": "7", "value": {"id": "7", "total": "1,50"}}\n'


@pytest.mark.parametrize(
    ("command", "data", "cause"),
    [
        ("from_csv.py /dev/stdin --key id", b"Users\n" + USERS, "no column 'id'"),
        ("from_csv.py /dev/stdin --key id", USERS + b"9,Eve,0,\n", "line 6: the key '9'"),
        ("from_csv.py /dev/stdin --key id", USERS + b"10,Eve\n", "line 6 has 2 cells"),
        ("from_csv.py /dev/stdin --key id", USERS.decode().encode("cp1252"), "--encoding"),
        ("from_etcd.py", b'{"header": {}, "more": true}', "--limit"),
        ("from_consul.py", USERS, "consul kv export"),
        ("from_dynamodb.py --key user", ITEMS, "--sort-key"),
        ("from_dynamodb.py --key user --sort-key total", ITEMS, "in order"),
    ],
    ids=lambda value: "data" if isinstance(value, bytes) else None,
)
def test_a_conversion_that_would_lose_data_stops_with_one_line(command, data, cause):
    converted = convert(command, data)

    [line] = converted.stderr.decode().splitlines()
    assert (converted.returncode, cause in line) == (1, True)


@pytest.mark.parametrize("script", ["from_etcd.py", "from_consul.py"])
def test_a_file_argument_is_refused_instead_of_waiting_for_input(script):
    converted = convert(f"{script} export.json", b"")

    assert converted.returncode == 2 and f"{script} < ".encode() in converted.stderr
