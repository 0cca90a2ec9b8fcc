"""The session interface for Flask-Session. See docs/guide/applications.md."""

from datetime import timedelta
from typing import Any

import msgspec
from flask import Flask, Response
from flask_session.base import MsgSpecSerializer, ServerSideSession, ServerSideSessionInterface
from flask_session.defaults import Defaults
from werkzeug.local import LocalProxy

from zdynamo.client.blocking import Client
from zdynamo.errors import ZdynamoError
from zdynamo.web.fields import CLEARED, Data, Fields
from zdynamo.web.sessions import Baseline, Sessions, hash_id

__all__ = ["SessionInterface"]

PERMANENT = "_permanent"  # The field of `session.permanent`.
FLASHES = "_flashes"  # Any page can remove this field, by showing the messages.


class Session(ServerSideSession, Fields):
    """A session with its baseline. Flask-Session passes it the result of `_retrieve_session_data` as `loaded`."""

    def __init__(self, loaded: tuple[Data, Baseline] | None = None, **arguments: Any) -> None:
        data, self.baseline = loaded or ({}, Baseline(id_hash=""))
        super().__init__(data, **arguments)
        self.is_deleted = False  # A save has found that another page deleted the session.
        self.has_failed = False  # A save has raised an error.

    def baseline_for(self, store_id: str) -> Baseline:
        """Return the baseline, or that of a new session if the page has changed the ID."""
        id_hash = hash_id(store_id)
        return self.baseline if self.baseline.id_hash == id_hash else Baseline(id_hash)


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
            Client, options, framework="flask", encode=self._encode, decode=self._decode, expiry_field=PERMANENT
        )

    def regenerate(self, session: Session) -> None:
        """Replace the ID. Flask-Session skips an empty session, so a login after `clear` would keep its ID."""
        if isinstance(session, LocalProxy):  # `flask.session`
            session = session._get_current_object()
        baseline = session.baseline_for(self._get_store_id(session.sid))
        self._sessions.client._run(self._sessions.take(baseline, session, session.assigned))
        session.sid = self._generate_sid(self.sid_length)
        successor_hash = hash_id(self._get_store_id(session.sid))
        self._sessions.client._run(self._sessions.link(baseline, successor_hash, session.assigned))
        session.modified |= bool(session)  # An empty, modified session would delete the cookie of another tab.

    def save_session(self, app: Flask, session: Session | None, response: Response) -> None:
        """Save the session, unless its load or save has failed. Flask also calls this for the resulting error page."""
        if session is None or session.has_failed:
            return
        try:
            store_id = self._get_store_id(session.sid)
            if CLEARED in session.assigned and session.baseline_for(store_id).version:
                self.regenerate(session)  # Data that follows a logout gets a new ID.
                if not session:  # Flask-Session would send another request, for an ID that was never stored.
                    return self._delete_cookie(app, response)
            if session.modified and not session and session.baseline_for(store_id).version:
                # Flask-Session would delete the session, and with it the changes of other pages.
                self._upsert_session(app.permanent_session_lifetime, session, store_id)
                response.vary.add("Cookie")
            else:
                super().save_session(app, session, response)
            # A discarded removal may be a logout, and another page may have moved the login to a new ID.
            if session.is_deleted and session.baseline.version and self._has_removed_field(session):
                self._delete_cookie(app, response)
            session.assigned.clear()
        except ZdynamoError:
            session.has_failed = True
            raise

    def should_set_storage(self, app: Flask, session: Session) -> bool:
        """Exclude a save that can be skipped. Flask-Session then sets no cookie either."""
        ttl_s = app.permanent_session_lifetime.total_seconds()
        baseline = session.baseline_for(self._get_store_id(session.sid))
        is_due: bool = super().should_set_storage(app, session)
        if not (is_due and self._sessions.can_skip_save(baseline, session, ttl_s)):
            return is_due
        has_assigned = bool(session.assigned - {PERMANENT})  # Many sites assign that field on every page.
        return has_assigned and not self._sessions.client._run(self._sessions.is_current(baseline))

    def should_set_cookie(self, app: Flask, session: Session) -> bool:
        """Exclude a deleted session, whose ID would replace the one from a concurrent login."""
        return not session.is_deleted and super().should_set_cookie(app, session)

    def _has_removed_field(self, session: Session) -> bool:
        return bool(self._decode(session.baseline.value).keys() - {*session, FLASHES})

    def _delete_cookie(self, app: Flask, response: Response) -> None:
        domain = self.get_cookie_domain(app)
        response.delete_cookie(self.get_cookie_name(app), domain=domain, path=self.get_cookie_path(app))
        response.vary.add("Cookie")

    def _retrieve_session_data(self, store_id: str) -> tuple[Data, Baseline] | None:
        return self._sessions.client._run(self._sessions.load(hash_id(store_id)))

    def _upsert_session(self, session_lifetime: timedelta, session: Session, store_id: str) -> None:
        baseline = session.baseline_for(store_id)
        ttl_s = session_lifetime.total_seconds()
        saved = self._sessions.client._run(self._sessions.save(baseline, session, ttl_s, session.assigned))
        session.baseline = saved or baseline
        session.is_deleted = saved is None

    def _delete_session(self, store_id: str) -> None:
        self._sessions.client._run(self._sessions.delete(hash_id(store_id)))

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
