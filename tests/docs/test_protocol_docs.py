"""docs/reference/protocol.md and its test vectors match the code."""

import ast
import json
import re
import runpy
import typing
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest
import xxhash

from zdynamo.errors import Malformed
from zdynamo.protocol import codec
from zdynamo.protocol.client import ClientAnswer, ClientRequest

ROOT = Path(__file__).parents[2]
VECTORS = json.loads((ROOT / "docs" / "vectors.json").read_text())
DECODE = {"requests": codec.decode_requests, "answers": codec.decode_answers}
KINDS = {"requests": ClientRequest, "answers": ClientAnswer}
MESSAGES = [pytest.param(family, each, id=each["name"]) for family in DECODE for each in VECTORS[family]]
ID = bytes(16)
GET = [0, ID, "", 5000, "default", b"key", 0, 0, b"", b""]


@pytest.fixture(scope="module")
def generator() -> dict[str, Any]:
    return runpy.run_path(str(ROOT / "tools" / "generate" / "protocol.py"))


def of_json(part: Any) -> Any:
    if isinstance(part, dict) and part.keys() == {"hex"}:
        return bytes.fromhex(part["hex"])
    if isinstance(part, dict):
        return {key: of_json(item) for key, item in part.items()}
    return [of_json(item) for item in part] if isinstance(part, list) else part


@pytest.mark.slow
def test_the_page_is_up_to_date(generator: dict[str, Any]) -> None:
    page = (ROOT / "docs" / "reference" / "protocol.md").read_text()

    assert page == generator["page"](page), "run `make protocol`"


@pytest.mark.slow
def test_the_schema_is_up_to_date(generator: dict[str, Any]) -> None:
    assert generator["SCHEMA"].read_text() == generator["admin_schema"](), "run `make protocol`"


@pytest.mark.parametrize("family", DECODE)
def test_each_message_is_on_the_page_or_in_the_schema(family: str, generator: dict[str, Any]) -> None:
    page = generator["PAGE"].read_text()
    schema = json.loads(generator["SCHEMA"].read_text())[family]
    arrays = {each["message"]: each["array"] for each in VECTORS[family] if f"### {each['message']}:" not in page}

    assert {name: each["tag"] for name, each in schema.items()} == {name: array[0] for name, array in arrays.items()}


def test_each_field_has_its_index_on_the_page_or_in_the_schema(generator: dict[str, Any]) -> None:
    page = generator["PAGE"].read_text()
    schema = {
        name: each for family in json.loads(generator["SCHEMA"].read_text()).values() for name, each in family.items()
    }
    messages = [*typing.get_args(ClientRequest), *typing.get_args(ClientAnswer)]
    header = {"request": 1, "cluster": 2, "deadline_ms": 3, "bucket": 4, "key": 5}  # The page states these once.

    for kind in [*messages, *generator["parts"](messages)]:
        if kind.__name__ in schema:
            indexes = {each["name"]: each["index"] for each in schema[kind.__name__]["fields"]}
        else:
            section = re.split(rf"\n### {kind.__name__}\b", page)[1].partition("\n#")[0]
            indexes = header | {name: int(index) for index, name in re.findall(r"\n\| (\d+) \| `(\w+)`", section)}
            indexes |= {name: int(index) for name, index in re.findall(r"`(\w+)` \((\d+)\)", section)}
        expected = {name: index for index, name in enumerate(kind.__struct_fields__, int(kind in messages))}

        assert expected.items() <= indexes.items(), kind.__name__


def test_the_vectors_are_up_to_date(generator: dict[str, Any]) -> None:
    assert (ROOT / "docs" / "vectors.json").read_text() == generator["vectors"](), "run `make protocol`"


@pytest.mark.parametrize(("family", "vector"), MESSAGES)
def test_a_vector_is_the_same_for_the_code_and_for_plain_messagepack(family: str, vector: dict[str, Any]) -> None:
    encoded = bytes.fromhex(vector["hex"])

    (message,) = DECODE[family](b"\x91" + encoded)  # type: ignore[operator]

    assert type(message).__name__ == vector["message"]
    assert codec.encode(message) == encoded
    assert msgpack.unpackb(encoded) == of_json(vector["array"])


@pytest.mark.parametrize("family", DECODE)
def test_every_message_has_a_vector(family: str) -> None:
    assert {each["message"] for each in VECTORS[family]} == {kind.__name__ for kind in typing.get_args(KINDS[family])}


def test_frames_are_arrays_of_messages() -> None:
    requests, answers = (bytes.fromhex(frame["hex"]) for frame in VECTORS["frames"])

    assert len(codec.decode_requests(requests)) == len(codec.decode_answers(answers)) == 2


@pytest.mark.parametrize("vector", VECTORS["partitions"], ids=str)
def test_partitions_are_computed_as_documented(vector: dict[str, Any]) -> None:
    bucket, key, partitions = vector["bucket"].encode(), bytes.fromhex(vector["key"]["hex"]), vector["of"]
    bits = partitions.bit_length() - 1

    hashed = xxhash.xxh3_64_intdigest(len(bucket).to_bytes(1, "big") + bucket + key, seed=0)

    assert (hashed >> (64 - bits) if bits else 0) == vector["partition"]


@pytest.mark.parametrize(
    ("place", "wrong"),
    [(1, bytes(15)), (1, bytes(17)), (2, b""), (3, 5000.0), (4, b"default"), (5, "key"), (6, True), (6, None), (0, "")],
)
def test_types_are_as_strict_as_documented(place: int, wrong: object) -> None:
    request = [*GET[:place], wrong, *GET[place + 1 :]]

    with pytest.raises(Malformed):
        codec.decode_requests(msgpack.packb([request]))


def test_optional_fields_may_be_omitted_and_unknown_fields_are_ignored() -> None:
    read = codec.decode_requests(msgpack.packb([GET[:6], GET, [*GET, 0, False, False, {"of": "later"}]]))

    assert read[0] == read[1] == read[2]
    with pytest.raises(Malformed):
        codec.decode_requests(msgpack.packb([GET[:5]]))
    with pytest.raises(Malformed):
        codec.decode_requests(msgpack.packb([GET] * (codec.REQUESTS_MAX + 1)))


def test_the_number_of_requests_in_a_frame_is_documented() -> None:
    assert f"{codec.REQUESTS_MAX:,} requests" in (ROOT / "docs" / "reference" / "protocol.md").read_text()


def test_fields_with_a_default_come_last(generator: dict[str, Any]) -> None:
    messages = [*typing.get_args(ClientRequest), *typing.get_args(ClientAnswer)]
    for kind in [*messages, *generator["parts"](messages)]:
        required = [field.required for field in msgspec.structs.fields(kind)]

        assert required == sorted(required, reverse=True)


@pytest.mark.parametrize(("union", "common"), [(ClientRequest, ("request", "cluster")), (ClientAnswer, ("request",))])
def test_messages_start_with_the_fields_that_the_tables_omit(union: Any, common: tuple[str, ...]) -> None:
    assert {kind.__struct_fields__[: len(common)] for kind in typing.get_args(union)} == {common}


def test_the_minimal_client_does_not_import_zdynamo() -> None:
    tree = ast.parse((ROOT / "docs" / "examples" / "minimal_client.py").read_text())
    imported = {alias.name for node in ast.walk(tree) if isinstance(node, ast.Import) for alias in node.names}

    assert imported == {"msgpack", "os", "sys", "time", "xxhash", "zmq"}
    assert not [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
