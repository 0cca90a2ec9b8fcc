"""The reasons for which a partition recovers. An empty string means that there is none.

Operators read these texts, but nodes also store them and classify them after an upgrade, so they must not change.
"""

LOST_DISK = "its disk was lost"
OLD_STORE = "its store is an old copy"
OLD_DIRECTORY = "its data folder is an old copy"
COPIED = "its store was copied or moved: it may be an old copy"
LOST_WRITES = "its store lost committed writes: check the disk"
DAMAGED = "part of its store was damaged"
POWER_CUT = "its machine went down before all was on disk"
STALE_PARTITION = "a stale replica was restored"
REPLACED_MEMBER = "it took over the place of a member"
NEW_OWNER = "this node takes them over"


def is_empty_start(reason: str) -> bool:
    """Return True if a member has started without its data."""
    return reason in (LOST_DISK, REPLACED_MEMBER)


def may_lack_fsynced_data(reason: str) -> bool:
    """Return True if even fsynced data may be missing, such as votes and reaping rounds."""
    return reason not in ("", POWER_CUT)
