"""The keys of a run with transactions, the operations on them, and what those mean to the history checker."""

from typing import Any

from zdynamo.client.api.transactions.calls import Key, State
from zdynamo.client.values import decode_value, encode_value
from zdynamo.protocol.client import Found
from zdynamo.protocol.transactions import KeyOperation
from zdynamo.simulation.checks.serializability import Access, Value

BANK, LEDGER = "bank", "ledger"  # The first is grouped, so that it has ranges.
SCRATCH = "scratch"  # Transactions also write to this bucket, which an operator drops. The history omits it.
SESSIONS = 6

ACCOUNTS = ("alice", "bob", "carol")  # Each begins absent, which means a balance of zero.
SLOTS = ("slot/0", "slot/1", "slot-2")  # Created, deleted and reaped. Every value is unique.
PAGES = tuple(f"page/{number}" for number in range(8))  # Written together, which is enough keys for chunks.
LOG = "journal"  # Single calls and transactions compete for it.
JOURNALS = (LOG, *(f"journal-{number}" for number in range(SESSIONS)))
KEYS = (*ACCOUNTS, *SLOTS, *PAGES, *JOURNALS)


def place_of(key: str) -> Key:
    return LEDGER if key in JOURNALS else BANK, key.encode()


def operation(key: str, action: Any, value: Value = None, **fields: Any) -> KeyOperation:
    """Return an operation on one of the `KEYS`. `fields` are those of `KeyOperation`."""
    if value is not None:
        fields["content_type"], fields["value"] = encode_value(value)
    return KeyOperation(*place_of(key), action, **fields)


def value_of(state: State | None) -> Any:
    return decode_value(state.siblings[0].content_type, state.siblings[0].value) if isinstance(state, Found) else None


def change_of(write: KeyOperation) -> Access:
    key = write.key.decode()
    if write.operation == "increment":
        return Access(key, "increment", write.by)
    if write.operation == "delete":
        return Access(key, "put", None)
    action = "put with a TTL" if write.ttl_ms > 0 else write.operation
    return Access(key, action, decode_value(write.content_type, write.value))
