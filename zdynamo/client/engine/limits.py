"""The cluster's size limits and feature level, which the client checks before sending a request."""

from zdynamo.protocol.client import (
    ClientLimits,
    ClientRequest,
    ListKeys,
    Modify,
    Mutate,
    Put,
    Topology,
)
from zdynamo.protocol.levels import NEWEST_LEVEL, OLDEST_LEVEL
from zdynamo.protocol.pieces import DIRECT_BYTES_MAX
from zdynamo.protocol.request_types import KEYED_REQUESTS, REQUEST_TYPES

DEFAULTS = ClientLimits(key_bytes_max=4096, value_bytes_max=8 * 2**20)  # Used if the cluster reports no limits.

ValueRequest = Put | Mutate | Modify  # The requests whose `value` counts against the byte limits.


class Limits:
    """The cluster's size limits and feature level. Until a topology reports them, large requests must wait."""

    def __init__(self, in_flight_bytes_max: int) -> None:
        """Set provisional limits. A value above `in_flight_bytes_max` is refused whatever the cluster accepts."""
        self.known = False
        self.level = OLDEST_LEVEL
        self._in_flight_bytes_max = in_flight_bytes_max
        self._key_bytes_max = DEFAULTS.key_bytes_max
        self._value_bytes_max = DIRECT_BYTES_MAX

    def learn(self, topology: Topology | None) -> None:
        """Apply the cluster's limits. Without a topology, use the defaults and assume that all features are enabled."""
        limits = (topology.limits if topology else None) or DEFAULTS
        self.level = topology.level.active if topology else NEWEST_LEVEL
        self._key_bytes_max, self._value_bytes_max = limits.key_bytes_max, limits.value_bytes_max
        self.known = True

    def refuses(self, request: ClientRequest) -> bool:
        """Return True if the request's `violation` is final, or False if it must wait for the cluster's limits."""
        return self.known or (isinstance(request, ValueRequest) and len(request.value) > self._in_flight_bytes_max)

    def violation(self, request: ClientRequest) -> str:
        """Return an error message if the request exceeds a limit, or an empty string."""
        if (row := REQUEST_TYPES[type(request)]).level > self.level:
            return row.level_error(self.level)
        if type(request) is ListKeys and len(request.prefix) > self._key_bytes_max:
            return f"the prefix has {len(request.prefix)} bytes: use at most {self._key_bytes_max}"
        key = request.key if type(request) in KEYED_REQUESTS else b""  # type: ignore[union-attr]
        if len(key) > self._key_bytes_max:
            return f"the key has {len(key)} bytes: use 1 to {self._key_bytes_max}"
        if isinstance(request, ValueRequest) and len(request.value) > min(
            self._value_bytes_max, self._in_flight_bytes_max
        ):
            bytes_max = (
                min(self._value_bytes_max, self._in_flight_bytes_max) if self.known else self._in_flight_bytes_max
            )
            return f"the value has {len(request.value)} bytes: use at most {bytes_max}"
        return ""
