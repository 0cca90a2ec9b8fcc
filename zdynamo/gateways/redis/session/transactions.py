"""MULTI blocks and WATCH. A block runs as one plan, and can require that the watched keys are unchanged."""

import asyncio
from collections.abc import Collection, Coroutine
from functools import partial
from typing import Any

from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import COMMANDS, Arguments, Plan, plan
from zdynamo.gateways.redis.commands.operations import EMPTY_KEY, constant_plan
from zdynamo.gateways.redis.database.requests import Condition, Conditions
from zdynamo.gateways.redis.database.transactions import ABSENCE_MS
from zdynamo.gateways.redis.replies import NULL_ARRAY, OK, QUEUED, CommandError, Error, Refusal, Reply
from zdynamo.gateways.redis.resp import ARGUMENTS_MAX, REQUEST_BYTES_MAX
from zdynamo.gateways.redis.scripting.scripts import ScriptOperation, time_plan
from zdynamo.gateways.redis.session.state import Block, Gateway, Session, Watch
from zdynamo.gateways.redis.session.steps import Barrier, Conditional, Step, join_plans
from zdynamo.gateways.redis.session.table import Kind, Row, find_row
from zdynamo.protocol.transactions import TRANSACTION_KEYS_MAX

RENEW_AFTER_MS = 25_000  # The watch of an absent key would otherwise lapse after `ABSENCE_MS`.
UNWATCHED = Error(b"EXECABORT Transaction discarded because the preceding WATCH failed.")


def multi(session: Session, arguments: Arguments) -> Step:
    if session.block is not None:
        return Error(b"ERR MULTI calls can not be nested")
    session.block = Block()
    return OK


def discard(session: Session, arguments: Arguments) -> Step:
    if session.block is None:
        return Error(b"ERR DISCARD without MULTI")
    _end_block(session)
    return OK


def watch(session: Session, arguments: Arguments) -> Step:
    if session.block is not None:
        return Error(b"ERR WATCH inside MULTI is not allowed")
    return Barrier(partial(_watch, session, set(arguments[1:])))


async def _watch(session: Session, keys: set[bytes]) -> Reply:
    """Watch further keys. Watching a key again must not hide a change since the first WATCH."""
    names, now_ms = [(session.number, key) for key in keys], monotonic.now_ms()
    names = [name for name in names if name not in session.watches]
    try:
        if b"" in keys:
            raise Refusal(EMPTY_KEY)
        if len(session.watches) + len(names) > TRANSACTION_KEYS_MAX:
            raise Refusal(f"ERR a connection can watch at most {TRANSACTION_KEYS_MAX} keys: watch fewer")
        conditions = await _read_conditions(session, names)
    except Exception:
        session.has_failed_watch = True
        raise
    session.watches |= {name: Watch(condition, now_ms) for name, condition in conditions.items()}
    return OK


async def _read_conditions(session: Session, names: Collection[tuple[int, bytes]]) -> Conditions:
    reads = [session.gateway.database.condition(session.token, *name) for name in names]
    return dict(zip(names, await asyncio.gather(*reads), strict=True))


def renew_watches(session: Session) -> None:
    """Read watched absent keys again if that is due, and extend the watches of unchanged ones. Call this often."""

    def on_read(name: tuple[int, bytes], watched: Watch, read: "asyncio.Future[Condition]") -> None:
        is_unchanged = not read.cancelled() and not read.exception() and read.result() == watched.condition
        if is_unchanged and session.watches.get(name) is watched and not _has_lapsed(watched):
            session.watches[name] = watched._replace(read_at_ms=now_ms)

    now_ms = monotonic.now_ms()
    for name, watched in session.watches.items():
        if not watched.condition.version and now_ms >= watched.read_at_ms + RENEW_AFTER_MS and not _has_lapsed(watched):
            session.gateway.database.condition(session.token, *name).add_done_callback(partial(on_read, name, watched))


def _has_lapsed(watched: Watch) -> bool:
    """Return True if the key may have been created, deleted and reaped since it was read."""
    return not watched.condition.version and monotonic.now_ms() - watched.read_at_ms > ABSENCE_MS


def enqueue(block: Block, row: Row, arguments: Arguments) -> Reply:
    """Add a command to the block. Raises: CommandError, after which the caller must abort the block."""
    if not row.is_allowed_in_block:
        raise Refusal(b"ERR %b is not allowed in a MULTI block: send it outside the block" % row.name.upper())
    if not block.is_aborted:
        block.argument_count += len(arguments)
        block.size_bytes += sum(map(len, arguments))
        if block.argument_count > ARGUMENTS_MAX or block.size_bytes > REQUEST_BYTES_MAX:
            limits = f"{ARGUMENTS_MAX} arguments or {REQUEST_BYTES_MAX} bytes"
            raise Refusal(f"ERR the MULTI block has over {limits}: split it")
        block.commands.append(arguments)
    return QUEUED


def reject(session: Session, row: Row | None, error: Error) -> Error:
    """Apply the effect of a rejected command to the session's block, and return the reply."""
    if row is not None and row.name == b"exec":
        _end_block(session)
        return Error(b"EXECABORT Transaction discarded because of: " + error.text.removeprefix(b"ERR "))
    if session.block is not None:
        session.block = Block(is_aborted=True)
    return error


def execute(session: Session, arguments: Arguments) -> Step:
    """End the block, and return the step that runs it."""
    block, watches, has_failed_watch = session.block, session.watches, session.has_failed_watch
    if block is None:
        return Error(b"ERR EXEC without MULTI")
    _end_block(session)
    if block.is_aborted:
        return Error(b"EXECABORT Transaction discarded because of previous errors.")
    if has_failed_watch:
        return UNWATCHED
    if any(map(_has_lapsed, watches.values())):
        return NULL_ARRAY
    conditions = {name: watched.condition for name, watched in watches.items()}
    plans = [_plan_without_io(session, command) for command in block.commands]
    ready = [each for each in plans if each is not None]
    if len(ready) == len(plans) and (not conditions or any(each.operations for each in ready)):
        return _merge(session, ready, conditions)
    return Barrier(partial(_plan_with_io, session, block.commands, conditions))


def _end_block(session: Session) -> None:
    session.block = None
    session.unwatch()


def _plan_without_io(session: Session, arguments: Arguments) -> Plan | None:
    """Return the plan of a data command or a cached script. Return None for other commands."""
    name = arguments[0].lower()
    try:
        if name in COMMANDS:
            return plan(arguments)
        if name in (b"eval", b"evalsha"):
            return session.gateway.scripts.plan_cached(session.token, session.number, arguments)
    except CommandError as error:
        return constant_plan(error.reply)
    return None


async def _plan_with_io(session: Session, commands: list[Arguments], conditions: Conditions) -> Step:
    """Run the keyless commands and load the scripts, in order, and then return the step for the keys."""
    if conditions and await _read_conditions(session, conditions) != conditions:
        return NULL_ARRAY  # Checked first, so that no keyless command runs. The commit checks them again.
    plans, script_key = [], b""
    for arguments in commands:
        try:
            planned = _plan_without_io(session, arguments) or await _plan_slowly(session, arguments, script_key)
        except CommandError as error:
            if error.reply.failure:
                raise  # An outage must not make the block run without one of its commands.
            planned = constant_plan(error.reply)
        plans.append(planned)
        if planned.operations and isinstance(planned.operations[0], ScriptOperation):
            script_key = planned.operations[0].key
    return _merge(session, plans, conditions)


async def _plan_slowly(session: Session, arguments: Arguments, script_key: bytes) -> Plan:
    """Plan a command that may need I/O. `script_key` is the key of the block's latest script, if any."""
    row = find_row(arguments)
    assert row is not None
    if row.name == b"time" and script_key:  # That script has not run yet, but must see an earlier time.
        return time_plan(script_key)
    if row.kind is Kind.SCRIPT:
        return await session.gateway.scripts.plan(session.token, session.number, arguments)
    assert row.handler is not None
    reply: Reply | Coroutine[Any, Any, Reply] = row.handler(session, arguments)
    return constant_plan(await reply if isinstance(reply, Coroutine) else reply)


def _merge(session: Session, plans: list[Plan], conditions: Conditions) -> Step:
    """Return one plan whose reply is the list of the plans' replies."""
    joined = join_plans(plans, partial(_report_refusals, session.gateway))
    return Conditional(joined, conditions) if conditions else joined


def _report_refusals(gateway: Gateway, replies: list[Reply]) -> Reply:
    for reply in replies:
        if isinstance(reply, Error) and reply.is_refusal:
            gateway.refusals.report(b"exec", reply.text)
    return replies
