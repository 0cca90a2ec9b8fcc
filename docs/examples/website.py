"""A Flask site with a login and a cart, both stored in zdynamo. See docs/guide/applications.md."""

from flask import Flask, redirect, render_template_string, request, session
from werkzeug import Response

from zdynamo import Client
from zdynamo.web.flask import SessionInterface

PAGE = """<!doctype html>
<title>zdynamo example</title>
{% if "user" in session %}
<p>Logged in as {{ session.user }}. Cart: {{ cart | join(", ") or "empty" }}</p>
<form method="post" action="/cart"><label>Item <input name="item" required></label> <button>Add</button></form>
<form method="post" action="/logout"><button>Log out</button></form>
{% else %}
<p>Not logged in.</p>
<form method="post" action="/login"><label>Name <input name="user" required></label> <button>Log in</button></form>
{% endif %}
"""

# Two tabs that assign a list in the session would keep only the later list. Concurrent additions to a set merge.
db = Client()
db.create_bucket("web-carts", conflict="set", exist_ok=True)
carts = db.bucket("web-carts")

app = Flask(__name__)
app.config["SESSION_COOKIE_SAMESITE"] = "Lax"
app.session_interface = sessions = SessionInterface(app, bucket="web-sessions", client=db)


@app.get("/")
def home() -> str:
    cart = carts.get(f"cart:{session['user']}").value if "user" in session else None
    return render_template_string(PAGE, cart=cart or [])


@app.post("/login")
def log_in() -> Response:
    """Accept any name. A real site would check a password here."""
    session["user"] = request.form["user"]
    sessions.regenerate(session)  # The ID from before the login must not give access to the account.
    return redirect("/")


@app.post("/cart")
def add_to_cart() -> Response:
    if "user" in session:
        carts.set_update(f"cart:{session['user']}", add=[request.form["item"]])
    return redirect("/")


@app.post("/logout")
def log_out() -> Response:
    session.clear()
    return redirect("/")
