"""The cluster's size limits and feature level, which the client checks before sending a request."""

from zdynamo.protocol.client import (
    REDIS_SORTED_SET,
    ChangeBucket,
    ClientLimits,
    ClientRequest,
    ListKeys,
    Modify,
    Mutate,
    Put,
    Topology,
)
from zdynamo.protocol.levels import GROUPS_LEVEL, NEWEST_LEVEL, OLDEST_LEVEL, SORTED_SETS_LEVEL, level_required
from zdynamo.protocol.pieces import DIRECT_BYTES_MAX
from zdynamo.protocol.request_types import KEYED_REQUESTS, REQUEST_TYPES

DEFAULTS = ClientLimits(key_bytes_max=4096, value_bytes_max=8 * 2**20)  # Used if the cluster reports no limits.


class Limits:
    """The cluster's size limits and feature level. Until a topology reports them, large requests must wait."""

    def __init__(self, in_flight_bytes_max: int) -> None:
        """Set provisional limits. A value above `in_flight_bytes_max` is refused whatever the cluster accepts."""
        self.known = False
        self.level = OLDEST_LEVEL
        self._in_flight_bytes_max = in_flight_bytes_max
        self._key_bytes_max = DEFAULTS.key_bytes_max
        self._value_bytes_max = min(DIRECT_BYTES_MAX, in_flight_bytes_max)

    def learn(self, topology: Topology | None) -> None:
        """Apply the cluster's limits. Without a topology, use the defaults and assume that all features are enabled."""
        limits = (topology.limits if topology else None) or DEFAULTS
        self.level = topology.level.active if topology else NEWEST_LEVEL
        self._key_bytes_max = limits.key_bytes_max
        self._value_bytes_max = min(limits.value_bytes_max, self._in_flight_bytes_max)
        self.known = True

    def refuses(self, value_bytes: int) -> bool:
        """Return True if a request's `violation` is final, or False if it must wait for the cluster's limits."""
        return self.known or value_bytes > self._in_flight_bytes_max

    def level_error(self, request: ClientRequest) -> str:
        """Return an error message if the request needs a higher feature level, or an empty string."""
        if (request_type := REQUEST_TYPES[type(request)]).level > self.level:
            return request_type.level_error(self.level)
        if self.level < SORTED_SETS_LEVEL and type(request) is Mutate and request.content_type == REDIS_SORTED_SET:
            return level_required("a sorted set", SORTED_SETS_LEVEL)
        if self.level < GROUPS_LEVEL and type(request) is ChangeBucket and request.grouped:
            return level_required("a grouped bucket", GROUPS_LEVEL)  # An older node would ignore the setting.
        if self.level < GROUPS_LEVEL and type(request) is ListKeys and request.with_values:
            return level_required("a range of a grouped bucket", GROUPS_LEVEL)
        return ""

    def violation(self, request: ClientRequest, value_bytes: int) -> str:
        """Return an error message if the request exceeds a limit, or an empty string."""
        kind = type(request)
        if self.level < NEWEST_LEVEL and (error := self.level_error(request)):
            return error
        if kind in KEYED_REQUESTS:
            if (key_bytes := len(request.key)) > self._key_bytes_max:  # type: ignore[union-attr]
                return f"the key has {key_bytes} bytes: use 1 to {self._key_bytes_max}"
        elif type(request) is ListKeys:
            bounds = {"the prefix": request.prefix, "start": request.start, "end": request.end, "after": request.after}
            for name, bound in bounds.items():
                if len(bound) > self._key_bytes_max:
                    return f"{name} has {len(bound)} bytes: use at most {self._key_bytes_max}"
        if value_bytes > self._value_bytes_max:
            bytes_max = self._value_bytes_max if self.known else self._in_flight_bytes_max
            return f"the value has {value_bytes} bytes: use at most {bytes_max}"
        return ""


def value_bytes_of(request: ClientRequest) -> int:
    """Return the size that counts against the byte limits."""
    return len(request.value) if type(request) is Put or type(request) is Mutate or type(request) is Modify else 0
