"""The log explains a malformed request to the author of a client, without quoting its data."""

import msgpack
import pytest
import zmq
from harness.cluster import wait_until

from zdynamo.errors import Malformed
from zdynamo.protocol import codec

GET = [0, bytes(16), "", 2000, "default", b"secret"]
UNKNOWN = [127, bytes(16)]


def get_with(index, field):
    return [*GET[:index], field, *GET[index + 1 :]]


@pytest.mark.parametrize(
    ("requests", "reason"),
    [
        ([get_with(1, "secret")], "Get.request: Expected `bytes`"),
        ([GET, get_with(3, 1.5)], "Get.deadline_ms: Expected `int`"),
        ([UNKNOWN, get_with(4, b"secret")], "Get.bucket: Expected `str`"),
        ([[1, *GET[1:], {"secret": 1}, ""]], "Put.value: Expected `bytes`"),
        ([get_with(0, "secret")], "Expected `int`"),
        ([get_with(4, "secret\udcff")], "Invalid UTF-8"),
        ([GET[:3]], "Expected `array` of at least length 6"),
        (GET, "Expected `array`"),
    ],
)
def test_the_reason_names_the_field_and_its_type(requests, reason):
    with pytest.raises(Malformed, match=f"^{reason}") as raised:
        codec.decode_requests(msgpack.packb(requests, unicode_errors="surrogateescape"))

    assert "secret" not in str(raised.value)


@pytest.mark.zdynamo(nodes=1, partitions=1)
def test_a_node_logs_the_reason(zdynamo_cluster, caplog):
    with zdynamo_cluster.context.socket(zmq.DEALER) as dealer:
        dealer.connect(zdynamo_cluster.address("a"))

        dealer.send(msgpack.packb([get_with(5, "secret")]))
        wait_until(lambda: "request.malformed" in caplog.text)

    assert "reason='Get.key: Expected `bytes`, got `str`" in caplog.text
    assert "secret" not in caplog.text
