"""The timeout, retry delays and pauses that background protocols share."""

TIMEOUT_MS = 5_000  # The minimum timeout of a request, unless a task sets a shorter one.
RETRY_MS = 1_000  # The delay after a copy of records was refused, timed out or remained incomplete.
LAYOUT_RETRY_MS = 50  # The delay if a peer has a different layout.
PAUSE_MS = 2  # The minimum interval between the slices of a scan.
SCAN_PAUSE_MS = 10  # The pause after a step that has examined its limit of entries in search of records to send.
