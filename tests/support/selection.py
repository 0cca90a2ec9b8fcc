"""Divide the parameters of a test between `.ci/run` and `.ci/run release`."""

import pytest
from harness.releases import COMMITS, PREVIOUS

from zdynamo.protocol.levels import NEWEST_LEVEL, RELEASES


def split(values, *, every_change):
    """Return the values as parameters. Those that are not in `every_change` have the mark `release`."""
    return [pytest.param(value, marks=() if value in every_change else pytest.mark.release) for value in values]


def level_of(version):
    """Return the highest feature level that a release supports."""
    releases = list(COMMITS)
    so_far = releases[: releases.index(version) + 1]
    return max((level for level, first in RELEASES.items() if first in so_far), default=0)


SAME_LEVEL = split([version for version in COMMITS if level_of(version) == NEWEST_LEVEL], every_change=[PREVIOUS])
