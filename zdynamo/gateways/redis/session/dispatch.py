"""Checks a request against the state of its session, and returns the step that produces its reply."""

from collections.abc import Callable
from functools import partial

from zdynamo.gateways.redis.commands import Arguments, plan
from zdynamo.gateways.redis.replies import OK, CommandError, Denial, Error, Reply, as_unknown, check_arity
from zdynamo.gateways.redis.session import discovery, transactions
from zdynamo.gateways.redis.session.keyless import NOT_AUTHENTICATED
from zdynamo.gateways.redis.session.state import Session
from zdynamo.gateways.redis.session.steps import Barrier, Hangup, Step
from zdynamo.gateways.redis.session.table import Kind, Row, find_row, report_unsupported
from zdynamo.gateways.shared.redis_metrics import UNSUPPORTED
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX

PART_KEYS_MAX = 256  # Of a deletion that cannot be atomic. A busy node refuses large transactions first.
CONTROLS: dict[bytes, Callable[[Session, Arguments], Step]] = {
    b"multi": transactions.multi,
    b"exec": transactions.execute,
    b"discard": transactions.discard,
    b"watch": transactions.watch,
    b"quit": lambda session, arguments: Hangup(OK),
}


def dispatch(session: Session, arguments: Arguments) -> tuple[bytes, Step]:
    """Return the command's name for the metrics, and the step that produces its reply."""
    row = find_row(arguments)
    try:
        if row is None:
            return UNSUPPORTED, _refuse_unsupported(session, arguments)
        if len(arguments) != row.arity:
            check_arity(row.name.decode(), row.arity, len(arguments))
        if row.needs_authentication and not session.is_authenticated:
            raise Denial(NOT_AUTHENTICATED)
        if session.subscriptions:
            discovery.check_allowed_while_subscribed(session, row.name)
        if session.block is not None and row.kind is not Kind.CONTROL:
            return row.name, transactions.enqueue(session.block, row, arguments)
        return row.name, _step_of(session, row, arguments)
    except CommandError as error:
        return row.name if row else UNSUPPORTED, transactions.reject(session, row, error.reply)


def _step_of(session: Session, row: Row, arguments: Arguments) -> Step:
    if row.kind is Kind.DATA:
        if row.name in (b"del", b"unlink") and (size := _keys_per_deletion(arguments)) < len(arguments) - 1:
            return Barrier(partial(_delete_in_parts, session, arguments, size), writes=True)
        return plan(arguments)
    if row.kind is Kind.CONTROL:
        return CONTROLS[row.name](session, arguments)
    if row.kind is Kind.SCRIPT:
        scripts, token, number = session.gateway.scripts, session.token, session.number
        return scripts.plan_cached(token, number, arguments) or Barrier(partial(scripts.plan, token, number, arguments))
    assert row.handler is not None
    return Barrier(partial(row.handler, session, arguments), row.writes)


def _keys_per_deletion(arguments: Arguments) -> int:
    """Return the number of a deletion's keys that share one transaction."""
    if len(arguments) <= TRANSACTION_KEYS_MAX + 1 and sum(map(len, arguments[1:])) <= TRANSACTION_BYTES_MAX:
        return TRANSACTION_KEYS_MAX
    return max(1, min(PART_KEYS_MAX, TRANSACTION_BYTES_MAX // max(map(len, arguments))))


async def _delete_in_parts(session: Session, arguments: Arguments, size: int) -> Reply:
    """Run a deletion as transactions of `size` keys, each with its own timeout."""
    operations, replies = plan(arguments).operations, []
    for start in range(0, len(operations), size):
        part = operations[start : start + size]
        try:
            replies += await session.gateway.database.execute(session.token, session.number, part) or []
        except CommandError as error:
            return as_unknown(error.reply) if start else error.reply
    return replies.count(1)


def _refuse_unsupported(session: Session, arguments: Arguments) -> Hangup:
    """Close the connection if the request is HTTP, whose body a web page could fill with commands.

    Raises:
        CommandError: The request is any other unsupported command.
    """
    name = arguments[0].lower()
    if name != b"post" and not name.startswith(b"host:"):
        raise report_unsupported(session.gateway, arguments)
    return Hangup(Error(b"ERR this port speaks the Redis protocol, not HTTP: use the HTTP port"))
