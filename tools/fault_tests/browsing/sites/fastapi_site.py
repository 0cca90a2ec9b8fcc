"""The shop on FastAPI."""

import asyncio
from importlib import import_module
from typing import Any

from fastapi import Request
from starsessions import regenerate_session_id

from fault_tests.browsing.sites.shop import RACE_SECONDS, READY, serve

app = import_module("recipe").app


async def page(request: Request, action: str, name: str) -> dict[str, Any]:
    found = serve(request.session, action, name)
    if action == "login":
        regenerate_session_id(request)
    elif action == "race":
        await asyncio.sleep(RACE_SECONDS)
    return found


app.add_api_route("/{action}/{name}", page)
print(READY, flush=True)
