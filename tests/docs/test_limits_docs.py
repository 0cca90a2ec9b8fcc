"""The limits page matches the defaults in the code."""

import re
from pathlib import Path

from zdynamo.config.loading import load
from zdynamo.config.options import Config, kinds

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "limits.md").read_text()


def test_every_configurable_limit_is_listed_with_its_default():
    listed = dict(re.findall(r"\| `(\w+\.\w+)` \| ([^|]+) \|", PAGE))

    assert listed.keys() >= {f"limits.{name}" for name in kinds("limits") if name.endswith("_max")}
    assert load(None, {}, listed) == Config()
