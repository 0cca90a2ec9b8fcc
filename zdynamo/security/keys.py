"""The cluster key: 32 secret bytes in a file that every node has. All else follows from them.

That is a CURVE pair for the ports of peers, another for the port of clients, and what signs tokens. No handshake begins
without the public half of a port's pair, which is never sent: to know it is the right to knock. So it is secret, too.
"""

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import zmq
from zmq.utils import z85

from zdynamo.errors import ConfigError
from zdynamo.parsing.text import read_settings_file
from zdynamo.parsing.values import parse_path
from zdynamo.system.durable import sync_path

PREFIX = "zdynamo-key-"  # for people, and for tools that look for secrets where none should be
TOKEN_PREFIX = "zdynamo-token-"
KEY_BYTES = 32
SIGNATURE_BYTES = 16
PLAIN = "none"  # in a list of keys: links without encryption


@dataclass(frozen=True, slots=True, repr=False)
class CurvePair:
    """The halves of a key pair, 32 bytes each."""

    public: bytes
    secret: bytes


class ClusterKey:
    """One cluster key. Nothing of it is ever shown."""

    __slots__ = ("_signing", "clients", "peers")

    def __init__(self, secret: bytes) -> None:
        assert len(secret) == KEY_BYTES, f"a key has {KEY_BYTES} bytes, not {len(secret)}"
        self.peers = _pair(_derived(secret, b"zdynamo peers"))
        self.clients = _pair(_derived(secret, b"zdynamo clients"))
        self._signing = _derived(secret, b"zdynamo tokens")

    def signature_of(self, body: bytes) -> bytes:
        """`SIGNATURE_BYTES`, which only a holder of the key can make."""
        return _hashed(body, key=self._signing, digest_size=SIGNATURE_BYTES)

    def has_signed(self, body: bytes, signature: bytes) -> bool:
        """In constant time."""
        from hmac import compare_digest

        return compare_digest(signature, self.signature_of(body))


Keyring = tuple[ClusterKey | None, ...]  # what a node takes, the first is served with; None: without encryption


def write_key(path: Path) -> None:
    """Durably write a new key to a file that only its owner can read. Raises OSError, also if the file exists."""
    import secrets

    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(f"{PREFIX}{secrets.token_hex(KEY_BYTES)}\n")
    sync_path(path)
    sync_path(path.parent)


def read_keys(paths: Iterable[str], option: str) -> Keyring:
    """`PLAIN` stands for none. Raises: ConfigError that names the option."""
    keys = tuple(None if path == PLAIN else _read(Path(parse_path(path)), option) for path in paths)
    if any(keys) and not zmq.has("curve"):
        raise ConfigError(f"{option} needs ZeroMQ with CURVE, this is {zmq.zmq_version()}: pip install --upgrade pyzmq")
    return keys or (None,)


def readable_by_all(path: str) -> bool:
    """Whether any user of this machine can read the file. One for a group may be how a secret is mounted."""
    return path != PLAIN and bool(os.stat(path).st_mode & 0o004)


def _read(path: Path, option: str) -> ClusterKey:
    if path.name.startswith((PREFIX, TOKEN_PREFIX)) or path == Path():
        raise ConfigError(f"{option} takes the name of a file that holds the key, not the key itself")
    try:
        text = read_settings_file(path).strip()
    except ValueError as error:
        raise ConfigError(f"{option}: {path} cannot be read ({error}): name the file of the key") from None
    if text.startswith(TOKEN_PREFIX):
        raise ConfigError(f"{option}: {path} holds a token, which is for clients: nodes need the key")
    try:
        secret = bytes.fromhex(text.removeprefix(PREFIX))
    except ValueError:
        secret = b""
    if not text.startswith(PREFIX) or len(secret) != KEY_BYTES:
        remedy = "copy the cluster's key file, or create one for a new cluster with zdynamo keygen"
        raise ConfigError(f"{option}: {path} holds no key: {remedy}")
    return ClusterKey(secret)


def _derived(secret: bytes, purpose: bytes) -> bytes:
    return _hashed(b"", key=secret, person=purpose, digest_size=KEY_BYTES)


def _hashed(data: bytes, **parameters: Any) -> bytes:
    from hashlib import blake2b  # only where there is a key: all of OpenSSL comes with it

    return blake2b(data, **parameters).digest()


def _pair(secret: bytes) -> CurvePair:
    return CurvePair(z85.decode(zmq.curve_public(z85.encode(secret))), secret)
