"""The session interface for Flask-Session. See docs/guide/applications.md."""

from datetime import timedelta
from typing import Any

import msgspec
from flask import Flask, Response
from flask_session.base import MsgSpecSerializer, ServerSideSession, ServerSideSessionInterface
from flask_session.defaults import Defaults

from zdynamo.client.blocking import Client
from zdynamo.errors import ZdynamoError
from zdynamo.web.sessions import Baseline, Data, Sessions

__all__ = ["SessionInterface"]


class Session(ServerSideSession):
    """A session with its baseline. Flask-Session passes it the result of `_retrieve_session_data` as `loaded`."""

    def __init__(self, loaded: tuple[Data, Baseline] | None = None, **arguments: Any) -> None:
        data, self.baseline = loaded or ({}, Baseline(session_id=""))
        super().__init__(data, **arguments)
        self.is_deleted = False  # A save has found that another page deleted the session.
        self.has_failed = False  # A save has raised an error.
        self.cleared_sid: str | None = None  # The ID of the stored session, if this page has cleared it.

    def baseline_for(self, store_id: str) -> Baseline:
        """Return the baseline, or that of a new session if the page has changed the ID."""
        return self.baseline if self.baseline.session_id == store_id else Baseline(store_id)

    def clear(self) -> None:
        super().clear()
        if self.baseline.version:
            self.cleared_sid = self.sid


class SessionInterface(ServerSideSessionInterface):
    """Stores sessions in a linearizable bucket, and follows the Flask-Session settings in `app.config`.

    Example:
        app.session_interface = SessionInterface(app)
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
        self._sessions = Sessions(Client, options, framework="flask", encode=self._encode, decode=self._decode)

    def regenerate(self, session: Session) -> None:
        """Replace the ID. Flask-Session skips an empty session, so a login after `clear` would keep its ID."""
        self._delete_session(self._get_store_id(session.sid))
        session.sid = self._generate_sid(self.sid_length)
        session.modified |= bool(session)  # An empty, modified session would delete the cookie of another tab.

    def save_session(self, app: Flask, session: Session | None, response: Response) -> None:
        """Save the session, unless its load or save has failed. Flask also calls this for the resulting error page."""
        if session is None or session.has_failed:
            return
        try:
            if session and session.sid == session.cleared_sid:  # A logout with a flashed message must still delete.
                self.regenerate(session)
            elif not session and session.baseline.version:  # This save deletes it, but the page can save again.
                session.cleared_sid = session.sid
            super().save_session(app, session, response)
        except ZdynamoError:
            session.has_failed = True
            raise

    def should_set_storage(self, app: Flask, session: Session) -> bool:
        """Exclude a save that can be skipped. Flask-Session then sets no cookie either."""
        ttl_s = app.permanent_session_lifetime.total_seconds()
        baseline = session.baseline_for(self._get_store_id(session.sid))
        return super().should_set_storage(app, session) and not self._sessions.can_skip_save(baseline, session, ttl_s)

    def should_set_cookie(self, app: Flask, session: Session) -> bool:
        """Exclude a deleted session, whose ID would replace the one from a concurrent login."""
        return not session.is_deleted and super().should_set_cookie(app, session)

    def _retrieve_session_data(self, store_id: str) -> tuple[Data, Baseline] | None:
        return self._sessions.client._run(self._sessions.load(store_id))

    def _upsert_session(self, session_lifetime: timedelta, session: Session, store_id: str) -> None:
        baseline = session.baseline_for(store_id)
        saved = self._sessions.client._run(self._sessions.save(baseline, session, session_lifetime.total_seconds()))
        session.baseline = saved or baseline
        session.is_deleted = saved is None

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
