"""The example configurations and the option reference match the code."""

import re
import runpy
import tomllib
from pathlib import Path
from typing import Any

import pytest

from zdynamo.config.loading import load
from zdynamo.config.options import BucketSettings, Config

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def generator() -> dict[str, Any]:
    return runpy.run_path(str(ROOT / "tools" / "generate" / "options.py"))


def test_the_commented_file_is_up_to_date(generator: dict[str, Any]) -> None:
    assert (ROOT / "configs" / "zdynamo.toml").read_text() == generator["toml"](), "run `make options`"


def test_the_reference_is_up_to_date(generator: dict[str, Any]) -> None:
    assert (ROOT / "docs" / "reference" / "configuration.md").read_text() == generator["markdown"](), (
        "run `make options`"
    )


def test_a_copy_of_the_commented_file_sets_nothing_and_so_follows_later_defaults() -> None:
    sections = tomllib.loads((ROOT / "configs" / "zdynamo.toml").read_text())

    assert sections["storage"] == {}
    assert not any(sections.values())
    assert load(ROOT / "configs" / "zdynamo.toml", {}, {}) == Config()


def test_the_commented_values_are_the_defaults(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text(re.sub(r"^#(?=\S)", "", (ROOT / "configs" / "zdynamo.toml").read_text(), flags=re.MULTILINE))

    assert tomllib.loads(path.read_text())["storage"]["durability"] == "always"
    assert load(path, {}, {}) == Config(buckets={"notes": BucketSettings(sloppy=Config().quorum.sloppy)})


def test_the_example_buckets_in_the_reference_are_valid(tmp_path: Path) -> None:
    example = re.search("```toml\n(.*?)```", (ROOT / "docs" / "guide" / "buckets.md").read_text(), re.DOTALL)
    path = tmp_path / "node.toml"
    path.write_text(example[1] if example else "")

    assert sorted(load(path, {}, {}).buckets) == ["carts", "locks"]


def test_the_three_files_make_one_cluster_of_three() -> None:
    nodes = [load(ROOT / "configs" / "three" / f"{name}.toml", {}, {}) for name in "abc"]

    addresses = [f"{config.node.host}:{config.node.port}" for config in nodes]
    assert len(set(addresses)) == 3
    assert [config.cluster.min_members for config in nodes] == [3, 3, 3]
    assert [config.cluster.seeds for config in nodes] == [addresses] * 3
