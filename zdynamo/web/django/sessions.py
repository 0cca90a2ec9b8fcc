"""Django's session engine."""

from contextlib import suppress
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.utils.crypto import get_random_string

from zdynamo.client.api.steps import StepsTo
from zdynamo.client.blocking import Client
from zdynamo.client.engine.calls import T
from zdynamo.web.fields import CLEARED, Data, Fields
from zdynamo.web.sessions import UNKNOWN_VERSION, Baseline, Sessions, hash_id

NOT_LOADED = Baseline(id_hash="")


class SessionStore(SessionBase):
    """A session in a linearizable bucket. The setting `ZDYNAMO_SESSIONS` contains the options."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        options = getattr(settings, "ZDYNAMO_SESSIONS", {})
        serializer = self.serializer()
        self._sessions = Sessions(
            Client,
            options,
            framework="django",
            encode=lambda data: serializer.dumps(dict(data)),
            decode=serializer.loads,
            expiry_field="_session_expiry",
            default_bucket="web-sessions",  # Django ties a login to the site's SECRET_KEY.
        )
        self._baseline = NOT_LOADED
        self._replaced = NOT_LOADED  # The baseline before the latest `create`.

    def load(self) -> Data:
        loaded = self._load(self.session_key)
        if loaded is None:
            self._session_key = None
            return {}
        data, self._baseline = loaded
        return Fields(data)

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
        id_hash = hash_id(self.session_key)
        ttl_s = self.get_expiry_age()
        assigned = _assigned_in(data)
        if must_create:
            self._replaced = baseline
            baseline = Baseline(id_hash)
            assigned = set()  # `cycle_key` still needs the page's own set.
        elif baseline.id_hash != id_hash:  # `clear` replaces the data without loading it.
            baseline = Baseline(id_hash, UNKNOWN_VERSION)
        elif self._sessions.can_skip_save(baseline, data, ttl_s) and self._run(self._sessions.is_current(baseline)):
            self._session_cache = Fields(data)
            return  # Django always sets the cookie, so the second read must rule out a concurrent login.
        saved = self._run(self._sessions.save(baseline, data, ttl_s, assigned))
        if saved is None:
            raise CreateError if must_create else UpdateError
        self._baseline = saved
        self._session_cache = Fields(data)

    def delete(self, session_key: str | None = None) -> None:
        session_key = self.session_key if session_key is None else session_key
        if not session_key:
            return
        id_hash = hash_id(session_key)
        if session_key == self.session_key or id_hash != self._replaced.id_hash:
            self._run(self._sessions.delete(id_hash))
            if id_hash == self._baseline.id_hash:  # A later `cycle_key` must not mistake this for a concurrent logout.
                self._baseline = NOT_LOADED
            return
        # `cycle_key` and `acycle_key` have copied the page's data to a new key, and now delete the former one.
        data = self._session_cache
        is_merged = self._run(self._sessions.take(self._replaced, data, _assigned_in(data)))
        replaced, self._replaced = self._replaced, NOT_LOADED
        self._session_cache = Fields(data)
        if is_merged:
            self.save()
        self._run(self._sessions.link(replaced, self._baseline.id_hash, _assigned_in(data)))

    @classmethod
    def clear_expired(cls) -> None:
        """Do nothing, because the nodes delete expired sessions."""

    def _get_new_session_key(self) -> Any:
        """Return a random key like Django, but without reading it. The conditional save detects a key in use."""
        return get_random_string(length=32, allowed_chars=VALID_KEY_CHARS)

    def _load(self, session_key: str | None) -> tuple[Data, Baseline] | None:
        return self._run(self._sessions.load(hash_id(session_key))) if session_key else None

    def _run(self, steps: StepsTo[T]) -> T:
        return self._sessions.client._run(steps)


def _assigned_in(data: Data) -> set[Any]:
    """Django's `clear` replaces the `Fields` with a plain dict."""
    return getattr(data, "assigned", {CLEARED})
