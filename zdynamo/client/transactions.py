"""The objects through which the function of `run_transaction` reads and writes."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, TypeVar, overload

from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.transactions.calls import Key, State
from zdynamo.client.api.transactions.methods import A, locate_keys
from zdynamo.client.api.transactions.operations import BucketOrHandle, Delete, Put, encode_operation, encode_put
from zdynamo.client.api.transactions.runs import Run
from zdynamo.client.api.validation import Duration
from zdynamo.client.base import BaseClient
from zdynamo.client.typed.value_type import TypedUpdate
from zdynamo.client.values import N, V, Value, encode_value, no_resolver, value_of_key

W = TypeVar("W")  # The type of another handle's values.
M = TypeVar("M")  # The type of its missing values.


class BaseTransaction(Generic[V, N]):
    """One run of a transaction's function. Its writes are buffered until the function returns."""

    def __init__(
        self, client: BaseClient[V, N], bucket: str | None, run: Run, perform: Callable[[StepsTo[Any]], Any]
    ) -> None:
        self._client = client
        self._bucket = bucket
        self._run = run
        self._perform = perform
        self._typed: dict[tuple[Key, object], TypedUpdate] = {}  # By key and type. They keep unknown fields.

    @overload
    def put(
        self, key: str | bytes, value: V, *, bucket: str | None = None, ttl_ms: Duration | None = None,
        keep_ttl: bool = False,
    ) -> None: ...  # fmt: skip

    @overload
    def put(
        self, key: str | bytes, value: W, *, bucket: BaseClient[W, Any], ttl_ms: Duration | None = None,
        keep_ttl: bool = False,
    ) -> None: ...  # fmt: skip

    def put(
        self,
        key: str | bytes,
        value: Any,
        *,
        bucket: BucketOrHandle | None = None,
        ttl_ms: Duration | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Store a value when the transaction commits. This sends no request, and is never awaited.

        If the key has been read through a typed handle, it keeps the stored fields that the class does not know.

        Args:
            key: The key, as str or bytes.
            value: Bytes, str or plain data, or an instance of the handle's type.
            bucket: The name of a linearizable bucket, or a handle, whose type then applies. Defaults to that of the
                transaction.
            ttl_ms: The time to live. If the int 0, the value never expires. Defaults to the bucket's TTL.
            keep_ttl: Keep the expiry time of the current value, which the function must have read.

        Raises:
            TypeError: The value cannot be encoded, or does not fit the handle's type.
            ValueError: `keep_ttl` was passed with `ttl_ms`, or for a key that has not been read.

        Example:
            tx.put("order:17", ["tea"], bucket="orders")
        """
        [(located, handle)] = locate_keys(self._client, [(self._or_default(bucket), key)], None).values()
        typed = self._typed_update(located, handle)
        stored = typed.encode(value) if typed else encode_value(value)
        self._run.write(encode_put(Put(key, value, ttl_ms, keep_ttl=keep_ttl), located[0], stored))

    def delete(self, key: str | bytes, *, bucket: BucketOrHandle | None = None) -> None:
        """Delete a key when the transaction commits. This sends no request, and is never awaited.

        Args:
            key: The key, as str or bytes.
            bucket: As for `put`.

        Example:
            tx.delete("cart:7")
        """
        operation = encode_operation(Delete(key, bucket=bucket), self._client, self._bucket)
        self._run.write(operation)
        self._typed = {name: each for name, each in self._typed.items() if name[0] != (operation.bucket, operation.key)}

    def _get(self, key: str | bytes, bucket: BucketOrHandle | None) -> StepsTo[Value]:
        [found] = (yield from self._get_many([(self._or_default(bucket), key)], None)).values()
        return found

    def _get_many(self, keys: Iterable[A], bucket: BucketOrHandle | None) -> StepsTo[dict[A, Value]]:
        located = locate_keys(self._client, keys, self._or_default(bucket))
        states = yield from self._run.read([key for key, _ in located.values()])
        return {given: self._decode(*located[given], state) for given, state in zip(located, states, strict=True)}

    def _decode(self, key: Key, handle: BaseClient, state: State) -> Value:
        typed = self._typed_update(key, handle)
        return typed.read(state, no_resolver) if typed else value_of_key(key[1], state, None)

    def _typed_update(self, key: Key, handle: BaseClient) -> TypedUpdate | None:
        if handle._type is None:
            return None
        return self._typed.setdefault((key, handle._type.annotation), handle._type.start_update(key[1]))

    def _or_default(self, bucket: BucketOrHandle | None) -> BucketOrHandle:
        return self._client._bucket_or_default(self._bucket) if bucket is None else bucket


class Transaction(BaseTransaction[V, N]):
    """The argument of the function of `Client.run_transaction`. It is valid only until that function returns."""

    @overload
    def get(self, key: str | bytes, *, bucket: str | None = None) -> Value[V, N]: ...

    @overload
    def get(self, key: str | bytes, *, bucket: BaseClient[W, M]) -> Value[W, M]: ...

    def get(self, key: str | bytes, *, bucket: BucketOrHandle | None = None) -> Value:
        """Read a key. The transaction commits only if the key is then unchanged, even if it has no value.

        Args:
            key: The key, as str or bytes.
            bucket: The name of a linearizable bucket, or a handle, whose type then applies. Defaults to that of the
                transaction.

        Returns:
            A `Value`, which is falsy if the key has no value. If the function has written the key, this is the
            written value, which has no version yet.

        Raises:
            Refused: The bucket is not linearizable, or the transaction would have more than 1,250 keys.
            RequestError: The request failed. `Client` lists the subclasses.
            Malformed: The stored value cannot be decoded, or does not fit the handle's type.

        Example:
            balance = tx.get("alice").value
        """
        found: Value = self._perform(self._get(key, bucket))
        return found

    @overload
    def get_many(self, keys: Iterable[A], *, bucket: str | None = None) -> dict[A, Value[V, N]]: ...

    @overload
    def get_many(self, keys: Iterable[A], *, bucket: BaseClient[W, M]) -> dict[A, Value[W, M]]: ...

    def get_many(self, keys: Iterable[A], *, bucket: BucketOrHandle | None = None) -> dict[A, Value]:
        """Read several keys concurrently, with the arguments and errors of `get`.

        Args:
            keys: The keys to read. A key of another bucket is a pair of that bucket and the key.

        Returns:
            A dict that maps each key to its `Value`.

        Example:
            total = sum(found.value for found in tx.get_many(["alice", "bob"]).values())
        """
        found: dict[A, Value] = self._perform(self._get_many(keys, bucket))
        return found


class AsyncTransaction(BaseTransaction[V, N]):
    """The argument of the function of `AsyncClient.run_transaction`. Its reads are awaited, and its writes are not."""

    _perform: Callable[[StepsTo[Any]], Awaitable[Any]]

    @overload
    async def get(self, key: str | bytes, *, bucket: str | None = None) -> Value[V, N]: ...

    @overload
    async def get(self, key: str | bytes, *, bucket: BaseClient[W, M]) -> Value[W, M]: ...

    async def get(self, key: str | bytes, *, bucket: BucketOrHandle | None = None) -> Value:
        """Read a key, like `Transaction.get`."""
        found: Value = await self._perform(self._get(key, bucket))
        return found

    @overload
    async def get_many(self, keys: Iterable[A], *, bucket: str | None = None) -> dict[A, Value[V, N]]: ...

    @overload
    async def get_many(self, keys: Iterable[A], *, bucket: BaseClient[W, M]) -> dict[A, Value[W, M]]: ...

    async def get_many(self, keys: Iterable[A], *, bucket: BucketOrHandle | None = None) -> dict[A, Value]:
        """Read several keys concurrently, like `Transaction.get_many`."""
        found: dict[A, Value] = await self._perform(self._get_many(keys, bucket))
        return found
