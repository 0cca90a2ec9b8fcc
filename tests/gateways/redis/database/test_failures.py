"""The Redis error for each failed request."""

import pytest

from zdynamo import errors
from zdynamo.core.coordinator.plain_writes import NEARLY_FULL
from zdynamo.core.linearizable.proposer import NO_SPACE, NOT_VOTING
from zdynamo.gateways.redis.database.failures import error_in, failure_of
from zdynamo.protocol.client import Refused
from zdynamo.protocol.refusals import RefusalCause

OUTCOMES = {
    b"ERR": "error", b"NOPERM": "denied", b"WRONGPASS": "denied", b"OOM": "unavailable", b"TRYAGAIN": "unavailable",
    b"UNKNOWN": "unknown",
}  # fmt: skip


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (errors.QuorumNotMet(2, 1), b"TRYAGAIN"),
        (errors.Overloaded(50), b"TRYAGAIN"),
        (errors.Unreachable("no node"), b"TRYAGAIN"),
        (errors.Refused(NOT_VOTING, retry=True), b"TRYAGAIN"),
        (errors.DeadlineExceeded("never sent", may_be_applied=False), b"TRYAGAIN"),
        (errors.DeadlineExceeded("sent"), b"UNKNOWN"),
        (errors.DeadlineExceeded(f"the last response was: {NEARLY_FULL}"), b"UNKNOWN"),
        (errors.OutcomeUnknown(2, 1), b"UNKNOWN"),
        (error_in(Refused.disk_full(b"", NEARLY_FULL)), b"OOM"),
        (error_in(Refused.disk_full(b"", NO_SPACE)), b"OOM"),
        (errors.NotAllowed("expired", unknown=True), b"WRONGPASS"),
        (errors.NotAllowed("may not write", unknown=False), b"NOPERM"),
        (errors.Refused("the key has 5000 bytes"), b"ERR"),
    ],
)
def test_only_a_write_that_may_be_applied_is_unknown(error: errors.RequestError, code: bytes) -> None:
    failure = failure_of(error)

    assert (failure.reply.text.split()[0], failure.may_be_applied) == (code, code == b"UNKNOWN")
    assert failure.reply.outcome == OUTCOMES[code]


@pytest.mark.parametrize(
    ("error", "is_refusal"),
    [
        (error_in(Refused(b"", "", cause=RefusalCause.NOT_LINEARIZABLE)), True),
        (errors.Refused("the key has 5000 bytes"), True),
        (errors.Refused(NOT_VOTING, retry=True), False),
        (error_in(Refused.disk_full(b"", NO_SPACE)), False),
        (errors.NotAllowed("may not write", unknown=False), False),
        (errors.Overloaded(50), False),
        (errors.OutcomeUnknown(2, 1), False),
    ],
)
def test_only_a_restriction_that_redis_lacks_is_a_refusal(error: errors.RequestError, is_refusal: bool) -> None:
    assert failure_of(error).reply.is_refusal == is_refusal
