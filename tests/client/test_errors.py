"""Errors cross process boundaries, as in multiprocessing and Celery."""

import pickle

import pytest

from zdynamo import errors


@pytest.mark.parametrize(
    "error",
    [
        errors.QuorumNotMet(2, 1, "b is down"),
        errors.ConditionFailed(b"context", version=3),
        errors.OutcomeUnknown(2, 1),
        errors.Overloaded(50),
        errors.NotAllowed("no token", unknown=True),
        errors.DeadlineExceeded("no response", may_be_applied=False),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_pickled_error_keeps_its_message_and_attributes(error):
    restored = pickle.loads(pickle.dumps(error))

    assert (type(restored), str(restored), vars(restored)) == (type(error), str(error), vars(error))
