"""Builds the requests that read and write the state of one key."""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from zdynamo.client.api.validation import BY_BUCKET, UNSENT
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.connection import ANONYMOUS
from zdynamo.gateways.redis.commands import DELETED, State
from zdynamo.gateways.redis.database.failures import error_in, read_failure_of, unusable_bucket
from zdynamo.gateways.redis.values import entry_of, stored_form
from zdynamo.protocol.client import ANY_VERSION, KEEP_TTL, Absent, Found, Get, Mutate
from zdynamo.protocol.linearizable import version_in

NO_EXPIRY = 0  # As in Redis, a key expires only if a command says so. The bucket's default TTL does not apply.
# A string that is created conditionally, with a duration of at most this, is taken for a lock, and gets a lease. A
# longer duration gets none, because nodes keep an entry in memory for each lease.
LOCK_MS_MAX = 3_600_000


class Condition(NamedTuple):
    """Identifies the state that a read found. Any write changes it, including a native touch."""

    version: int  # Zero if the key is absent.
    revision: int


Conditions = Mapping[tuple[int, bytes], Condition]  # By database and key.


class Target(Struct, frozen=True):
    """A key, and the token with which to access it."""

    token: bytes  # Empty if the caller has none. The gateway's own token never takes its place.
    bucket: str
    key: bytes

    def read(self) -> Get:
        return Get(UNSENT, "", 0, self.bucket, self.key, token=self.token or ANONYMOUS)

    def write(self, state: State, version: int, revision: int = ANY_VERSION, old: State = None) -> Mutate:
        """Build the request that stores a state if the key has this version and revision, each maybe `ANY_VERSION`.

        Deleting an absent key would not abort a WATCH. Unless the key exists, `DELETED` is stored as an expired value.
        `old` is the state of that revision. If its expiry is unchanged, the node keeps it, together with any lease.
        """
        token = self.token or ANONYMOUS
        if state is None or (version > 0 and state == DELETED):
            return Mutate(UNSENT, "", 0, self.bucket, self.key, "delete", 0, version, token=token, revision=revision)
        content_type, value = stored_form(state)
        if state.ttl_ms or not state.expires_ms:
            ttl_ms, expires_ms = state.ttl_ms, 0
        elif old and old.expires_ms == state.expires_ms:
            ttl_ms, expires_ms = KEEP_TTL, 0
        else:
            ttl_ms, expires_ms = BY_BUCKET, state.expires_ms  # Nodes refuse a TTL together with an expiry time.
        return Mutate(
            UNSENT, "", 0, self.bucket, self.key, "put", 0, version, value, content_type, 0, ttl_ms, expires_ms,
            token=token, revision=revision,
            is_lock=version != ANY_VERSION and 0 < ttl_ms <= LOCK_MS_MAX and type(state.value) is bytes,
        )  # fmt: skip

    def increment(self, by: int) -> Mutate:
        token = self.token or ANONYMOUS
        return Mutate(UNSENT, "", 0, self.bucket, self.key, "increment", by=by, ttl_ms=NO_EXPIRY, token=token)

    def append(self, data: bytes) -> Mutate:
        token = self.token or ANONYMOUS
        return Mutate(UNSENT, "", 0, self.bucket, self.key, "append", value=data, ttl_ms=NO_EXPIRY, token=token)

    def version_in(self, outcome: Outcome) -> int:
        """Return the version that a read found. Raises: CommandError if it failed or was not linearizable."""
        if type(outcome) is not Found and type(outcome) is not Absent:
            raise read_failure_of(error_in(outcome))
        version = version_in(outcome.context)
        if version is None:
            raise unusable_bucket(self.bucket)
        return version

    def condition_in(self, outcome: Outcome) -> Condition:
        """Return the condition that the key is still as a read found it. Raises: CommandError, as `version_in` does."""
        version = self.version_in(outcome)
        assert isinstance(outcome, Found | Absent)
        return Condition(version, outcome.revision)


class KeySet(Target, frozen=True):
    """The keys of a transaction. `key` is empty."""

    keys: frozenset[bytes]


def state_in(outcome: Outcome) -> State:
    """Return the state that a successful read found."""
    if not isinstance(outcome, Found):
        return None
    (stored,) = outcome.siblings
    return entry_of(stored.content_type, stored.value, stored.expires_ms)
