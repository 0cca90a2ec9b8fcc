"""The name of `zdynamo.testkit.plugin` in 0.1, for `pytest -p` and `pytest_plugins`."""

from typing import Any

from zdynamo.testkit import plugin
from zdynamo.testkit.plugin import (  # noqa: F401 - a re-export
    zdynamo_cluster,
    zdynamo_cluster_factory,
    zdynamo_seed,
    zdynamo_simulation,
    zdynamo_simulation_factory,
)


def pytest_addhooks(pluginmanager: Any) -> None:
    """Register the plugin under its entry point's name if possible, so that pytest does not load it a second time."""
    if not pluginmanager.is_registered(plugin):
        pluginmanager.register(plugin, None if pluginmanager.is_blocked("zdynamo") else "zdynamo")
