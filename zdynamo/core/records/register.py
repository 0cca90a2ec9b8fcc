"""The *register*: the record of a key in a linearizable bucket.

A register is stored as an ordinary `Record` with one sibling, whose dot and only clock entry are `(0, 0, stamp)`.
Merging therefore keeps the highest stamp, and Merkle trees, transfers and backups carry registers unchanged. All other
fields are inside the sibling's value, so that no background job acts on a register's expiry time.

A *stamp* is `term << 20 | sequence`. Versions are drawn from the same sequence, so they increase even after a key is
deleted and reaped.

The version is also the fencing token, so a touch keeps it, and it is 0 for every absent state. The *revision* covers
both cases: a touch draws a new one, and a tombstone keeps that of the deleted value. A key whose version and revision
are unchanged has therefore not been written, unless it was absent and a tombstone has been reaped in between.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import astuple

from zdynamo.core.records.record import Record, Sibling, VersionVector, decode_stored, encode_record
from zdynamo.errors import Malformed
from zdynamo.protocol.linearizable import TERM_MAX, UnixMs

SEQUENCE_BITS = 20
RECEIPT_BYTES = 41
TIME_BYTES = 8  # A receipt starts with its request's `issued_ms`, big-endian, so that receipts sort by time.

Receipt = Annotated[bytes, Meta(min_length=RECEIPT_BYTES, max_length=RECEIPT_BYTES)]


class Register(Struct, array_like=True):
    """The state of a key. The default instance stands for a key without a record."""

    stamp: int = 0
    version: Annotated[int, Meta(ge=0)] = 0  # Zero if the key has no value.
    written_ms: int = 0
    expires_ms: Annotated[int, Meta(ge=0)] = 0  # Wall time. If zero, the value never expires.
    horizon_ms: UnixMs = 0  # A request issued by this time may have been applied even if it has no receipt.
    kept_until_ms: UnixMs = 0  # A tombstone is kept until then, because retries need its receipts.
    receipts: list[Receipt] = []  # The results of recent write requests, sorted.
    content_type: str = ""
    value: bytes = b""
    revision: Annotated[int, Meta(ge=0)] = 0  # Zero below `REVISIONS_LEVEL`.

    @property
    def term(self) -> int:
        return self.stamp >> SEQUENCE_BITS

    @property
    def last_issued_ms(self) -> int:
        """The latest `issued_ms` of any request that the register may have applied."""
        return max(self.horizon_ms, issued_ms_of(self.receipts[-1]) if self.receipts else 0)

    @property
    def reap_at_ms(self) -> int | None:
        """The wall time at which the value expires or the tombstone may be reaped, or None for a permanent value."""
        return (self.expires_ms or None) if self.version else self.kept_until_ms

    def has_expired(self, wall_ms: int) -> bool:
        return 0 < self.expires_ms <= wall_ms

    def clear(self) -> None:
        """Remove the value and keep the receipts and the revision."""
        self.version = self.written_ms = self.expires_ms = 0
        self.content_type, self.value = "", b""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Register)


def issued_ms_of(receipt: bytes) -> int:
    return int.from_bytes(receipt[:TIME_BYTES], "big")


def stamp_of(record: Record) -> int:
    """Return a register's stamp, or 0 for an empty or ordinary record.

    The sibling's dot identifies a register. The clock cannot, because a client's context may add any entry to it.
    """
    if not record.siblings:
        return 0
    actor, birth, stamp = record.siblings[0].dot
    return 0 if actor or birth else stamp


def register_in(record: Record) -> Register:
    """Return the register in a record, or an empty register for an empty or ordinary record. Raises: Malformed."""
    stamp = stamp_of(record)
    if not stamp:
        return Register()
    try:
        register = _decoder.decode(record.siblings[0].value)
    except (msgspec.DecodeError, UnicodeDecodeError, IndexError) as error:
        raise Malformed(f"the register is damaged: {error}") from None
    if register.stamp != stamp or not 0 < register.term <= TERM_MAX or record.clock.entries != ((0, 0, stamp),):
        raise Malformed("the register has an invalid stamp")
    return register


def decode_register(encoded: bytes) -> Register:
    """Decode an encoded record as a register. `b""` is a key without a record. Raises: Malformed."""
    return register_in(decode_stored(encoded)) if encoded else Register()


def encode_register(register: Register) -> bytes:
    """Encode a register as a record."""
    dot = (0, 0, register.stamp)
    fields = register if register.revision else astuple(register)[:-1]  # As release 0.3 stores it.
    sibling = Sibling(dot, 0, 0, not register.version, "", _encoder.encode(fields), b"")
    return encode_record(Record(VersionVector((dot,)), (sibling,)))
