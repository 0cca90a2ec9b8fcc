"""etcd in the survey: three members, and gRPC's plain Python stubs on the leader. Batches use transactions."""

import json
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from typing import Any

import grpc
from aetcd import rpc

from benchmarks.survey.store import TIMEOUT_SECONDS, VALUE, Lock, Store, Values, chunks, expect, fetch, unused_name
from benchmarks.systems.etcd import followers_and_leader, json_of, running_members
from benchmarks.systems.grpc import field_of
from zdynamo.cli.devtools.local_cluster import HOST

TRANSACTION_OPERATIONS_MAX = 128  # etcd's default limit.
LEASE_SECONDS = 3600  # No lease needs a renewal, or expires, during a run.
CHANNEL_OPTIONS = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # Each channel has its own connection.
]


class EtcdBucket:
    """Implements `Bucket`."""

    def __init__(self, channel: Any, name: bytes) -> None:
        self.name = name
        self._channel = channel
        self._kv = rpc.KVStub(channel)

    def put(self, key: bytes, value: bytes) -> None:
        self._kv.Put(rpc.PutRequest(key=self.name + key, value=value))

    def get(self, key: bytes) -> object:
        return _value_of(self._kv.Range(rpc.RangeRequest(key=self.name + key)))

    def put_many(self, keys: Sequence[bytes]) -> None:
        self._batch([rpc.RequestOp(request_put=rpc.PutRequest(key=self.name + key, value=VALUE)) for key in keys])

    def get_many(self, keys: Sequence[bytes]) -> list[object]:
        gets = [rpc.RequestOp(request_range=rpc.RangeRequest(key=self.name + key)) for key in keys]
        return [_value_of(response.response_range) for response in self._batch(gets)]

    def delete_many(self, keys: Sequence[bytes]) -> None:
        self._batch([rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=self.name + key)) for key in keys])

    def delete_prefix(self, prefix: bytes) -> int:
        return int(self._kv.DeleteRange(rpc.DeleteRangeRequest(**self._bounds(prefix))).deleted)

    def keys(self, prefix: bytes) -> list[bytes]:
        response = self._kv.Range(rpc.RangeRequest(**self._bounds(prefix), keys_only=True))
        return [each.key.removeprefix(self.name) for each in response.kvs]

    def range(self, prefix: bytes, limit: int) -> dict[bytes, object]:
        response = self._kv.Range(rpc.RangeRequest(**self._bounds(prefix), limit=limit))
        return {each.key.removeprefix(self.name): each.value for each in response.kvs}

    def increment(self, key: bytes) -> int:
        """Compare and set until it succeeds. A failed transaction returns the current value, which saves a get."""
        get = rpc.RangeRequest(key=self.name + key)
        [seen] = self._kv.Range(get).kvs
        while True:
            total = int(seen.value) + 1
            transaction = rpc.TxnRequest(
                compare=[rpc.Compare(key=seen.key, target=rpc.Compare.MOD, mod_revision=seen.mod_revision)],
                success=[rpc.RequestOp(request_put=rpc.PutRequest(key=seen.key, value=b"%d" % total))],
                failure=[rpc.RequestOp(request_range=get)],
            )
            response = self._kv.Txn(transaction)
            if response.succeeded:
                return total
            [seen] = response.responses[0].response_range.kvs

    def put_atomically(self, keys: Sequence[bytes]) -> None:
        expect(len(keys) <= TRANSACTION_OPERATIONS_MAX, True)
        self.put_many(keys)

    def get_atomically(self, keys: Sequence[bytes]) -> list[object]:
        expect(len(keys) <= TRANSACTION_OPERATIONS_MAX, True)
        return self.get_many(keys)

    def pay_after_reading(self, source: bytes, target: bytes) -> None:
        """As in `increment`, a failed transaction returns the current values."""
        gets = [rpc.RequestOp(request_range=rpc.RangeRequest(key=self.name + key)) for key in (source, target)]
        responses = self._batch(gets)
        while True:
            seen = [response.response_range.kvs[0] for response in responses]
            compare = [rpc.Compare(key=kv.key, target=rpc.Compare.MOD, mod_revision=kv.mod_revision) for kv in seen]
            puts = [
                rpc.RequestOp(request_put=rpc.PutRequest(key=kv.key, value=b"%d" % (int(kv.value) + change)))
                for kv, change in zip(seen, (-1, 1), strict=True)
            ]
            response = self._kv.Txn(rpc.TxnRequest(compare=compare, success=puts, failure=gets))
            if response.succeeded:
                return
            responses = response.responses

    pay = pay_after_reading  # etcd has no increment.

    def count_up(self, key: bytes, total: int) -> None:
        self.put(key, b"%d" % total)

    def lock(self, name: bytes, wait_s: float) -> Lock:
        """Use etcd's lock service, for which aetcd has no stubs."""
        lease = rpc.LeaseStub(self._channel).LeaseGrant(rpc.LeaseGrantRequest(TTL=LEASE_SECONDS)).ID
        lease_field = rpc.LeaseGrantRequest(ID=lease).SerializeToString()  # It is also field 2 of a LockRequest.
        lock = self._channel.unary_unary("/v3lockpb.Lock/Lock")
        unlock = self._channel.unary_unary("/v3lockpb.Lock/Unlock")

        def acquire() -> None:
            try:
                lock(field_of(1, self.name + name) + lease_field, timeout=wait_s)
            except grpc.RpcError as error:
                # The server or the client may notice the deadline first.
                if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED or "deadline exceeded" in error.details():
                    raise TimeoutError(error.details()) from None
                raise

        return Lock(acquire, partial(unlock, field_of(1, b"%b/%x" % (self.name + name, lease))))

    def start_watch(self, prefix: bytes) -> dict[bytes, object]:
        values = self.range(prefix, limit=0)
        with self.watch(prefix):
            return values

    @contextmanager
    def watch(self, prefix: bytes) -> Iterator[Iterator[object]]:
        request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(**self._bounds(prefix)))
        responses = rpc.WatchStub(self._channel).Watch(iter([request]))

        def read_values() -> Iterator[object]:
            with suppress(grpc.RpcError):  # The watch was cancelled.
                yield from (event.kv.value for response in responses for event in response.events)

        try:
            expect(next(responses).created, True)
            yield read_values()
        finally:
            responses.cancel()

    def _bounds(self, prefix: bytes) -> dict[str, bytes]:
        return {"key": self.name + prefix, "range_end": self.name + prefix + b"\xff"}

    def _batch(self, operations: Sequence[Any]) -> list[Any]:
        transactions = (rpc.TxnRequest(success=part) for part in chunks(operations, TRANSACTION_OPERATIONS_MAX))
        return [response for transaction in transactions for response in self._kv.Txn(transaction).responses]


def _value_of(response: Any) -> object:
    return response.kvs[0].value if response.kvs else None


class Etcd(Store[EtcdBucket]):
    def __init__(self, port: int) -> None:
        super().__init__()
        self._port = port
        self._channel = self._open_channel()

    def create_bucket(self, kind: str) -> EtcdBucket:
        return EtcdBucket(self._channel, unused_name())

    def connect(self, number: int) -> EtcdBucket:
        bucket = EtcdBucket(self._open_channel(), self.bucket("lin").name)
        bucket.get(unused_name())
        return bucket

    @contextmanager
    def connect_http(self) -> Iterator[Values]:
        prefix = self.bucket("lin").name

        def get(key: bytes) -> bytes:
            response = json.loads(fetch(http, "POST", "/v3/kv/range", json_of(key=prefix + key)))
            return b64decode(response["kvs"][0]["value"])

        with closing(HTTPConnection(HOST, self._port, timeout=TIMEOUT_SECONDS)) as http:
            yield Values(
                lambda key, value: fetch(http, "POST", "/v3/kv/put", json_of(key=prefix + key, value=value)), get
            )

    def _open_channel(self) -> Any:
        return grpc.insecure_channel(f"{HOST}:{self._port}", CHANNEL_OPTIONS)


@contextmanager
def running_etcd(program: str) -> Iterator[Etcd]:
    """Start a cluster. Raises: ClusterFailed, SystemFailed."""
    with running_members(program) as members:
        yield Etcd(followers_and_leader(members)[-1])
