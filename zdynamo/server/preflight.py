"""The checks of a node's start that can also run beside the node, without its ports or its data directory's lock."""

from pathlib import Path
from random import Random

from zdynamo.compat.membership_file import decode_membership
from zdynamo.config.options import Config
from zdynamo.core.membership.events import StopNode
from zdynamo.core.membership.membership import Membership
from zdynamo.errors import ConfigError
from zdynamo.server.clock import now
from zdynamo.server.data_directory import MEMBERSHIP, read_file
from zdynamo.server.net.sockets import local_ip_address
from zdynamo.server.settings import addresses_of, listening_host, profile_of, timing_of
from zdynamo.server.supervisor import listen


def check_hosts(config: Config) -> None:
    """Raise ConfigError if a host cannot be resolved, or if this machine cannot listen on it."""
    if "://" not in config.node.host:
        listen(*listening_host(config), "node.port", port=0).close()
    if config.node.connect_from:
        local_ip_address("node.connect_from", config.node.connect_from)


def check_membership(config: Config) -> None:
    """Raise ConfigError if the node would refuse to resume its saved membership, as after a change of `cluster.n`."""
    stored = read_file(Path(config.node.data), MEMBERSHIP, decode_membership)
    if stored and config.storage.engine != "memory":
        _, saved = stored
        profile = profile_of(config, config.node.name, addresses_of(config))
        membership = Membership(saved=saved, profile=profile, timing=timing_of(config), random=Random(), now=now())
        for effect in membership.start(now()):
            if isinstance(effect, StopNode):
                raise ConfigError(effect.reason)
