"""Checks each request, and decides how it runs."""

from collections.abc import Callable
from functools import partial

from zdynamo.redis.commands import Arguments, plan
from zdynamo.redis.metrics import UNSUPPORTED
from zdynamo.redis.replies import OK, CommandError, Error, check_arity
from zdynamo.redis.session import transactions
from zdynamo.redis.session.state import Session
from zdynamo.redis.session.steps import Barrier, Hangup, Step
from zdynamo.redis.session.table import Kind, Row, find_row, report_unsupported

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
            raise CommandError("NOAUTH Authentication required.")
        if session.block is not None and row.kind is not Kind.CONTROL:
            return row.name, transactions.enqueue(session.block, row, arguments)
        return row.name, _step_of(session, row, arguments)
    except CommandError as error:
        return row.name if row else UNSUPPORTED, transactions.reject(session, row, error.reply)


def _step_of(session: Session, row: Row, arguments: Arguments) -> Step:
    if row.kind is Kind.DATA:
        if row.name == b"mset" and session.gateway.settings.strict and len(set(arguments[1:-1:2])) > 1:
            raise CommandError(transactions.STRICT.format("MSET"))
        return plan(arguments)
    if row.kind is Kind.CONTROL:
        return CONTROLS[row.name](session, arguments)
    if row.kind is Kind.SCRIPT:
        scripts, token, number = session.gateway.scripts, session.token, session.number
        return scripts.plan_cached(token, number, arguments) or Barrier(partial(scripts.plan, token, number, arguments))
    assert row.handler is not None
    return Barrier(partial(row.handler, session, arguments), row.writes)


def _refuse_unsupported(session: Session, arguments: Arguments) -> Hangup:
    """Close the connection if the request is HTTP, whose body a web page could fill with commands.

    Raises:
        CommandError: The request is any other unsupported command.
    """
    name = arguments[0].lower()
    if name != b"post" and not name.startswith(b"host:"):
        raise report_unsupported(session.gateway, arguments)
    return Hangup(Error(b"ERR this port speaks the Redis protocol, not HTTP: use the HTTP port"))
