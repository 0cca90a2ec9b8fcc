"""Authentication: an HTTP request's token is forwarded with every cluster call made for that request.

The process's own token can read cluster status but no data. It never replaces a caller's missing token, so the nodes
still reject a request that this layer fails to check.
"""

from base64 import b64decode
from collections.abc import Iterable
from contextvars import ContextVar

from zdynamo.client.io.loop import LoopClient
from zdynamo.http.framework.problems import denied
from zdynamo.security.tokens import credentials_of
from zdynamo.system.monotonic import now_ms

KNOWN_MS = 10_000  # How long an accepted token is cached.
KNOWN_MAX = 4_096  # The cache is cleared when it has this many tokens.
ASK_MS = 2_000

Headers = Iterable[tuple[bytes, bytes]]

token_shown: ContextVar[bytes | None] = ContextVar("token_shown", default=None)  # None: the process's token.


class Callers:
    """Admits requests whose token the cluster accepts, or all requests if the cluster has no key."""

    def __init__(self, client: LoopClient) -> None:
        self._client = client
        self._known: dict[bytes, int] = {}  # Accepted tokens and their cache expiry times.

    async def admit(self, headers: Headers, *, is_open: bool) -> None:
        """Verify the request's token and use it for the rest of the current task.

        If `is_open` is True, no token is required and the process's token is used. Raises: Problem, RequestError.
        """
        if is_open or not self._client.has_token:
            token_shown.set(None)
            return
        token = token_in(headers)
        token_shown.set(token)
        if self._known.get(token, 0) > now_ms():
            return
        await self._client.topology(deadline_ms=ASK_MS)
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        self._known[token] = now_ms() + KNOWN_MS


def token_in(headers: Headers) -> bytes:
    """Return the Authorization header's token in wire format, or b"" if there is none. Raises: Problem."""
    given = dict(headers).get(b"authorization", b"").decode("latin-1")
    scheme, _, word = given.partition(" ")
    try:
        if scheme.lower() == "basic":
            word = b64decode(word, validate=True).decode().partition(":")[2]
        elif scheme and scheme.lower() != "bearer":
            raise ValueError
        return credentials_of(word)[0].token
    except ValueError:  # Includes base64 and Unicode errors.
        raise denied("this is not a token: send one as a bearer, or as the password of any user") from None
