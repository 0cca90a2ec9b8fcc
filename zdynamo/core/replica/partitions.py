"""All partitions as this node knows them, and what it may have lost of all of them together.

A node that may have lost its reaping rounds holds no hints for the owners of a partition before one of them has told
the round: what it took under an old one would be refused by them all.

One partition as this node knows it: how sure it is of its copy, and in which reaping round the partition is.

The copy of an owner may lack something: after a lost disk, a power cut, or because it is an old copy. Then the
partition recovers: it is compared with other owners, page by page. What is known to be an old copy is quarantined
first, since something that it holds may have been removed meanwhile. `CHANGES` says which state follows which:

settled       having nothing under a key means that there is nothing
comparing     other owners give what they hold, and it is merged
quarantining  an old copy is moved out of sight, while nothing is compared
quarantined   as comparing, with an old copy out of sight
dropping      enough owners have given all: the old copy is removed
restoring     too few were sure of what they gave: the old copy is merged back

A node that owns no copy may hold hints for the owners. What it then holds can be an old copy, too. And a node that has
owned the partition may have something left of it, until the owners have shown that they hold it.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal

from msgspec import Struct, msgpack

from zdynamo.core.replica.merkle import MerkleTree
from zdynamo.core.replica.startup_check import POWER_CUT
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.keyspace import PREFIX_BYTES, stretch
from zdynamo.protocol.cluster import NodeId

KEY = OWN_KEYS + b"partition"  # and its number
TAKES_OVER = "this node takes them over"

State = Literal["settled", "comparing", "quarantining", "quarantined", "dropping", "restoring"]
CHANGES: Mapping[State, frozenset[State]] = MappingProxyType(
    {
        "settled": frozenset({"comparing", "quarantining"}),
        "comparing": frozenset({"settled", "quarantining"}),
        "quarantining": frozenset({"quarantined"}),
        "quarantined": frozenset({"quarantining", "dropping", "restoring"}),
        "dropping": frozenset({"comparing", "quarantining", "quarantined"}),
        "restoring": frozenset({"comparing", "quarantining", "quarantined"}),
    }
)


class Transfer(Struct, array_like=True):
    """How much of a partition another owner has given."""

    after: bytes = b""  # all up to this storage key
    sure: bool = True  # it was settled all the while
    whole: bool = False
    taken: bool = True  # all of it, as far as anybody need have acknowledged it
    durable: bool = True  # it had all that is in an old copy here: a round is fsynced with all before it


class SavedPartition(Struct, array_like=True):
    """What outlives the process of what is known of a partition."""

    round: int = 0
    state: State = "settled"
    reason: str = ""
    transfers: dict[NodeId, Transfer] = {}
    quarantined_to: bytes = b""
    told_round: int = 0
    taken_under: int = 0
    left_over: bool = False
    unproven: str = ""


class Partition:
    """Changed by its own methods only; what outlives the process is staged in the store then, and never undone."""

    __slots__ = (
        "_store", "left_over", "number", "owned", "quarantined_to", "reason", "round", "state", "taken_under",
        "told_round", "transfers", "tree", "unproven",
    )  # fmt: skip

    def __init__(self, store: Store, number: int, kept: SavedPartition | None = None) -> None:
        kept = kept or SavedPartition()
        self._store = store
        self.number = number
        self.owned = False  # whether this node takes its writes, under the present layout
        self.tree: MerkleTree | None = None  # while it is owned
        self.round = kept.round  # reaping round (see `reaping`)
        self.state: State = kept.state
        self.reason = kept.reason  # why it is not settled
        self.transfers = kept.transfers  # by the owner that gives
        self.quarantined_to = kept.quarantined_to  # an old copy is out of sight up to this storage key
        self.told_round = kept.told_round  # by the peer that showed that the copy here is old
        self.taken_under = kept.taken_under  # number of the layout under which it is taken over; 0: it is not
        self.unproven = kept.unproven  # why something may be missing after all, though it is settled
        self.left_over = kept.left_over  # something may be here from when this node owned it

    @property
    def is_settled(self) -> bool:
        return self.state == "settled"

    @property
    def knows_round(self) -> bool:
        """Whether this node is sure of the round: that is fsynced, so that a power cut takes nothing of it."""
        return self.state == "settled" or (self.state == "comparing" and self.reason == POWER_CUT)

    def own(self) -> None:
        """A layout says that this node takes its writes. What was left over is its copy again."""
        self.owned = True
        if self.left_over:
            self.nothing_left()

    def leave(self, *, holds: bool) -> None:
        """It does no more. `holds`: something is here."""
        self.owned, self.tree, self.taken_under, self.left_over = False, None, 0, holds
        self._save()

    def nothing_left(self) -> None:
        """The owners have all that was here."""
        self.left_over = False
        self._save()

    def take_over(self, layout: int) -> None:
        """It is to get all that the owners have, as of now. What they gave before counts no more."""
        self.taken_under = layout
        self.doubt(TAKES_OVER)

    def go_on_taking(self, layout: int) -> None:
        """Under the next layout, where all that was given counts as well."""
        self.taken_under = layout
        self._save()

    def taken(self) -> None:
        """This node has come to own it like others."""
        self.taken_under = 0
        self._save()

    def begin_tree(self, tree: MerkleTree) -> None:
        """What is held is counted as of now."""
        assert self.owned, f"partition {self.number} needs no tree here"
        self.tree = tree

    def transfer_from(self, owner: NodeId) -> Transfer:
        """How much an owner has given, to be read only: it may be nothing."""
        return self.transfers.get(owner) or Transfer()

    def keep_transfer(self, owner: NodeId, transfer: Transfer) -> None:
        """An owner has given so much by now."""
        self.transfers[owner] = transfer
        self._save()

    def begin_round(self, round: int) -> None:
        """If it is a later one. To be fsynced by the commit."""
        if round > self.round:
            self.round = round
            self._save(synced=True)

    def is_straggler(self, round: int) -> bool:
        """Whether what was read or minted under that round comes too late to be stored.

        An owner begins a round only when all have begun the one before. So what comes from before the previous round is
        from a time before something was removed.
        """
        return round + 1 < self.round

    def doubt(self, reason: str) -> None:
        """Something may be missing as of now, also from what has been compared already."""
        self._worsen(reason)
        if self.state == "settled":
            self._become("comparing")
        elif self.state in ("dropping", "restoring"):
            self._become("quarantined")
        self._save()

    def quarantine(self, round: int, reason: str) -> None:
        """What is held is an old copy, also if an older one is in quarantine."""
        self._worsen(reason)
        if self.state != "quarantining":
            self._become("quarantining")
        self.quarantined_to, self.told_round = b"", round
        self._save()

    def hidden_to(self, key: bytes) -> None:
        """The old copy is out of sight up to this storage key, and not all of it."""
        assert self.state == "quarantining", f"nothing of partition {self.number} is being moved"
        self.quarantined_to = key
        self._save()

    def go_on(self, state: State) -> None:
        """To the next state of a recovery."""
        self._become(state)
        self._save()

    def settle(self, *, proven: bool = True) -> None:
        """All is here, or at least what others had. To be fsynced by the commit, with all that was compared."""
        self._become("settled")
        self.unproven = "" if proven else self.reason
        self.reason, self.transfers, self.told_round = "", {}, 0
        self._save(synced=True)

    def _save(self, *, synced: bool = False) -> None:
        """Stage it as it is."""
        kept = SavedPartition(
            self.round, self.state, self.reason, self.transfers, self.quarantined_to, self.told_round, self.taken_under,
            self.left_over, self.unproven,
        )  # fmt: skip
        self._store.put(KEY + self.number.to_bytes(PREFIX_BYTES, "big"), msgpack.encode(kept), synced=synced)

    def _worsen(self, reason: str) -> None:
        """A power cut hides no other reason: all are worse."""
        if self.reason in ("", POWER_CUT):
            self.reason = reason
        self.transfers = {}

    def _become(self, state: State) -> None:
        assert state in CHANGES[self.state], f"partition {self.number} cannot go from {self.state} to {state}"
        self.state, self.quarantined_to = state, b""


LAYOUT_KEY = OWN_KEYS + b"layout"
TOOK_OVER = "it took over the place of a member"


class _NodeState(Struct, array_like=True):
    cluster: str = ""  # that the next two are of
    layout: int = 0  # the number of the last that was adopted
    owned: tuple[int, ...] = ()  # under that
    reason: str = ""  # why something may be missing, found when no layout said yet which partitions that concerns
    rounds_lost: bool = False  # those of the partitions of others, until owners have told all


class Partitions(dict[int, Partition]):
    """By number, each made when it is first wanted."""

    def __init__(self, store: Store, *, loss: str = "") -> None:
        """`loss`: why something may be missing from all; staged for the first commit, or a crash now would hide it.

        A power cut hides no worse reason that the last process has found and not come to act on.
        """
        super().__init__()
        self._store = store
        for key, encoded in store.scan(KEY, KEY + b"\xff" * (PREFIX_BYTES + 1)):
            number = int.from_bytes(key[len(KEY) :], "big")
            self[number] = Partition(store, number, msgpack.decode(encoded, type=SavedPartition))
        encoded_all = store.get(LAYOUT_KEY)
        self._all = msgpack.decode(encoded_all, type=_NodeState) if encoded_all else _NodeState()
        self._told: set[int] = set()  # whose round an owner has told, since the rounds were lost
        if loss and not (loss == POWER_CUT and self._all.reason):
            self._all.reason = loss
            self._save()

    def __missing__(self, number: int) -> Partition:
        partition = self[number] = Partition(self._store, number)
        return partition

    def of(self, key: bytes) -> Partition:
        """The partition of a storage key."""
        return self[key[0] << 8 | key[1]]

    @property
    def recovering(self) -> list[int]:
        return sorted(number for number, partition in self.items() if not partition.is_settled)

    @property
    def old(self) -> int:
        """Of how many an old copy is here, which others are asked about."""
        return sum(partition.state not in ("settled", "comparing") for partition in self.values())

    def adopt(self, placement: Placement, before: Placement | None = None) -> str:
        """A layout says which partitions this node owns. Returns why they recover as of now; "": they do not."""
        known, cluster = self._all, placement.view.cluster
        if known.cluster != cluster:  # it has given up another, which had no data
            known = _NodeState(reason=known.reason, rounds_lost=known.rounds_lost)
        took_over = placement.view.took_over and not known.layout
        reason = known.reason or (TOOK_OVER if took_over else "")
        was_owned = set(known.owned)
        owned = tuple(at for at, owners in enumerate(placement.writers) if placement.me in owners)
        for number in was_owned.union(at for at, partition in self.items() if partition.owned).difference(owned):
            self[number].leave(holds=next(self._store.scan(*stretch(number)), None) is not None)
        for number in owned:
            self[number].own()
            if self[number].unproven and known.layout != placement.layout:  # there may be others to ask by now
                self[number].doubt(self[number].unproven)
            if not placement.is_first:
                self._hand_over(self[number], number in was_owned, placement, before)
        if known is not self._all or reason or known.layout != placement.layout:
            joined = not known.layout and not (placement.is_first and placement.me in placement.layout_members)
            lost = known.rounds_lost or took_over or joined or reason not in ("", POWER_CUT)  # rounds are fsynced
            self._all = _NodeState(cluster, placement.layout, owned, rounds_lost=lost)
            self._save()
        if reason:
            self.doubt_owned(reason)
        return reason

    def _hand_over(self, partition: Partition, was_owned: bool, placement: Placement, before: Placement | None) -> None:
        """Who is to get a partition lacks all that was written before. Who has it all is an owner like others."""
        under = partition.taken_under
        if placement.takes_over(partition.number):
            if before and under == before.layout and placement.goes_on(partition.number, before):
                partition.go_on_taking(placement.layout)
            elif under != placement.layout:
                partition.take_over(placement.layout)
        elif not was_owned:  # it has missed the layouts by which it should have taken it
            partition.doubt(TAKES_OVER)
        elif under:
            partition.taken()

    def doubt_owned(self, reason: str) -> None:
        """Something may be missing from all that this node owns."""
        for partition in self.values():
            if partition.owned:
                partition.doubt(reason)

    @property
    def rounds_lost(self) -> bool:
        """Whether there may be partitions of others for which this node may hold no hints."""
        return self._all.rounds_lost

    def may_hold_hints(self, number: int) -> bool:
        """Whether the round of a partition of others is known here."""
        return not self._all.rounds_lost or number in self._told

    def round_told(self, number: int) -> None:
        """By an owner; this node has begun it."""
        self._told.add(number)

    def mark_rounds(self, *, lost: bool) -> None:
        """Those that this node remembers may be old; or owners have told all."""
        self._all.rounds_lost = lost
        self._told.clear()
        self._save()

    def _save(self) -> None:
        self._store.put(LAYOUT_KEY, msgpack.encode(self._all), synced=True)


def go_on_in(store: Store, cluster: str) -> None:
    """Stage that all that is known of layouts and rounds is of this cluster."""
    found = store.get(LAYOUT_KEY)
    state = msgpack.decode(found, type=_NodeState) if found else _NodeState()
    state.cluster = cluster
    store.put(LAYOUT_KEY, msgpack.encode(state), synced=True)
