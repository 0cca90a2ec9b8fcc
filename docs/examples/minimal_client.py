#!/usr/bin/env python3
"""A minimal client with put, get and delete. It requires pyzmq, msgpack and xxhash, but not zdynamo."""

import os
import sys
import time

import msgpack
import xxhash
import zmq

GET, PUT, DELETE, DESCRIBE_CLUSTER = range(4)
FOUND, ABSENT, DONE, QUORUM_NOT_MET, OUTCOME_UNKNOWN, OVERLOADED, REFUSED, TOPOLOGY = range(8)


class MinimalClient:
    def __init__(self, address: str, timeout_ms: int = 2000) -> None:
        self.context, self.sockets = zmq.Context(), {}
        self.address, self.timeout_ms = address, timeout_ms
        self.cluster, self.owners = "", []
        self.hello()

    def hello(self) -> None:
        """Fetch the cluster ID and the addresses of each partition's live owners."""
        topology = self.ask([DESCRIBE_CLUSTER], [], at=self.address)
        alive = {record[0]: record[6][0] for record, state, *_ in topology[5] if state == "alive"}
        self.cluster = topology[2]
        _, _, _, members, partitions, *_ = topology[6]  # the layout
        owners = [[members[place][0] for place in places] for places in partitions]
        self.owners = [[alive[owner] for owner in owning if owner in alive] for owning in owners]

    def get(self, key: bytes, bucket: str = "default") -> tuple[list[bytes], bytes]:
        answer = self.ask([GET], [bucket, key], key=key, bucket=bucket)
        return ([value for _, value, *_ in answer[3]] if answer[0] == FOUND else []), answer[2]

    def put(self, key: bytes, value: bytes, context: bytes = b"", bucket: str = "default") -> bytes:
        return self.ask([PUT], [bucket, key, value, "", 1, context], key=key, bucket=bucket)[2]

    def delete(self, key: bytes, context: bytes = b"", bucket: str = "default") -> bool:
        return self.ask([DELETE], [bucket, key, 1, context], key=key, bucket=bucket)[3]

    def ask(self, tag: list[int], rest: list[object], *, at: str = "", key: bytes = b"", bucket: str = "") -> list:
        """Send a request, and retry it with the same ID while it is temporarily refused.

        A request that may have been executed is never sent again, so no write needs a retry to confirm it.
        """
        request, due = os.urandom(16), time.monotonic() + self.timeout_ms / 1000
        for attempt in range(1, 100):
            left_ms = int((due - time.monotonic()) * 1000)
            if left_ms <= 0:
                break
            message = [*tag, request, self.cluster, *([left_ms, *rest] if rest else [b""])]  # b"": no token
            address = at or self.owner_of(bucket.encode(), key, attempt)
            answer = self.exchange(address, message, left_ms)
            if answer is None:
                break
            if answer[0] == OVERLOADED or (answer[0] == REFUSED and answer[3]):
                time.sleep(0.02)  # the request was not executed, so a retry is safe
            elif answer[0] in (QUORUM_NOT_MET, OUTCOME_UNKNOWN, REFUSED):
                raise RuntimeError(f"answer {answer}")
            else:
                return answer
        raise TimeoutError("no response: a write may or may not have been stored")

    def owner_of(self, bucket: bytes, key: bytes, attempt: int) -> str:
        hashed = xxhash.xxh3_64_intdigest(bytes([len(bucket)]) + bucket + key)
        owners = self.owners[hashed * len(self.owners) >> 64] or [self.address]
        return owners[attempt % len(owners)]

    def exchange(self, address: str, message: list[object], timeout_ms: int) -> list | None:
        if address not in self.sockets:
            self.sockets[address] = self.context.socket(zmq.DEALER)
            self.sockets[address].connect(f"tcp://{address}")
        socket = self.sockets[address]
        socket.send(msgpack.packb([message]))  # a frame is an array of requests
        while socket.poll(timeout_ms):
            for answer in msgpack.unpackb(socket.recv()):  # responses arrive in any order
                if answer[1] == message[1]:
                    return answer
        return None

    def close(self) -> None:
        self.context.destroy(linger=0)


if __name__ == "__main__":
    client = MinimalClient(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7400")
    client.put(b"greeting", b"hello")
    values, context = client.get(b"greeting")
    print(values)
    client.put(b"greeting", b"hello again", context)
    print(client.get(b"greeting")[0], client.delete(b"greeting"), client.get(b"greeting")[0])
    client.close()
