"""A Flask application, with zdynamo or with Flask-Session's Redis store."""

import flask
from flask_session.base import ServerSideSessionInterface
from flask_session.redis import RedisSession, RedisSessionInterface
from werkzeug.test import create_environ, run_wsgi_app

from support.web_comparison.browser import ACTIONS, PageHistory, SessionSite, VirtualRedis, assigned
from zdynamo.web.flask import SessionInterface

ENVIRON = create_environ()


class ReferenceSession(RedisSession):
    stored_sid = None  # The ID under which this page has loaded or saved the session.
    cleared_sid = None
    is_discarded = False

    def clear(self):
        super().clear()
        self.cleared_sid = self.stored_sid


class Reference(RedisSessionInterface):
    session_class = ReferenceSession

    def __init__(self, site, **options):
        ServerSideSessionInterface.__init__(self, site.app, **options)  # The direct parent would connect to a server.
        self.client = site.redis
        self.rules = site.rules
        self.history = PageHistory(site, "_permanent", self.serializer.encode, self.serializer.decode)

    def open_session(self, app, request):
        session = super().open_session(app, request)
        if self.stored(session) is not None:
            session.stored_sid = session.sid
            self.history.record(session.sid, session)
        return session

    def stored(self, session):
        return self.read(session.sid)

    def read(self, sid):
        return self._retrieve_session_data(self._get_store_id(sid))

    def regenerate(self, session):
        old_sid = session.sid
        merged = dict(self.history.plan_move(old_sid, session, self.read))
        dict.clear(session)
        dict.update(session, merged)
        if not session and "regenerate-empty" in self.rules:
            self._delete_session(self._get_store_id(session.sid))
            session.sid = self._generate_sid(self.sid_length)
        super().regenerate(session)
        self.history.link(old_sid, session.sid)

    def save_session(self, app, session, response):
        self.store(app, session, response)
        if session.is_discarded and self.history.has_removed_field(session.sid, session):
            response.delete_cookie(self.get_cookie_name(app))

    def store(self, app, session, response):
        is_emptied = session.modified and not session and session.sid == session.stored_sid
        if is_emptied and session.sid != session.cleared_sid and "last-field" in self.rules:
            self._upsert_session(app.permanent_session_lifetime, session, self._get_store_id(session.sid))
            assigned.get().clear()
            return
        if is_emptied:
            session.cleared_sid = session.stored_sid
            self.history.unlink(session.sid)
        elif session.sid == session.cleared_sid and "data-after-clear" in self.rules:
            self.regenerate(session)
        super().save_session(app, session, response)
        assigned.get().clear()

    def _upsert_session(self, session_lifetime, session, store_id):
        session.stored_sid = session.sid
        stored = self.client.get(store_id)
        is_changed = self.history.is_changed(session.sid, session)
        session.is_discarded = self.history.would_recreate(session.sid, is_stored=bool(stored))
        ttl_s = session_lifetime.total_seconds()
        planned = not session.is_discarded and self.history.plan_save(session.sid, session, ttl_s, self.stored(session))
        if session.is_discarded:
            self.history.discard_save(session.sid, session)
        if not planned:
            return
        merged, ttl_s = planned
        is_kept = merged is session and not is_changed and self._has_other_format(stored)
        value = stored if is_kept and "stored-format" in self.rules else self.serializer.encode(merged)
        self.client.set(store_id, value, ex=ttl_s)

    def _has_other_format(self, stored):
        return stored and stored.startswith(b"{") != self.serializer.encode({}).startswith(b"{")

    def should_set_storage(self, app, session):
        is_skipped = self.history.skips_save(session.sid, session, app.permanent_session_lifetime.total_seconds())
        return not is_skipped and super().should_set_storage(app, session)

    def should_set_cookie(self, app, session):
        return not session.is_discarded and super().should_set_cookie(app, session)


def regenerate(session):
    flask.current_app.session_interface.regenerate(session)


def save(session):
    flask.current_app.session_interface.save_session(flask.current_app, session, flask.Response())


class FlaskSite(SessionSite):
    actions = ACTIONS | {
        "new ID": regenerate,
        "log out": lambda session: session.clear(),
        "save": save,
        "mark modified": lambda session: setattr(session, "modified", True),
        "toggle permanent": lambda session: setattr(session, "permanent", not session.permanent),
    }
    choices = {
        "lifetime": [5, 2, 10, 90],
        "save always": [True, False],
        "permanent": [True, False],
        "format": ["msgpack", "json"],
    }

    def run(self, steps):
        def respond():
            flask.request.environ["view"](flask.session._get_current_object())
            return ""

        self.redis = VirtualRedis(self.clock)
        self.app = flask.Flask(__name__, static_folder=None)
        self.app.testing = True
        self.app.add_url_rule("/", view_func=respond)
        return super().run(steps)

    def page(self, cookie, view):
        self.app.config.update(
            PERMANENT_SESSION_LIFETIME=self.settings["lifetime"],
            SESSION_REFRESH_EACH_REQUEST=self.settings["save always"],
            SESSION_PERMANENT=self.settings["permanent"],
            SESSION_SERIALIZATION_FORMAT=self.settings["format"],
        )
        first_tab = self.app.session_interface
        self.app.session_interface = self._interface()
        _, status, headers = run_wsgi_app(self.app, ENVIRON | {"HTTP_COOKIE": f"session={cookie}", "view": view})
        self.app.session_interface = first_tab
        return status, headers.get("Set-Cookie", "")

    def _interface(self):
        if self.cluster:
            return SessionInterface(self.app, client=self.cluster.client, bucket="web-sessions")
        return Reference(self, permanent=self.settings["permanent"], serialization_format=self.settings["format"])
