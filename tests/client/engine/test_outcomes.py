"""Each failed outcome raises its own exception, which states whether a write may have been applied."""

import pytest

from zdynamo import errors
from zdynamo.client.engine.outcomes import FULL, DeadlinePassed, NoNodeReached, fail
from zdynamo.protocol import client as messages
from zdynamo.protocol.linearizable import version_context

ID = bytes(16)
CONTEXT = version_context(7, b"key")


@pytest.mark.parametrize(
    ("outcome", "kind", "attributes"),
    [
        (messages.QuorumNotMet(ID, 3, 1, "down"), errors.QuorumNotMet, {"needed": 3, "got": 1, "reason": "down"}),
        (messages.OutcomeUnknown(ID, 3, 1), errors.OutcomeUnknown, {"needed": 3, "got": 1, "may_be_applied": True}),
        (messages.ConditionFailed(ID, CONTEXT), errors.ConditionFailed, {"context": CONTEXT, "version": 7}),
        (messages.WrongType(ID, "a set"), errors.WrongType, {"retry": False}),
        (messages.Stale(ID, 1), errors.Refused, {"retry": True}),
        (messages.Overloaded(ID, 70), errors.Overloaded, {"retry_after_ms": 70}),
        (FULL, errors.Overloaded, {"may_be_applied": False}),
        (messages.Refused(ID, "no", retry=True), errors.Refused, {"retry": True}),
        (messages.Refused(ID, "no"), errors.Refused, {"retry": False}),
        (messages.Refused(ID, "no", denied="token"), errors.NotAllowed, {"unknown": True}),
        (messages.Refused(ID, "no", denied="rights"), errors.NotAllowed, {"unknown": False}),
        (DeadlinePassed(50, 1, ""), errors.DeadlineExceeded, {"may_be_applied": True}),
        (DeadlinePassed(50, 1, "", is_read=True), errors.DeadlineExceeded, {"may_be_applied": False}),
        (DeadlinePassed(50, 0, ""), errors.DeadlineExceeded, {"may_be_applied": False}),
        (DeadlinePassed(50, 0, "", started_late=True), errors.DeadlineExceeded, {"may_be_applied": False}),
        (NoNodeReached(("tcp://a:1",)), errors.Unreachable, {"may_be_applied": False}),
        (messages.Done(ID, b""), errors.Malformed, {}),
    ],
)
def test_an_outcome_raises_the_exception_with_its_details(outcome, kind, attributes):
    with pytest.raises(errors.ZdynamoError) as raised:
        fail(outcome)

    assert type(raised.value) is kind
    assert {name: getattr(raised.value, name) for name in attributes} == attributes
