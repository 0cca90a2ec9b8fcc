"""An etcd cluster with a member in each site and its leader in the home site, used through its JSON gateway."""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import Any

from harness.cluster import wait_until
from harness.hosts import Hosts

from benchmarks.failures.clusters import etcd_timing_flags
from benchmarks.systems.etcd import is_healthy, is_leader, member_commands
from benchmarks.systems.system import TIMEOUT_SECONDS, VALUE, SystemFailed, running
from benchmarks.wide_area.deployment import HOME, ROUND_TRIPS_MS, SITES

PORT = 2379
LEASE_SECONDS = 600
ELECTION_MS = 10 * max(ROUND_TRIPS_MS.values())  # The minimum that etcd's tuning guide advises.


class Member:
    """A persistent connection to the member in one site. Failed calls raise SystemFailed."""

    def __init__(self, hosts: Hosts, site: str) -> None:
        self._connection = HTTPConnection(_ip(hosts, site), PORT, timeout=TIMEOUT_SECONDS)

    def close(self) -> None:
        self._connection.close()

    def call(self, path: str, **request: object) -> Any:
        try:
            self._connection.request("POST", f"/v3/{path}", json.dumps(request).encode())
            response = self._connection.getresponse()
            body = response.read()
        except OSError as error:
            raise SystemFailed(f"etcd did not respond to {path}: {error}") from None
        if response.status != 200:
            raise SystemFailed(f"etcd refused {path}: {body.decode()}")
        return json.loads(body)

    def put(self, key: str) -> None:
        self.call("kv/put", key=_base64(key.encode()), value=_base64(VALUE))

    def get(self, key: str, *, serializable: bool = False) -> None:
        self.call("kv/range", key=_base64(key.encode()), serializable=serializable)

    def grant_lease(self) -> str:
        return str(self.call("lease/grant", TTL=LEASE_SECONDS)["ID"])

    def lock(self, name: str, lease: str) -> None:
        self.call("lock/lock", name=_base64(name.encode()), lease=lease)


@contextmanager
def running_etcd(hosts: Hosts, program: str) -> Iterator[None]:
    """Start etcd, and move its leader home. Raises: ClusterFailed, SystemFailed."""
    addresses = {site: (_ip(hosts, site), PORT) for site in SITES}
    members = member_commands(program, list(addresses.values()))
    flags = etcd_timing_flags(ELECTION_MS)
    commands = [[*hosts.command(f"{site}1"), *member, *flags] for site, member in zip(SITES, members, strict=True)]
    with running(commands, lambda: all(is_healthy(*address) for address in addresses.values())):
        leader = max(SITES, key=lambda site: is_leader(*addresses[site]))
        with closing(Member(hosts, HOME)) as home, closing(Member(hosts, leader)) as current:
            target = home.call("maintenance/status")["header"]["member_id"]
            current.call("maintenance/transfer-leadership", targetID=target)
        wait_until(lambda: is_leader(*addresses[HOME]))
        yield


def _ip(hosts: Hosts, site: str) -> str:
    return hosts.ip(f"{site}1")


def _base64(data: bytes) -> str:
    return b64encode(data).decode()
