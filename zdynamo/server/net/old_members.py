"""Check that no member runs at a lower feature level, before a node migrates its data directory."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from zdynamo.admin.rpc import send_request
from zdynamo.core.membership.events import SavedMembership
from zdynamo.errors import ConfigError, Malformed, Unreachable
from zdynamo.protocol.client import DescribeCluster, Topology
from zdynamo.protocol.cluster import MemberRecord
from zdynamo.protocol.levels import FeatureLevel, old_cluster
from zdynamo.security.tokens import Credential

TIMEOUT_MS = 2_000  # A member that has not responded by then is assumed to be stopped.
THREADS_MAX = 32


def require_old_members_stopped(saved: SavedMembership, credentials: tuple[Credential, ...]) -> None:
    """Raise ConfigError if another member runs at a level that this release does not support.

    Otherwise this node would raise the level of those members that can follow, and cut off the others.
    """
    others = [record for record in saved.records if record.id != saved.node and record.status != "removed"]
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        problems = threads.map(partial(_problem_of, saved.cluster, credentials), others)
    for member, problem in zip(others, problems, strict=True):
        if problem:
            raise ConfigError(f"member {member.name!r} is running at {member.addresses.client}, but {problem}")


def _problem_of(cluster: str, credentials: tuple[Credential, ...], member: MemberRecord) -> str:
    address = member.addresses.client
    try:
        response = send_request(address, partial(DescribeCluster, cluster=cluster), TIMEOUT_MS, credentials)
    except Unreachable:
        return ""
    except Malformed:  # The topology of release 0.1 has another shape.
        return old_cluster(FeatureLevel())
    return old_cluster(response.level) if isinstance(response, Topology) else ""
