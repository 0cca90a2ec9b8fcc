"""The steps of `expire`.

Replicas of an eventually consistent bucket merge two expiry times of one version by keeping the later one. A shorter
TTL therefore needs a new version.
"""

from zdynamo import errors
from zdynamo.client.api.linearizable import make_expire
from zdynamo.client.api.update import Steps, Update
from zdynamo.client.api.validation import make_put, make_touch
from zdynamo.client.engine.outcomes import answer_of, changed_by, context_of
from zdynamo.client.values import encode_value, value_of
from zdynamo.protocol.client import Absent, Found, Mutated
from zdynamo.protocol.linearizable import version_in


class Expire(Update):
    """An update that changes only the TTL, and returns whether the key has a value."""

    def _attempt(self) -> Steps:
        key, bucket, ttl_ms = self._key, self._bucket, self._ttl_ms or 0
        outcome = yield self._call(self._get)
        if isinstance(outcome, Absent):
            return False
        found = answer_of(outcome, Found)
        if version_in(found.context) is not None:
            return bool(answer_of((yield self._call(make_expire(key, bucket, ttl_ms=ttl_ms))), Mutated).result)
        if not ttl_ms:
            if changed_by((yield self._call(make_touch(key, bucket, ttl_ms=0, r=self._r, w=self._w)))):
                return True
            if found.kind:  # It expires within the clock skew.
                return False
        elif found.kind:
            raise errors.WrongType(f"the TTL of a {found.kind} can only be extended or removed: use touch")
        put = make_put(key, self._stored(found), bucket, w=self._w, ttl_ms=ttl_ms, if_context=found.context)
        context_of((yield self._call(put)))
        return True

    def _stored(self, found: Found) -> tuple[str, bytes]:
        """Return the content type and the bytes of the only value, or of the merged siblings."""
        first, *others = found.siblings
        return encode_value(value_of(found, self._resolver).value) if others else (first.content_type, first.value)
