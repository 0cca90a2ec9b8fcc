"""The remedy for a data directory that belongs to another user, as after a run with sudo or on a new volume."""

import errno
import os


def access_remedy(reason: str) -> str:
    """Return the remedy if the text of an error reports a missing permission, and otherwise an empty string."""
    if os.strerror(errno.EACCES) not in reason:
        return ""
    return f"let this user own and write the data directory, for example with sudo chown -R {os.geteuid()} DIRECTORY"
