"""The ASGI application, which combines all routes."""

from starlette.routing import Router
from starlette.types import ASGIApp, Receive, Scope, Send

from zdynamo.http.app_state import AppState
from zdynamo.http.framework.openapi import documentation
from zdynamo.http.framework.operation import Operation, by_path
from zdynamo.http.framework.resource import Resource, unknown_path
from zdynamo.http.routes import assets, atomic, buckets, bulk, events, keys, listing, locks, monitoring, simple, watch

GROUPS = (simple, keys, listing, watch, bulk, atomic, locks, buckets, monitoring, events)
OPERATIONS: tuple[Operation, ...] = tuple(each for group in GROUPS for each in group.OPERATIONS)


def application(state: AppState) -> ASGIApp:
    """Build the router. Requests go directly to their handlers, without middleware."""
    paths = by_path((*OPERATIONS, documentation(OPERATIONS), *assets.OPERATIONS))
    routes = [Resource(state, path, operations) for path, operations in paths.items()]
    return Router(routes, redirect_slashes=False, default=_unknown)


async def _unknown(scope: Scope, receive: Receive, send: Send) -> None:
    await unknown_path(scope).response()(scope, receive, send)
