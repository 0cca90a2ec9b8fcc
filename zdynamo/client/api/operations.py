"""What clients can do, each operation once: its parameters, what they mean, and the call that it makes.

The functions become methods of the clients, which wait for the call in a way of their own. A call that does not end
well raises; `Client` says what.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial, update_wrapper
from inspect import Parameter, Signature, signature
from typing import Any, Concatenate, ParamSpec, TypeVar, get_args

from zdynamo.client.api.batches import K, batch_of
from zdynamo.client.api.delete_prefix import Progress, clearing
from zdynamo.client.api.update import BucketResolver, Function, Steps, Update
from zdynamo.client.api.validation import (
    UNSENT,
    Duration,
    check_key,
    contexts_by_key,
    make_delete,
    make_explain,
    make_get,
    make_put,
    make_touch,
)
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Batch, Call, Submission, T
from zdynamo.client.engine.outcomes import answer_of, changed_by, context_of
from zdynamo.client.values import Resolver, Value, encode_value, value_of
from zdynamo.errors import ZdynamoError
from zdynamo.keyspace import DEFAULT_BUCKET
from zdynamo.protocol.client import ClientRequest, DescribeCluster, DescribeNode, Explained, NodeDescription, Topology
from zdynamo.protocol.cluster import MemberView
from zdynamo.system.addresses import check_address

M = TypeVar("M", bound=Callable[..., Any])
P = ParamSpec("P")
Operation = Callable[Concatenate[BaseClient, P], Submission[T]]


def get(
    self: BaseClient,
    key: str | bytes,
    *,
    bucket: str = DEFAULT_BUCKET,
    r: int | None = None,
    pr: int | None = None,
    resolver: Resolver | None = None,
    deadline_ms: int | None = None,
) -> Call[Value]:
    """What R replicas hold; the `Value` is false in a condition if they agree that there is nothing.

    `r` and `pr` replace the bucket's defaults. `resolver` makes one value of a list of siblings, when `.value` is
    asked for; without it the merge function of the bucket does, if it has one.
    """
    request = make_get(key, bucket, r=r, pr=pr)
    read = partial(value_of, resolver=resolver or BucketResolver(self._driver(), bucket))
    return Call(request, read=read, deadline_ms=self._within_ms(deadline_ms))


def put(
    self: BaseClient,
    key: str | bytes,
    value: object,
    *,
    bucket: str = DEFAULT_BUCKET,
    context: bytes | None = None,
    w: int | None = None,
    pw: int | None = None,
    ttl_ms: Duration | None = None,
    if_absent: bool = False,
    if_context: bytes | None = None,
    deadline_ms: int | None = None,
) -> Call[bytes]:
    """Store bytes, str or plain data (`client.values`). Returns the context of what was written.

    With the `context` of a get it replaces what that get saw, and what was written meanwhile stays as a sibling.
    `ttl_ms` after the write the value expires; 0: never, None: as the bucket says. `if_absent` writes only if R
    replicas hold no value, `if_context` only if they hold nothing that this context has not seen; both are
    optimistic: while nodes come and go, of two at the same moment both may be written. Raises: ConditionFailed, with
    the `context` of what is there; ValueError for conditions that do not go together.
    """
    request = make_put(
        key,
        encode_value(value),
        bucket,
        context=context,
        w=w,
        pw=pw,
        ttl_ms=ttl_ms,
        if_absent=if_absent,
        if_context=if_context,
    )
    return Call(request, read=context_of, deadline_ms=self._within_ms(deadline_ms))


def delete(
    self: BaseClient,
    key: str | bytes,
    *,
    bucket: str = DEFAULT_BUCKET,
    context: bytes | None = None,
    r: int | None = None,
    w: int | None = None,
    deadline_ms: int | None = None,
) -> Call[bool]:
    """Whether there was something to delete. With a `context`, only what it has seen goes."""
    request = make_delete(key, bucket, context=context, r=r, w=w)
    return Call(request, read=changed_by, deadline_ms=self._within_ms(deadline_ms))


def touch(
    self: BaseClient,
    key: str | bytes,
    *,
    ttl_ms: Duration | None = None,
    bucket: str = DEFAULT_BUCKET,
    context: bytes | None = None,
    r: int | None = None,
    w: int | None = None,
    deadline_ms: int | None = None,
) -> Call[bool]:
    """Let a value live for `ttl_ms` from now, if it would not live longer anyway, without sending it again.

    0: for ever; None: as the bucket says, if its values expire. With the `context` of a get only what that get saw, and
    nothing if somebody has written since. Returns whether a value lives so long now. It never competes with a write.
    """
    request = make_touch(key, bucket, ttl_ms=ttl_ms, context=context, r=r, w=w)
    return Call(request, read=changed_by, deadline_ms=self._within_ms(deadline_ms))


def update(
    self: BaseClient,
    key: str | bytes,
    function: Function,
    *,
    bucket: str = DEFAULT_BUCKET,
    resolver: Resolver | None = None,
    r: int | None = None,
    w: int | None = None,
    ttl_ms: Duration | None = None,
    deadline_ms: int | None = None,
) -> Steps:
    """Read the value, store what `function` makes of it, and merge it with what others stored meanwhile.

    `function` gets the value (None if there is none; siblings as the resolver or the bucket merges them) and returns
    the new one, or `zdynamo.DELETE`. It may be called several times. Returns the value that is left, or None after a
    delete. `deadline_ms` is for all of it; a write that is acknowledged by then is a success. The value expires
    `ttl_ms` after it; None: as the bucket says.

    With a resolver or a bucket that merges nothing acknowledged is lost. Otherwise it is written only if nothing else
    was. After `OutcomeUnknown` the change may or may not be stored: call again if making it twice does no harm.
    Raises: SiblingsFound for siblings that nobody can merge; MergeFunctionError if merging failed; both say so when the
    update itself *is written*.
    """
    by_bucket = BucketResolver(self._driver(), bucket)
    return Update(
        key,
        function,
        bucket=bucket,
        resolver=resolver or by_bucket,
        merges=lambda: resolver is not None or by_bucket.can_merge(),
        chance=self._chance,
        now_ms=self._now_ms,
        deadline_ms=self._within_ms(deadline_ms),
        r=r,
        w=w,
        ttl_ms=ttl_ms,
    ).steps()


def get_many(
    self: BaseClient,
    keys: Iterable[K],
    *,
    bucket: str = DEFAULT_BUCKET,
    r: int | None = None,
    pr: int | None = None,
    resolver: Resolver | None = None,
    deadline_ms: int | None = None,
) -> Batch[dict[K, Value | ZdynamoError]]:
    """As `get`, for each key at once: its value, or the error that a get would raise."""
    read = partial(value_of, resolver=resolver or BucketResolver(self._driver(), bucket))
    return batch_of(keys, lambda key: make_get(key, bucket, r=r, pr=pr), read, self._within_ms(deadline_ms))


def put_many(
    self: BaseClient,
    values: Mapping[K, object],
    *,
    bucket: str = DEFAULT_BUCKET,
    contexts: Mapping[K, bytes] | None = None,
    w: int | None = None,
    pw: int | None = None,
    ttl_ms: Duration | None = None,
    deadline_ms: int | None = None,
) -> Batch[dict[K, bytes | ZdynamoError]]:
    """As `put`, for each key at once: the context of what was written, or the error that a put would raise.

    `contexts` may have those of some or all keys; ValueError for others. It is no transaction: each key is written or
    not.
    """
    if not isinstance(values, Mapping):
        raise TypeError(f"give the values as a dict by their keys, not as a {type(values).__name__}")
    seen = contexts_by_key(values, contexts)

    def make(key: K) -> ClientRequest:
        context = seen.get(check_key(key)) if seen else None
        try:
            encoded = encode_value(values[key])
        except TypeError as error:
            raise TypeError(f"{key!r}: {error}") from None
        return make_put(key, encoded, bucket, context=context, w=w, pw=pw, ttl_ms=ttl_ms)

    return batch_of(values, make, context_of, self._within_ms(deadline_ms))


def delete_many(
    self: BaseClient,
    keys: Iterable[K],
    *,
    bucket: str = DEFAULT_BUCKET,
    r: int | None = None,
    w: int | None = None,
    deadline_ms: int | None = None,
) -> Batch[dict[K, bool | ZdynamoError]]:
    """As `delete`, for each key at once: whether there was something, or the error that a delete would raise."""
    return batch_of(keys, lambda key: make_delete(key, bucket, r=r, w=w), changed_by, self._within_ms(deadline_ms))


def delete_prefix(
    self: BaseClient,
    prefix: str | bytes,
    *,
    bucket: str = DEFAULT_BUCKET,
    progress: Progress | None = None,
    deadline_ms: int | None = None,
) -> Steps:
    """Delete every key that begins with this. Returns how many there were.

    `progress` is called with how many are gone so far. `deadline_ms` is for each 1,000 keys. What is deleted when it
    raises stays deleted: call it again for the rest. Raises: Refused for an empty prefix; `clear` is for all keys.
    """
    check_key(prefix, name="prefix")
    return clearing(prefix, bucket, self._within_ms(deadline_ms), progress)


def clear(self: BaseClient, *, bucket: str, progress: Progress | None = None, deadline_ms: int | None = None) -> Steps:
    """Delete every key of a bucket, as `delete_prefix` does."""
    return clearing(b"", bucket, self._within_ms(deadline_ms), progress)


def explain(
    self: BaseClient, key: str | bytes, bucket: str = DEFAULT_BUCKET, *, deadline_ms: int | None = None
) -> Call[Explained]:
    """Where a key belongs, and what each of its owners holds."""
    read = partial(answer_of, wanted=Explained)
    return Call(make_explain(key, bucket), read=read, deadline_ms=self._within_ms(deadline_ms))


def topology(self: BaseClient, *, deadline_ms: int | None = None) -> Call[Topology]:
    """The cluster as one of its nodes sees it now."""
    read = partial(answer_of, wanted=Topology)
    return Call(DescribeCluster(UNSENT, ""), read=read, deadline_ms=self._within_ms(deadline_ms))


def members(self: BaseClient, *, deadline_ms: int | None = None) -> Call[tuple[MemberView, ...]]:
    """All members with their states, as one node sees them now."""
    call = topology(self, deadline_ms=deadline_ms)
    return Call(call.request, read=lambda outcome: call.read(outcome).members, deadline_ms=call.deadline_ms)


def node_status(self: BaseClient, address: str, *, deadline_ms: int | None = None) -> Call[NodeDescription]:
    """The figures of the node at this public address; `Unreachable` as soon as connecting to it fails."""
    check_address(address)
    read = partial(answer_of, wanted=NodeDescription)
    return Call(DescribeNode(UNSENT, ""), only_at=address, read=read, deadline_ms=self._within_ms(deadline_ms))


def documented(operation: Callable[..., Any], future: Any = None) -> Callable[[M], M]:
    """As `functools.wraps`, but `help` says that the method gives the outcome, and not the call.

    `future`: the kind that a method of the name `submit_...` gives at once.
    """

    def decorate(method: M) -> M:
        update_wrapper(method, operation)
        shown = signature(operation)
        itself, *others = shown.parameters.values()
        gives = get_args(shown.return_annotation)[-1]
        if future:
            method.__name__ = f"submit_{operation.__name__}"
            method.__doc__ = f"As `{operation.__name__}`, without waiting for the outcome."
            gives = future[gives]
        parameters = [itself.replace(annotation=Parameter.empty), *others]
        method.__signature__ = Signature(parameters, return_annotation=gives)  # type: ignore[attr-defined]
        return method

    return decorate
