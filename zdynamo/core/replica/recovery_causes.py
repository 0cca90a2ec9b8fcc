"""The causes for which a partition recovers."""

from enum import StrEnum


class RecoveryCause(StrEnum):
    """The values are a stored format, so they never change. Show `description` to operators instead."""

    NONE = ""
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
    UNKNOWN = "unknown cause"

    @classmethod
    def _missing_(cls, value: object) -> "RecoveryCause":
        """Load any other value that an earlier or later release has stored. It may stand for lost fsynced data."""
        return cls.UNKNOWN

    @property
    def description(self) -> str:
        return DESCRIPTIONS[self]

    @property
    def is_empty_start(self) -> bool:
        """True if a member has started without its data."""
        return self in (RecoveryCause.LOST_DISK, RecoveryCause.REPLACED_MEMBER)

    @property
    def may_lack_fsynced_data(self) -> bool:
        """True if even fsynced data may be missing, such as votes and reaping rounds."""
        return self not in (RecoveryCause.NONE, RecoveryCause.POWER_CUT)


DESCRIPTIONS = {  # For notices and logs. No program depends on their wording.
    RecoveryCause.NONE: "",
    RecoveryCause.LOST_DISK: "its disk was lost",
    RecoveryCause.OLD_STORE: "its store is an old copy",
    RecoveryCause.OLD_DIRECTORY: "its data directory is an old copy",
    RecoveryCause.COPIED: "its store was copied or moved: it may be an old copy",
    RecoveryCause.LOST_WRITES: "its store lost committed writes: check the disk",
    RecoveryCause.DAMAGED: "part of its store was damaged",
    RecoveryCause.POWER_CUT: "its machine went down before all writes were on disk",
    RecoveryCause.STALE_PARTITION: "a stale replica was restored",
    RecoveryCause.REPLACED_MEMBER: "it took over the place of a member",
    RecoveryCause.NEW_OWNER: "this node takes them over",
    RecoveryCause.UNKNOWN: "another release began this recovery",
}
