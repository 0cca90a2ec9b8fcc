"""The shop on Flask."""

import time
from importlib import import_module
from typing import Any

from flask import session

from fault_tests.browsing.sites.shop import RACE_SECONDS, READY, serve

app = import_module("recipe").app


def page(action: str, name: str) -> dict[str, Any]:
    found = serve(session, action, name)
    if action == "login":
        app.session_interface.regenerate(session)
    elif action == "race":
        time.sleep(RACE_SECONDS)
    return found


app.add_url_rule("/<action>/<name>", view_func=page)
print(READY, flush=True)
