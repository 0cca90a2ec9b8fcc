"""Token authorization. The node that receives a client request checks it; the core has no notion of permissions."""

from collections.abc import Collection, Iterable

from msgspec.structs import replace

from zdynamo.common.security.keys import Keyring
from zdynamo.common.security.tokens import ALL, GATEWAY_DENIAL, Grant, grant_of
from zdynamo.core.peers.clock_monitor import MEASURING
from zdynamo.protocol.client import ClientRequest, MeasureBuckets, ReadSlowLog, Refused, SampleTraffic, Transact
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.protocol.transactions import READS

ALLOWED_MAX = 4_096  # Cached authorizations. The cache is cleared when it is full.
NO_EXPIRY = 2**63


class Authorizer:
    """Authorizes client requests by their tokens."""

    def __init__(self, keys: Keyring, revoked: Collection[str]) -> None:
        """Accept tokens signed with any of `keys`, unless the token's name is in `revoked`."""
        self._keys = [key for key in keys if key]
        self._allows_anonymous = None in keys  # If True, a request without a token has all permissions.
        self._revoked = frozenset(revoked)
        self._allowed: dict[tuple[bytes, type, str], int] = {}  # Expiry time by token, request type and bucket.
        self._grants: dict[bytes, Grant] = {}  # By valid token.

    def authorize(
        self, requests: Iterable[ClientRequest], now_s: int, *, is_time_known: bool = True
    ) -> tuple[list[ClientRequest], list[Refused]]:
        """Return the authorized requests, and refusals for the others.

        `now_s` is in seconds since 1970. `is_time_known` is False until the node has compared its clock with its peers.
        Until then, a token with an expiry gets a retryable refusal.
        """
        allowed: list[ClientRequest] = []
        refused: list[Refused] = []
        known_s = now_s if is_time_known else None
        for request in requests:
            cache_key = request.token, type(request), getattr(request, "bucket", "")
            if self._allowed.get(cache_key, 0) > now_s:
                allowed.append(request)
            elif isinstance(checked := self._check(request, known_s), Refused):
                refused.append(checked)
            else:
                allowed.append(checked)
        return allowed, refused

    def token_name(self, token: bytes) -> str:
        """Return the name in a token, even a revoked or expired one, or "" if no key of this cluster has signed it."""
        grant = self._grant_of(token)
        return grant.name if grant else ""

    def _grant_of(self, token: bytes) -> Grant | None:
        if token in self._grants:
            return self._grants[token]
        grant = next(filter(None, (grant_of(key, token) for key in self._keys)), None)
        if grant is not None:
            if len(self._grants) >= ALLOWED_MAX:
                self._grants.clear()
            self._grants[token] = grant
        return grant

    def _check(self, request: ClientRequest, now_s: int | None) -> ClientRequest | Refused:
        """Return the request to execute, or its refusal."""
        token = request.token
        if self._allows_anonymous and not token:
            return replace(request, token_name="") if type(request) is Transact else request
        if token == GATEWAY_DENIAL:
            return Refused(request.request, "a gateway has denied a request: see its log", denied="token")
        grant = self._grant_of(token)
        if grant is None:
            reason = "the token is missing or invalid for this cluster: request one from its operator (zdynamo token)"
            return Refused(request.request, reason, denied="token")
        if grant.name in self._revoked:
            return Refused(request.request, f"the token {grant.name} has been revoked", denied="token")
        if now_s is None and grant.until_s:
            return Refused(request.request, MEASURING, retry=True)
        if now_s is not None and 0 < grant.until_s <= now_s:
            return Refused(request.request, f"the token {grant.name} has expired", denied="token")
        if reason := _denial_reason(grant, request):
            return Refused(request.request, f"the token {grant.name} {reason}", denied="rights")
        if isinstance(request, MeasureBuckets | SampleTraffic | ReadSlowLog) and not grant.may_read(ALL):
            return replace(request, only=_readable(grant, request.only))  # Never cached, so always narrowed.
        if isinstance(request, Transact):  # Never cached, because each operation has its own bucket.
            unreserved = {each.bucket for each in request.operations if not grant.may_write(each.bucket)}
            return replace(request, token_name=grant.name, unreserved=tuple(sorted(unreserved)))
        if len(self._allowed) >= ALLOWED_MAX:
            self._allowed.clear()
        bucket = getattr(request, "bucket", "")
        if len(bucket) <= BUCKET_BYTES_MAX:  # The core refuses a longer name, so it is not worth caching.
            self._allowed[token, type(request), bucket] = grant.until_s or NO_EXPIRY
        return request


def _readable(grant: Grant, buckets: tuple[str, ...] | None) -> tuple[str, ...]:
    """Return those of the buckets that the grant may read. None stands for all buckets."""
    return tuple(filter(grant.may_read, grant.reads + grant.writes if buckets is None else buckets))


def _denial_reason(grant: Grant, request: ClientRequest) -> str:
    """Return the reason why the grant forbids the request, or an empty string if it permits the request."""
    if isinstance(request, SampleTraffic) and not _readable(grant, request.only):
        return "may not read any of the buckets to sample"
    permission = REQUEST_TYPES[type(request)].permission
    if permission == "any":
        return ""
    if permission == "read all":
        return "" if grant.may_read(ALL) else "may not back up or view settings without read access to all buckets"
    if permission == "write all":
        return "" if grant.may_write(ALL) else "may not change the cluster without write access to all buckets"
    if isinstance(request, Transact):
        if request.idempotency_key and not grant.writes:
            return "may not use an idempotency key without write access to a bucket: omit the key"
        needs = dict.fromkeys(
            (each.bucket, "read" if each.operation in READS else "write") for each in request.operations
        )
        return next(filter(None, (_bucket_denial(grant, *need) for need in needs)), "")
    return _bucket_denial(grant, getattr(request, "bucket", ""), permission)


def _bucket_denial(grant: Grant, bucket: str, permission: str) -> str:
    bucket = bucket[:BUCKET_BYTES_MAX]
    is_allowed = grant.may_write(bucket) if permission == "write" else grant.may_read(bucket)
    return "" if is_allowed else f"may not {permission} {'to ' * (permission == 'write')}the bucket {bucket}"
