"""A Flask site with a login and a cart, whose sessions are stored in zdynamo. See docs/guide/applications.md."""

from flask import Flask, redirect, render_template_string, request, session
from werkzeug import Response

from zdynamo.web.flask import SessionInterface

PAGE = """<!doctype html>
<title>zdynamo example</title>
{% if "user" in session %}
<p>Logged in as {{ session.user }}. Cart: {{ session.cart | join(", ") or "empty" }}</p>
<form method="post" action="/cart"><label>Item <input name="item" required></label> <button>Add</button></form>
<form method="post" action="/logout"><button>Log out</button></form>
{% else %}
<p>Not logged in.</p>
<form method="post" action="/login"><label>Name <input name="user" required></label> <button>Log in</button></form>
{% endif %}
"""

app = Flask(__name__)
app.config["SESSION_COOKIE_SAMESITE"] = "Lax"
app.session_interface = sessions = SessionInterface(app)


@app.get("/")
def home() -> str:
    return render_template_string(PAGE)


@app.post("/login")
def log_in() -> Response:
    """Accept any name. A real site would check a password here."""
    session.update(user=request.form["user"], cart=[])
    sessions.regenerate(session)  # The ID from before the login must not give access to the account.
    return redirect("/")


@app.post("/cart")
def add_to_cart() -> Response:
    if "user" in session:
        session["cart"] += [request.form["item"]]
    return redirect("/")


@app.post("/logout")
def log_out() -> Response:
    session.clear()
    return redirect("/")
