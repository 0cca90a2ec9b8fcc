"""The operations that collect the slow log or the settings of every node."""

from collections import defaultdict
from operator import attrgetter
from typing import Any, Generic, TypeVar

from msgspec import Struct

from zdynamo.client.api import operations
from zdynamo.client.api.steps import Steps, StepsTo
from zdynamo.client.api.validation import UNSENT, Duration, check_int
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import answer_of, raw_outcome
from zdynamo.errors import InvalidArgument, RequestError, Unreachable
from zdynamo.protocol.client import (
    SLOW_ENTRIES_MAX,
    ClientRequest,
    DescribeSettings,
    ReadSlowLog,
    SettingsDescribed,
    SettingValue,
    SlowEntry,
    SlowLogRead,
)
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.identity import describe_other_node

DEFAULT_LIMIT = 10
# The settings that are expected to differ between nodes.
PER_NODE = frozenset((
    "node.name", "node.host", "node.port", "node.peer_port", "node.gossip_port", "node.http_port", "node.redis_port",
    "node.bind", "node.connect_from", "node.data", "node.zone",
    "cluster.seeds", "cluster.bootstrap", "cluster.replace",
    "security.http_certificate", "security.http_certificate_key",
))  # fmt: skip

E = TypeVar("E", bound=Struct)


class Report(Struct, Generic[E], frozen=True):
    """The entries of all nodes that have responded.

    Attributes:
        entries: The merged entries.
        silent: The members that are not included, each with the reason.
    """

    entries: list[E]
    silent: dict[MemberView, str]


class Setting(Struct, frozen=True):
    """One value of a setting.

    Attributes:
        name: The setting, such as `quorum.r`.
        value: Its value, or "(hidden)" if that could contain a secret.
        nodes: The names of the nodes that have this value.
        differs: True if another node has a different value or none, unless the setting is specific to each node.
    """

    name: str
    value: SettingValue
    nodes: list[str]
    differs: bool


def slowlog(
    self: BaseClient, *, limit: int = DEFAULT_LIMIT, deadline_ms: Duration | None = None
) -> StepsTo[Report[SlowEntry]]:
    """Fetch the slow requests and stalls of every node.

    Args:
        limit: The number of requests, and of stalls with each cause, to fetch from each node. At most 128. Half
            of the requests are the slowest of the last hour, and the others are the latest.
        deadline_ms: The time limit for each response of a node. Defaults to the client's.

    Returns:
        The entries in the order in which they began. They have a bucket and key only if the token may read those.

    Raises:
        RequestError: No node has returned its slow log. `Client` lists the subclasses.

    Example:
        causes = [entry.waited_for for entry in client.slowlog().entries]
    """
    limit = check_int("limit", limit)
    if not 1 <= limit <= SLOW_ENTRIES_MAX:
        raise InvalidArgument(f"limit is {limit}: use 1 to {SLOW_ENTRIES_MAX}")
    logs, silent = yield from _ask_members(self, ReadSlowLog(UNSENT, "", limit), SlowLogRead, deadline_ms)
    return Report(sorted((entry for _, log in logs for entry in log.entries), key=attrgetter("at_ms")), silent)


def node_settings(self: BaseClient, *, deadline_ms: Duration | None = None) -> StepsTo[Report[Setting]]:
    """Fetch and compare the configuration of every node. The token needs read access to all buckets.

    Args:
        deadline_ms: The time limit for each response of a node. Defaults to the client's.

    Returns:
        An entry for each value of each setting, sorted by name. The settings that differ come last.

    Raises:
        RequestError: No node has returned its settings. `Client` lists the subclasses.

    Example:
        differences = [setting for setting in client.node_settings().entries if setting.differs]
    """
    responses, silent = yield from _ask_members(self, DescribeSettings(UNSENT, ""), SettingsDescribed, deadline_ms)
    holders: dict[tuple[str, SettingValue], list[str]] = defaultdict(list)
    for node, response in responses:
        for name, value in response.settings:
            holders[name, value].append(node)
    settings = [
        Setting(name, value, nodes, differs=len(nodes) < len(responses) and name not in PER_NODE)
        for (name, value), nodes in holders.items()
    ]
    return Report(sorted(settings, key=attrgetter("differs", "name")), silent)


def _ask_members(client: BaseClient, request: ClientRequest, expected: type[Any], deadline: Duration | None) -> Steps:
    """Return the name and response of each member that responds, and the reasons why the others do not.

    Raises:
        RequestError: No member responds. The error is that of the node that has listed the members.
    """
    deadline_ms = client._within_ms(deadline)
    topology = yield operations.topology(client, deadline_ms=deadline_ms)
    responses, errors = [], dict[MemberView, RequestError]()
    for member in sorted(topology.members, key=attrgetter("record.name")):
        address = member.record.addresses.client
        try:
            if member.state == "down":
                raise Unreachable("down")
            outcome = yield Call(request, only_at=address, read=raw_outcome, deadline_ms=deadline_ms)
            response = answer_of(outcome, expected)
            if response.node != member.record.id:
                raise Unreachable(describe_other_node(address))
            responses.append((member.record.name, response))
        except RequestError as error:
            errors[member] = error
    if not responses:
        raise next(error for member, error in errors.items() if member.record.id == topology.answered_by)
    return responses, {member: str(error) for member, error in errors.items()}
