"""The settings that a parent passes to a gateway process."""

import pytest

from zdynamo.config.options import RedisSettings
from zdynamo.gateways.shared.settings import GatewaySettings, command, parse


def test_the_process_reads_the_settings_from_its_only_argument():
    settings = GatewaySettings(3, ("a:1",), "b:2", names=("db",), redis=RedisSettings(scripts=False), redis_setup=4)

    *_, module, argument = command("zdynamo.gateways.redis", settings)

    assert (module, parse(argument)) == ("zdynamo.gateways.redis", settings)


@pytest.mark.parametrize(
    ("files", "inherited"), [({}, {3}), ({"redis_metrics": (4, 5)}, {3, 4, 5}), ({"redis_setup": 0}, {3, 0})]
)
def test_the_process_inherits_every_descriptor_that_its_settings_name(files, inherited):
    assert set(GatewaySettings(3, (), "", **files).descriptors) == inherited
