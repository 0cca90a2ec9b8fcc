"""Keeps the large sets and maps that this node has last updated, so that the next update need not decode them.

Every update still reads the store. A record is reused only if that read returns the same bytes.
"""

from collections import OrderedDict

from zdynamo.core.records.record import Record, decode_stored

KEPT_BYTES = range(4 * 2**10, 256 * 2**10)  # A smaller record is decoded quickly, and a larger one needs much memory.
RECORDS_MAX = 16  # Beyond this, the least recently updated record is dropped. Each needs up to about 2 MiB.


class DecodedRecords:
    """Recent records and their encodings, by storage key."""

    def __init__(self) -> None:
        self._kept: OrderedDict[bytes, tuple[bytes, Record]] = OrderedDict()

    def decode(self, key: bytes, encoded: bytes) -> Record:
        """Return a key's stored record. Raises: Malformed."""
        kept = self._kept.get(key)
        return kept[1] if kept and kept[0] == encoded else decode_stored(encoded)

    def add(self, key: bytes, encoded: bytes, record: Record) -> None:
        if len(encoded) in KEPT_BYTES:
            self._kept[key] = encoded, record
            self._kept.move_to_end(key)
            if len(self._kept) > RECORDS_MAX:
                self._kept.popitem(last=False)
