"""The mark of tests that drop or delay real packets. If CI is set, they fail instead of being skipped."""

import os

import pytest
from harness.hosts import why_unavailable

needs_hosts = pytest.mark.skipif(bool(reason := why_unavailable()) and not os.environ.get("CI"), reason=reason)
