"""Who asks: the token that a request carries goes with all that this process asks of the cluster for it.

The process has a token of its own, with which it sees the cluster and no data. It is never used for a request of
somebody else, who may have none: what is forgotten here is refused there.
"""

from base64 import b64decode
from collections.abc import Iterable
from contextvars import ContextVar

from zdynamo.client.io.loop import LoopClient
from zdynamo.http.framework.problems import denied
from zdynamo.security.tokens import credentials_of
from zdynamo.system.monotonic import now_ms

KNOWN_MS = 10_000  # that the cluster is not asked again whether it takes a token
KNOWN_MAX = 4_096  # tokens; beyond, it is asked for all anew
ASK_MS = 2_000

Headers = Iterable[tuple[bytes, bytes]]

token_shown: ContextVar[bytes | None] = ContextVar("token_shown", default=None)  # None: that of this process


class Callers:
    """Lets requests in whose token the cluster takes; where that has no key, all."""

    def __init__(self, client: LoopClient) -> None:
        self._client = client
        self._known: dict[bytes, int] = {}  # tokens, and until when that counts

    async def admit(self, headers: Headers, *, is_open: bool) -> None:
        """For the rest of the present task. `is_open`: whoever it is. Raises: Problem, RequestError."""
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
    """As nodes want it; b"" if there is none. Raises: Problem."""
    given = dict(headers).get(b"authorization", b"").decode("latin-1")
    scheme, _, word = given.partition(" ")
    try:
        if scheme.lower() == "basic":
            word = b64decode(word, validate=True).decode().partition(":")[2]
        elif scheme and scheme.lower() != "bearer":
            raise ValueError
        return credentials_of(word)[0].token
    except ValueError:  # also of base64, and of text
        raise denied("this is not a token: send one as a bearer, or as the password of any user") from None
