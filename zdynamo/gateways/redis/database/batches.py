"""Applies a sequence of operations to the states of their keys."""

import asyncio
from collections.abc import Sequence

from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Operation, State, States, Workspace, Workspaces
from zdynamo.gateways.redis.replies import Reply

TURN_MS = 20  # After this long, other connections get a turn.


def apply_all(state: State, operations: Sequence[Operation], now_ms: int) -> tuple[State, list[Reply]]:
    """Apply operations on one key in order. Return the final state and the replies."""
    workspace = Workspace(state, now_ms)
    replies = [workspace.apply(operation) for operation in operations]
    return workspace.result(), replies


async def apply_in_turns(
    states: States, operations: Sequence[Operation], now_ms: int, *, turn_ms: int = TURN_MS
) -> tuple[States, list[Reply]]:
    """Apply operations on any keys without blocking the event loop. Each operation may list a large collection."""
    workspaces = Workspaces(states, now_ms)
    replies, pause_at_ms = [], monotonic.now_ms() + turn_ms
    for operation in operations:
        if monotonic.now_ms() >= pause_at_ms:
            await asyncio.sleep(0)
            pause_at_ms = monotonic.now_ms() + turn_ms
        replies.append(workspaces.apply(operation))
    return workspaces.result(), replies
