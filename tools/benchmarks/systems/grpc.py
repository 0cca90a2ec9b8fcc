"""The subset of HTTP/2 required for unary gRPC calls, without I/O.

The Python gRPC library would use more CPU than the measured store. This client encodes its constant request headers
once and parses only the frame headers of responses.
"""

from collections.abc import Iterator
from struct import Struct

HEAD = Struct(">IBI")  # Frame header: length and type, flags, stream ID. Each call uses one stream.
DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS = 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
WINDOW_BYTES = 2**14  # Bytes received before a WINDOW_UPDATE is sent.


class Calls:
    """The gRPC calls of one connection."""

    def __init__(self) -> None:
        self.outgoing = [PREFACE, frame(SETTINGS, 0, 0, b"")]
        self._stream = 1
        self._received = bytearray()
        self._window_used = 0
        self._open: dict[int, tuple[float, int]] = {}  # Each stream's label and minimum response size.
        self._answered: set[int] = set()  # Open streams that have received a long enough response.

    def begin(self, head: tuple[bytes, bytes], response_bytes_min: int, message: bytes, label: float) -> None:
        """Queue a call in `outgoing`. `head` comes from `head_of` and must match the message length.

        The call succeeds if its response has at least `response_bytes_min` bytes. A gRPC failure has only headers.
        `parse` identifies the call by `label`, such as its start time.
        """
        stream = self._stream.to_bytes(4, "big")
        self.outgoing += (head[0], stream, head[1], stream, message)
        self._open[self._stream] = label, response_bytes_min
        self._stream += 2

    def parse(self, received: bytes) -> tuple[list[float], list[float]]:
        """Return the labels of the calls that have now succeeded, and of those that have failed."""
        self._received += received
        succeeded: list[float] = []
        failed: list[float] = []
        end = 0
        for kind, flags, stream, begin, end in frames_in(self._received):
            if kind == DATA:
                self._window_used += end - begin
                if end - begin >= self._open[stream][1]:
                    self._answered.add(stream)
            elif (kind == RESET or (kind == HEADERS and flags & END_STREAM)) and stream in self._open:
                label, _ = self._open.pop(stream)
                if stream in self._answered:
                    self._answered.remove(stream)
                    succeeded.append(label)
                else:
                    failed.append(label)
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.outgoing.append(frame(kind, ACK, 0, bytes(self._received[begin:end]) if kind == PING else b""))
        del self._received[:end]
        if self._window_used >= WINDOW_BYTES:
            self.outgoing.append(frame(WINDOW_UPDATE, 0, 0, self._window_used.to_bytes(4, "big")))
            self._window_used = 0
        return succeeded, failed


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def frames_in(received: bytearray) -> Iterator[tuple[int, int, int, int, int]]:
    """Yield (type, flags, stream ID, payload start, payload end) for each complete frame."""
    begin = HEAD.size
    while begin <= len(received):
        length_and_kind, flags, stream = HEAD.unpack_from(received, begin - HEAD.size)
        end = begin + (length_and_kind >> 8)
        if end > len(received):
            return
        yield length_and_kind & 0xFF, flags, stream, begin, end
        begin = end + HEAD.size


def head_of(host: str, path: str, message_bytes: int) -> tuple[bytes, bytes]:
    """Return the constant bytes that precede the stream IDs of a call's HEADERS and DATA frames.

    The second part starts with the HEADERS payload. Each header is a literal or an index into the HPACK static table
    (RFC 7541, appendix A).
    """
    headers = (
        b"\x83\x86"  # :method POST, :scheme http
        + (b"\x04" + short(path.encode()))
        + (b"\x01" + short(host.encode()))
        + (b"\x0f\x10" + short(b"application/grpc"))  # content-type
        + (b"\x00" + short(b"te") + short(b"trailers"))
    )
    opening = frame(HEADERS, END_HEADERS, 0, headers)
    data = HEAD.pack(message_bytes << 8 | DATA, END_STREAM, 0)
    return opening[:5], headers + data[:5]


def message_of(*fields: bytes) -> bytes:
    """Encode a gRPC message whose protobuf fields are numbered from 1."""
    return framed(b"".join(field_of(number, field) for number, field in enumerate(fields, 1)))


def field_of(number: int, value: bytes) -> bytes:
    """Encode a protobuf field that contains bytes or a nested message."""
    return bytes([number << 3 | 2]) + short(value)


def framed(encoded: bytes) -> bytes:
    """Prefix a protobuf message with its gRPC header."""
    return b"\x00" + len(encoded).to_bytes(4, "big") + encoded  # not compressed


def short(text: bytes) -> bytes:
    """Prefix `text` with a one-byte length, which is valid in both protobuf and HPACK."""
    assert len(text) < 127
    return bytes([len(text)]) + text
