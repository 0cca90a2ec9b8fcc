"""The subset of ZMTP 3.0 (ZeroMQ RFC 23) that an unencrypted DEALER socket requires, without I/O.

With this module, zdynamo is driven like etcd: by one thread that uses plain TCP sockets.
"""

MORE, LONG, COMMAND = 1, 2, 4  # Frame flags.
GREETING = (b"\xff" + bytes(8) + b"\x7f\x03\x00NULL").ljust(64, b"\x00")
READY = b"\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"


def frame(body: bytes, flags: int = 0) -> bytes:
    if len(body) < 256:
        return bytes([flags, len(body)]) + body
    return bytes([flags | LONG]) + len(body).to_bytes(8, "big") + body


def pop_frames(received: bytearray) -> list[tuple[int, bytes]]:
    """Remove the complete frames from `received`, and return their flags and bodies."""
    frames = []
    while len(received) >= 2:
        begin = 9 if received[0] & LONG else 2
        end = begin + int.from_bytes(received[1:begin], "big")
        if end > len(received):
            break
        frames.append((received[0], bytes(received[begin:end])))
        del received[:end]
    return frames
