"""The mark of tests that drop or delay real packets."""

import pytest
from harness.hosts import why_unavailable

needs_hosts = pytest.mark.skipif(bool(reason := why_unavailable()), reason=reason)
