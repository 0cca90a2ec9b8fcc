"""The pages of the Python sites, apart from the calls that differ between frameworks."""

from collections.abc import MutableMapping
from typing import Any

READY = "worker ready"  # Each worker prints this once it has loaded its site.
RACE_SECONDS = 0.02  # The page `race` waits this long between loading and saving its session.


def serve(session: MutableMapping[str, Any], action: str, name: str) -> dict[str, Any]:
    """Apply an action to the session, and return the user and the cart that it had before."""
    found = {"user": session.get("user"), "cart": session.get("cart", [])}
    if action == "arrive":
        session["cart"] = []
    elif action == "login":
        session["user"] = name
    elif action in ("add", "race") and found["user"]:
        session["cart"] = [*found["cart"], name]
    elif action == "session" and found["user"]:
        session["page"] = name
    elif action == "logout":
        session.clear()
    return found
