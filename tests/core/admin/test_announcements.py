"""A node logs the deletes that clients send in bulk."""

from support.nodes import LoneNode, request_id

from zdynamo.core.admin.announcements import BULK_DELETES_MIN, DELETES_INTERVAL_MS
from zdynamo.core.events import FromClients, LogEvent, Tick
from zdynamo.protocol.client import Delete, WriteKeys

KEYS = tuple(b"%d" % number for number in range(BULK_DELETES_MIN))


def logged_after(node: LoneNode, *frames: list) -> list[LogEvent]:
    node.step(FromClients([(b"client", frame) for frame in frames]))
    node.monotonic_ms += DELETES_INTERVAL_MS
    return [each for each in node.step(Tick()) if isinstance(each, LogEvent) and each.name == "destructive.deletes"]


def deletes(keys: tuple[bytes, ...], bucket: str) -> list[Delete]:
    return [Delete(request_id(1 + int(key)), "", 5_000, bucket, key) for key in keys]


def test_the_bulk_deletes_of_one_interval_share_a_line_for_each_bucket_and_token() -> None:
    node = LoneNode()
    own = WriteKeys(request_id(100), "", 5_000, "users", KEYS, "delete")
    other = WriteKeys(request_id(200), "", 5_000, "users", KEYS, "delete", token=b"other")

    events = logged_after(node, deletes(KEYS, "users"), [own], [other])

    assert [(each.fields, each.token) for each in events] == [
        ({"bucket": "users", "count": 2 * len(KEYS)}, b""),
        ({"bucket": "users", "count": len(KEYS)}, b"other"),
    ]
    assert logged_after(node) == []


def test_puts_and_a_few_deletes_are_not_logged() -> None:
    puts = WriteKeys(request_id(100), "", 5_000, "users", KEYS, "put", KEYS, ("",) * len(KEYS))

    assert logged_after(LoneNode(), [puts, *deletes(KEYS[1:], "cache")]) == []
