"""The session interface for Flask-Session. See docs/guide/applications.md."""

from datetime import timedelta
from typing import Any

import msgspec
from flask import Flask, Request, Response
from flask_session.base import MsgSpecSerializer, ServerSideSession, ServerSideSessionInterface
from flask_session.defaults import Defaults

from zdynamo.client.blocking import Client
from zdynamo.errors import ZdynamoError
from zdynamo.web.model import CLEARED, Data, Format, Page
from zdynamo.web.sessions import Sessions

__all__ = ["SessionInterface"]

PERMANENT = "_permanent"  # The field of `session.permanent`.


class Session(ServerSideSession, Page):
    """Flask-Session passes it the result of `_retrieve_session_data` as `loaded`."""

    _has_failed = False  # A save has raised an error.

    def __init__(self, loaded: Page | None = None, **arguments: Any) -> None:
        Page.__init__(self)  # Werkzeug skips this before 3.1.
        super().__init__(loaded and loaded._data(), **arguments)
        if loaded is not None:
            self._baseline = loaded._baseline

    def __bool__(self) -> bool:
        """Flask-Session would copy the session, which counts as a read of every field."""
        return not dict.keys(self) <= {PERMANENT}


class SessionInterface(ServerSideSessionInterface):
    """Stores sessions in a linearizable bucket, and follows the Flask-Session settings in `app.config`.

    The option `bucket` is required, because sites that share a bucket share their logins.

    Example:
        app.session_interface = SessionInterface(app, bucket="shop-sessions")
    """

    session_class = Session

    def __init__(self, app: Flask, **options: Any) -> None:
        config = vars(Defaults) | app.config
        super().__init__(
            app,
            key_prefix=config["SESSION_KEY_PREFIX"],
            use_signer=config["SESSION_USE_SIGNER"],
            permanent=config["SESSION_PERMANENT"],
            sid_length=config["SESSION_ID_LENGTH"],
            serialization_format=config["SESSION_SERIALIZATION_FORMAT"],
        )
        self._sessions = Sessions(
            Client,
            options,
            place="the arguments of SessionInterface",
            framework="flask",
            format=Format(self._encode, self._decode, PERMANENT),
            new_id=lambda: self._get_store_id(self._generate_sid(self.sid_length)),
        )

    def open_session(self, app: Flask, request: Request) -> Session:
        """Give an absent session a new ID. Its baseline keeps the cookie's ID, which a logout follows."""
        session: Session = super().open_session(app, request)
        if session._baseline.session_id and not session._baseline.version:
            baseline = session._baseline
            session = self.session_class(sid=self._generate_sid(self.sid_length), permanent=self.permanent)
            session._baseline = baseline
        return session

    def regenerate(self, session: Session) -> None:
        """Replace the ID when the page saves. Flask-Session would keep that of a login after `clear`."""
        session.sid = self._generate_sid(self.sid_length)
        session.modified = True

    def save_session(self, app: Flask, session: Session | None, response: Response) -> None:
        """Save the session, unless its load or save has failed. Flask also calls this for the resulting error page."""
        if session is None or session._has_failed:
            return
        if was_accessed := session.accessed:  # The save accesses it too.
            _vary_on_cookie(response)
        if session and not self.should_set_storage(app, session):
            return
        if CLEARED in session._touched and self._get_store_id(session.sid) == session._baseline.session_id:
            self.regenerate(session)  # Data that follows a logout gets a new ID.
        try:
            store_id = self._upsert_session(app.permanent_session_lifetime, session, self._get_store_id(session.sid))
        except ZdynamoError:
            session._has_failed = True
            raise
        if store_id:
            session.sid = store_id.removeprefix(self.key_prefix)
        if store_id == "" or (store_id and self.should_set_cookie(app, session)):
            self._write_cookie(app, session, response, is_deleted=not store_id)
            if not was_accessed:
                _vary_on_cookie(response)

    def _write_cookie(self, app: Flask, session: Session, response: Response, *, is_deleted: bool) -> None:
        name = self.get_cookie_name(app)
        attributes = {
            "domain": self.get_cookie_domain(app),
            "path": self.get_cookie_path(app),
            "httponly": self.get_cookie_httponly(app),
            "secure": self.get_cookie_secure(app),
            "samesite": self.get_cookie_samesite(app),
        }
        if is_deleted:
            response.delete_cookie(name, **attributes)
        else:
            value = self._sign(app, session.sid) if self.use_signer else session.sid
            response.set_cookie(name, value, expires=self.get_expiration_time(app, session), **attributes)

    def _retrieve_session_data(self, store_id: str) -> Page:
        return self._sessions.client._run(self._sessions.load(store_id))

    def _upsert_session(self, session_lifetime: timedelta, session: Session, store_id: str) -> str | None:
        return self._sessions.client._run(self._sessions.finish(session, store_id, session_lifetime.total_seconds()))

    def _delete_session(self, store_id: str) -> None:
        self._sessions.client._run(self._sessions.delete(store_id))

    def _encode(self, data: Data) -> Any:
        return self.serializer.encode(data)  # An application can replace the serializer later.

    def _decode(self, value: bytes) -> Any:
        """Decode like the serializer, but without the default one's fallback to pickle, which can execute code."""
        if type(self.serializer).decode is not MsgSpecSerializer.decode:
            return self.serializer.decode(value)
        try:
            return self.serializer.decoder.decode(value)
        except msgspec.DecodeError:
            return self.serializer.alternate_decoder.decode(value)


def _vary_on_cookie(response: Response) -> None:
    if response.headers.getlist("Vary"):
        response.vary.add("Cookie")
    else:
        response.headers.add("Vary", "Cookie")  # Several times faster.
