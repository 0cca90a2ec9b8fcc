"""The causes for which a node recovers, and the state that it stops trusting after each.

`Trust.forfeit` applies the table on the process thread, and `ClusterState.forfeit` on the router thread. A cause is
stored no later than its effects, so a crash only repeats the work.
"""

from enum import Flag, StrEnum, auto

LOSS_REMEDIES = "reattach the missing disks, or accept the loss with zdynamo bucket recover --accept-data-loss"


class RecoveryCause(StrEnum):
    """The values are a stored format, so they never change. Show `description` to operators instead."""

    NONE = ""
    LOST_DISK = "its disk was lost"
    OLD_STORE = "its store is an old copy"
    RESTORED = "it was restored from a backup"
    OLD_DIRECTORY = "its data folder is an old copy"
    MISSED_JOIN = "it ran alone after other members had joined"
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
    def has_lost_store(self) -> bool:
        """True if the store cannot be the one on which the member acknowledged its latest writes."""
        return self.is_empty_start or self is RecoveryCause.RESTORED

    @property
    def may_lack_fsynced_data(self) -> bool:
        """True if even fsynced data may be missing, such as votes and reaping rounds."""
        return self not in (RecoveryCause.NONE, RecoveryCause.POWER_CUT)


class Forfeit(Flag):
    """The state that a node stops trusting, until its peers have restored it."""

    NOTHING = 0
    LAYOUT_VOTES = auto()  # Restored by a recall (`membership/layout_paxos.py`).
    REGISTER_VOTES = auto()  # Restored by readmission and catch-up (`linearizable/catch_up.py`).
    ROUNDS = auto()  # Restored by an owner's report (`handoff/eligibility.py`).
    SETTLED_PARTITIONS = auto()  # Restored by transfers (`transfer/fetch.py`).
    STORE = REGISTER_VOTES | ROUNDS | SETTLED_PARTITIONS
    EVERYTHING = LAYOUT_VOTES | STORE


FORFEITS = {
    RecoveryCause.NONE: Forfeit.NOTHING,
    RecoveryCause.REPLACED_MEMBER: Forfeit.EVERYTHING,
    RecoveryCause.COPIED: Forfeit.EVERYTHING,
    RecoveryCause.OLD_DIRECTORY: Forfeit.EVERYTHING,
    RecoveryCause.MISSED_JOIN: Forfeit.EVERYTHING,  # It also disowns the rounds and registers that it made alone.
    # Layout votes are saved outside the store.
    RecoveryCause.LOST_DISK: Forfeit.STORE,
    RecoveryCause.OLD_STORE: Forfeit.STORE,
    RecoveryCause.RESTORED: Forfeit.STORE,
    RecoveryCause.LOST_WRITES: Forfeit.STORE,
    RecoveryCause.UNKNOWN: Forfeit.STORE,
    RecoveryCause.POWER_CUT: Forfeit.SETTLED_PARTITIONS,  # Votes and rounds are fsynced under every setting.
    RecoveryCause.DAMAGED: Forfeit.REGISTER_VOTES | Forfeit.SETTLED_PARTITIONS,  # Only in the lost key ranges.
}

DESCRIPTIONS = {  # For notices and logs. No program depends on their wording.
    RecoveryCause.NONE: "",
    RecoveryCause.LOST_DISK: "its disk was lost",
    RecoveryCause.OLD_STORE: "its store is an old copy",
    RecoveryCause.RESTORED: "it was restored from a backup",
    RecoveryCause.OLD_DIRECTORY: "its data directory is an old copy",
    RecoveryCause.MISSED_JOIN: "its data directory predates the other members",
    RecoveryCause.COPIED: "its store was copied or moved: it may be an old copy",
    RecoveryCause.LOST_WRITES: "its store lost committed writes: check the disk",
    RecoveryCause.DAMAGED: "part of its store was damaged",
    RecoveryCause.POWER_CUT: "its machine went down before all writes were on disk",
    RecoveryCause.STALE_PARTITION: "a stale replica was restored",
    RecoveryCause.REPLACED_MEMBER: "it took over the place of a member",
    RecoveryCause.NEW_OWNER: "this node takes them over",
    RecoveryCause.UNKNOWN: "another release began this recovery",
}
