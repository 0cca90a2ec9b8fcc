"""Tokens: who a client is and what it may do, signed with the cluster key. No node has to be told of one.

A token begins with the public half of the clients' port, which lets its holder knock; the rest goes with each request.
"""

import os
from base64 import b64decode, urlsafe_b64encode
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from zdynamo.errors import ConfigError
from zdynamo.security.keys import KEY_BYTES, PLAIN, SIGNATURE_BYTES, TOKEN_PREFIX, ClusterKey, Keyring

ALL = "*"  # every bucket
VARIABLE = "ZDYNAMO_TOKEN"  # in the environment of clients: what they use if they are told of no token


class Grant(Struct, array_like=True, frozen=True):
    """What a token says."""

    name: str  # of whoever has it: for logs, and to revoke it; "": a node
    reads: tuple[str, ...] = ()  # buckets
    writes: tuple[str, ...] = ()  # which may be read, too
    until_s: int = 0  # seconds since 1970; 0: it never expires

    def may_write(self, bucket: str) -> bool:
        return bucket in self.writes or ALL in self.writes

    def may_read(self, bucket: str) -> bool:
        return bucket in self.reads or ALL in self.reads or self.may_write(bucket)


@dataclass(frozen=True, slots=True, repr=False)
class Credential:
    """How a client gets in at nodes with one key. Both empty: without encryption."""

    port_key: bytes = b""  # the public half of the port's pair, to knock with
    token: bytes = b""  # to show with each request


OPEN = Credential()

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Grant).decode


def token_for(key: ClusterKey, grant: Grant) -> str:
    """The text to give to a client."""
    body = _encode(grant)
    whole = key.clients.public + body + key.signature_of(body)
    return TOKEN_PREFIX + urlsafe_b64encode(whole).decode().rstrip("=")


def grant_of(key: ClusterKey, token: bytes) -> Grant | None:
    """What a request may do that shows this; None: it was not made with this key."""
    body, signature = token[:-SIGNATURE_BYTES], token[-SIGNATURE_BYTES:]
    return _decode(body) if key.has_signed(body, signature) else None


def claimed_grant(token: bytes) -> Grant | None:
    """Return a token's grant without verifying its signature, or None if it has none. Never use this to authorize."""
    try:
        return _decode(token[:-SIGNATURE_BYTES])
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def visitor_token(keys: Keyring) -> str:
    """With it a process of the node itself reaches all nodes. It sees the cluster and no data, and is never revoked."""
    return " ".join(PLAIN if key is None else token_for(key, Grant("")) for key in keys)


def own_credentials() -> tuple[Credential, ...]:
    """What the environment of this process says. Raises: ConfigError."""
    try:
        return credentials_of(os.environ.get(VARIABLE, ""))
    except ValueError as error:
        raise ConfigError(f"{VARIABLE}: {error}") from None


def credentials_of(text: str) -> tuple[Credential, ...]:
    """Of tokens with spaces between, to be tried in their order; none: without encryption. Raises: ValueError."""
    words = text.replace("\ufeff", "").split()  # A token that was read from a file may begin with a byte order mark.
    return tuple(OPEN if word == PLAIN else _credential(word) for word in words) or (OPEN,)


def _credential(word: str) -> Credential:
    coded = word.removeprefix(TOKEN_PREFIX)
    try:
        whole = b64decode(coded + "=" * (-len(coded) % 4), b"-_", validate=True)
    except ValueError:
        whole = b""
    if coded == word:
        raise ValueError(f"this is not a token: it begins with {TOKEN_PREFIX}, and is made by zdynamo token")
    if len(whole) <= KEY_BYTES + SIGNATURE_BYTES or claimed_grant(whole[KEY_BYTES:]) is None:
        raise ValueError("the token is damaged or truncated: copy it again, or create a new one with zdynamo token")
    return Credential(whole[:KEY_BYTES], whole[KEY_BYTES:])
