"""The request table tells nodes and clients from which feature level a request is served."""

from zdynamo.protocol.levels import NEWEST_LEVEL, OLDEST_LEVEL
from zdynamo.protocol.request_types import REQUEST_TYPES


def test_every_request_is_refused_only_below_its_feature_level():
    for row in REQUEST_TYPES.values():
        errors = {level: row.level_error(level) for level in range(OLDEST_LEVEL, NEWEST_LEVEL + 1)}

        refusals = {level: error.partition(":")[0] for level, error in errors.items() if error}

        expected = f"{row.name} requires feature level {row.level}"
        assert refusals == dict.fromkeys(range(OLDEST_LEVEL, row.level), expected)
