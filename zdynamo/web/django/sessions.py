"""Django's session engine."""

from contextlib import suppress
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.utils.crypto import get_random_string

from zdynamo.client.blocking import Client
from zdynamo.web.sessions import UNKNOWN_VERSION, Baseline, Data, Sessions


class SessionStore(SessionBase):
    """A session in a linearizable bucket. The setting `ZDYNAMO_SESSIONS` contains the options."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        options = getattr(settings, "ZDYNAMO_SESSIONS", {})
        serializer = self.serializer()
        self._sessions = Sessions(Client, options, framework="django", encode=serializer.dumps, decode=serializer.loads)
        self._baseline = Baseline(session_id="")

    def load(self) -> Data:
        loaded = self._load(self.session_key)
        if loaded is None:
            self._session_key = None
            return {}
        data, self._baseline = loaded
        return data

    def exists(self, session_key: str | None) -> bool:
        return self._load(session_key) is not None

    def create(self) -> None:
        while True:  # Repeats only if another page draws the same random key.
            self._session_key = self._get_new_session_key()
            with suppress(CreateError):
                self.save(must_create=True)
                self.modified = True
                return

    def save(self, must_create: bool = False) -> None:
        data = self._get_session(no_load=must_create)  # First, because loading discards the key of an absent session.
        if self.session_key is None:
            self.create()
            return
        baseline = self._baseline
        if must_create:
            baseline = Baseline(self.session_key)
        elif baseline.session_id != self.session_key:  # `clear` replaces the data without loading it.
            baseline = Baseline(self.session_key, UNKNOWN_VERSION)
        elif self._sessions.can_skip_save(baseline, data, self.get_expiry_age()) and self._load(self.session_key):
            return  # Django always sets the cookie, so the second read must rule out a concurrent login.
        saved = self._sessions.client._run(self._sessions.save(baseline, data, self.get_expiry_age()))
        if saved is None:
            raise CreateError if must_create else UpdateError
        self._baseline = saved

    def delete(self, session_key: str | None = None) -> None:
        session_key = self.session_key if session_key is None else session_key
        if session_key:
            self._sessions.client._run(self._sessions.delete(session_key))

    @classmethod
    def clear_expired(cls) -> None:
        """Do nothing, because the nodes delete expired sessions."""

    def _get_new_session_key(self) -> Any:
        """Return a random key like Django, but without reading it. The conditional save detects a key in use."""
        return get_random_string(length=32, allowed_chars=VALID_KEY_CHARS)

    def _load(self, session_key: str | None) -> tuple[Data, Baseline] | None:
        return self._sessions.client._run(self._sessions.load(session_key)) if session_key else None
