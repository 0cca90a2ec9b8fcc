"""Who may ask for what: judged at the first node, before a request reaches the protocol, which knows of no rights."""

from collections.abc import Collection, Iterable
from typing import Literal

from zdynamo.core.peers.clock_monitor import MEASURING
from zdynamo.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.client import (
    ChangeMember,
    Checkpoint,
    ClientRequest,
    Compact,
    Delete,
    DescribeCluster,
    DescribeNode,
    Explain,
    FinalizeUpgrade,
    Get,
    ListKeys,
    Put,
    ReadCheckpoint,
    Refused,
    Repair,
    Touch,
)
from zdynamo.security.keys import Keyring
from zdynamo.security.tokens import ALL, Grant, grant_of

ALLOWED_MAX = 4_096  # of what tokens may do is remembered; beyond, all are looked at anew
FOR_EVER = 2**63
NEEDS: dict[type[ClientRequest], Literal["any", "read", "write", "read all", "write all"]] = {
    DescribeCluster: "any",
    DescribeNode: "any",
    Get: "read",
    ListKeys: "read",
    Explain: "read",
    Put: "write",
    Delete: "write",
    Touch: "write",
    Checkpoint: "read all",
    ReadCheckpoint: "read all",
    Compact: "write all",
    Repair: "write all",
    ChangeMember: "write all",
    FinalizeUpgrade: "write all",
}


class Authorizer:
    """Judges the requests of clients by their tokens."""

    def __init__(self, keys: Keyring, revoked: Collection[str]) -> None:
        """`revoked`: names of tokens that count no more."""
        self._keys = [key for key in keys if key]
        self._open = None in keys  # whoever shows nothing may do anything
        self._revoked = frozenset(revoked)
        self._allowed: dict[tuple[bytes, type, str], int] = {}  # what was, by token, kind and bucket, and until when

    def judge(
        self, requests: Iterable[ClientRequest], now_s: int, *, is_time_known: bool = True
    ) -> tuple[list[ClientRequest], list[Refused]]:
        """Return the authorized requests, and refusals for the others.

        `now_s` is in seconds since 1970. Until the time is known, a token with an expiry gets a retryable refusal.
        """
        allowed: list[ClientRequest] = []
        refused: list[Refused] = []
        known_s = now_s if is_time_known else None
        for request in requests:
            asked = request.token, type(request), getattr(request, "bucket", "")
            if self._allowed.get(asked, 0) > now_s or (refusal := self._refusal(request, known_s)) is None:
                allowed.append(request)
            else:
                refused.append(refusal)
        return allowed, refused

    def _refusal(self, request: ClientRequest, now_s: int | None) -> Refused | None:
        token = request.token
        if self._open and not token:
            return None
        grant = next(filter(None, (grant_of(key, token) for key in self._keys)), None)
        if grant is None:
            reason = "this cluster wants a token, and this is none of its: ask its operator for one (zdynamo token)"
            return Refused(request.request, reason, denied="token")
        if grant.name in self._revoked:
            return Refused(request.request, f"the token {grant.name} has been revoked", denied="token")
        if now_s is None and grant.until_s:
            return Refused(request.request, MEASURING, retry=True)
        if now_s is not None and 0 < grant.until_s <= now_s:
            return Refused(request.request, f"the token {grant.name} has expired", denied="token")
        if against := _against(grant, request):
            return Refused(request.request, f"the token {grant.name} {against}", denied="rights")
        if len(self._allowed) >= ALLOWED_MAX:
            self._allowed.clear()
        bucket = getattr(request, "bucket", "")
        if len(bucket) <= BUCKET_BYTES_MAX:  # else the request is refused for that
            self._allowed[token, type(request), bucket] = grant.until_s or FOR_EVER
        return None


def _against(grant: Grant, request: ClientRequest) -> str:
    """Why it may not do this; "" if it may."""
    needs = NEEDS[type(request)]
    if needs == "any":
        return ""
    if needs == "read all":
        return "" if grant.may_read(ALL) else "may not make backups: that takes the right to read all buckets"
    if needs == "write all":
        return "" if grant.may_write(ALL) else "may not change the cluster: that takes the right to write all buckets"
    bucket: str = getattr(request, "bucket", "")[:BUCKET_BYTES_MAX]
    may = grant.may_write(bucket) if needs == "write" else grant.may_read(bucket)
    return "" if may else f"may not {needs} {'to ' * (needs == 'write')}the bucket {bucket}"
