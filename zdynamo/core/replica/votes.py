"""The durable state that decides whether, and for which terms, this node votes in linearizable buckets.

An owner votes in a partition if both conditions hold:

- The layout names the *voter ID* of its store. A store that may have lost a vote draws a new voter ID. The layout
  that names it has a new number, which ends every round that counted the lost vote.
- Its copy is *complete*: the owner has caught up from a majority of voters (`linearizable/catch_up.py`) and has voted
  ever since. An incoming owner votes before it is complete, because rounds then also need a majority of the old owners.

A salvaged store knows which registers it may have lost. It draws a new voter ID too, but only the partitions with a
*gap* become incomplete, and they still count as complete for the keys outside their gaps.

A voter *vouches* for a register if it has stored it before promising any later term. A register for which a majority
vouches is committed. The order is not stored, so a voter knows it only for recent terms (`first_vouched_terms`). They
begin with its promise at its start, at its latest layout or at the end of its catch-up, whichever was last. If it then
stores a register below its promise, it stops vouching for that term and all earlier ones.

Every change is fsynced regardless of the durability setting, so a power cut does not affect voting.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from operator import attrgetter

from msgspec import Struct, msgpack

from zdynamo.core.records.register import Header
from zdynamo.core.replica.damage import KeyRanges, intersect
from zdynamo.core.ring.majorities import majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.protocol.keyspace import PREFIX_BYTES, partition_range

VOTER_KEY = OWN_KEYS + b"incarnation"  # Stores the voter ID. Existing stores depend on this spelling.
SALVAGE_KEY = OWN_KEYS + b"salvaged votes"
PARTITION_KEY = OWN_KEYS + b"promise"  # Followed by the partition number.


class PartitionVote(Struct, array_like=True):
    """The acceptor state of one partition."""

    promised: int = 0  # No lower term is accepted.
    horizon_ms: int = 0  # The latest `issued_ms` that a reaped register may have applied.
    majority: int = 0  # The majority size under which the copy is complete, or 0 if the copy is incomplete.


class _Voter(Struct, array_like=True):
    voter_id: int
    layout: int = 0  # The last layout applied to the partitions.


class _Salvage(Struct, array_like=True):
    """The voting state that survives a salvage."""

    voter: _Voter | None = None  # If the stored voter differs, this state is obsolete.
    former_ids: tuple[int, ...] = ()  # Voter IDs whose votes are intact outside the gaps.
    gaps: dict[int, KeyRanges] = {}  # By partition.
    majorities: dict[int, int] = {}  # The `PartitionVote.majority` that those partitions would have without gaps.


class Votes:
    """This node's promises and its right to vote. Nothing is stored until a linearizable bucket exists."""

    def __init__(self, store: Store, *, nonce: int) -> None:
        """Load the state. `nonce` is random for each process, and seeds new voter IDs."""
        self._store = store
        self.nonce = nonce
        self._partitions: defaultdict[int, PartitionVote] = defaultdict(PartitionVote)
        self._placement: Placement | None = None  # Set while the layout has a linearizable bucket.
        self._is_active = False  # A linearizable bucket has finished its creation.
        self._is_admitted = False
        self.round_jumps: Counter[int] = Counter()  # By partition. A jump invalidates a catch-up in progress.
        self.on_new_voter_id: Callable[[], None] = lambda: None
        for key, encoded in store.scan(PARTITION_KEY, PARTITION_KEY + b"\xff"):
            self._partitions[int.from_bytes(key[-PREFIX_BYTES:], "big")] = msgpack.decode(encoded, type=PartitionVote)
        self._first_vouched_terms = Counter({number: vote.promised for number, vote in self._partitions.items()})
        saved = store.get(VOTER_KEY)
        self._voter = msgpack.decode(saved, type=_Voter) if saved else self._draw_voter_id()
        self._salvage = self._load_salvage()

    @property
    def voter_id(self) -> int:
        return self._voter.voter_id

    @property
    def highest_term(self) -> int:
        return max((partition.promised for partition in self._partitions.values()), default=0)

    def promised(self, partition: int) -> int:
        return self._partitions[partition].promised

    def promises(self, partitions: list[int]) -> Iterable[int]:
        return map(attrgetter("promised"), map(self._partitions.__getitem__, partitions))

    def first_vouched_terms(self, partitions: list[int]) -> Iterable[int]:
        """Return the term from which on this voter has stored every register before it promised any later term."""
        return map(self._first_vouched_terms.__getitem__, partitions)

    def horizon_ms(self, partition: int) -> int:
        return self._partitions[partition].horizon_ms

    def promise_fsync(self, key: bytes) -> int:
        """Return the fsync of the promise and the horizon of a storage key's partition, or 0 if they are on disk."""
        return self._store.syncs.unsynced.get(PARTITION_KEY + key[:PREFIX_BYTES], 0)

    def vote_fsync(self, key: bytes) -> int:
        """Return the fsync after which this node's vote on a storage key survives a power cut."""
        unsynced = self._store.syncs.unsynced
        return max(unsynced.get(key, 0), self.promise_fsync(key)) if unsynced else 0

    def is_complete(self, partition: int) -> bool:
        return self._partitions[partition].majority > 0

    def gaps(self, partition: int) -> KeyRanges:
        """Return the lost key ranges of a copy that is otherwise complete, or () for any other copy."""
        return self._salvage.gaps.get(partition, ())

    def is_admitted(self, placement: Placement) -> bool:
        """Return True if the layout names this store's voter ID."""
        return (placement.me, self.voter_id) in placement.view.layout.voter_ids

    def can_vote(self, partition: int, placement: Placement) -> bool:
        if not (self._is_admitted and placement.view.is_verified):
            return False
        if partition in placement.read_here:
            return self._partitions[partition].majority > 0
        return placement.takes_over(partition)

    def incomplete(self, placement: Placement) -> list[int]:
        """Return the partitions in which this node must catch up."""
        if not self._is_active:
            return []
        owned = (number for number in range(placement.partitions) if _is_acceptor(number, placement))
        return [number for number in owned if not (self._is_admitted and self.is_complete(number))]

    def voting_in(self, partitions: list[int], placement: Placement) -> list[int]:
        """Return those partitions for which `can_vote` is true. It is the same for all complete copies."""
        served = list(filter(placement.read_here.__contains__, partitions))
        if (
            served
            and not placement.changing
            and all(map(attrgetter("majority"), map(self._partitions.__getitem__, served)))
        ):
            return served if self.can_vote(served[0], placement) else []
        return [each for each in partitions if self.can_vote(each, placement)]

    def not_voting(self, placement: Placement) -> tuple[int, ...]:
        """Return the partitions in which this node must catch up or be admitted before it votes."""
        return tuple(
            each for each in self.incomplete(placement) if each in placement.read_here or not self._is_admitted
        )

    def promise(self, partition: int, term: int) -> None:
        """Promise to accept no term below `term`."""
        if term > self._partitions[partition].promised:
            self._partitions[partition].promised = term
            self._save(partition)

    def on_stored(self, partition: int, term: int) -> None:
        """Promise the term of a stored register. If a later term is promised, the register may be uncommitted."""
        if self._first_vouched_terms[partition] <= term < self._partitions[partition].promised:
            self._first_vouched_terms[partition] = term + 1
        self.promise(partition, term)

    def raise_horizon(self, partition: int, horizon_ms: int) -> None:
        if horizon_ms > self._partitions[partition].horizon_ms:
            self._partitions[partition].horizon_ms = horizon_ms
            self._save(partition)

    def complete(self, partition: int, placement: Placement) -> None:
        """Record that the local copy has every register, promise and horizon that a majority has."""
        self._restart_vouching(partition, majority_of(placement.readers[partition]))
        self._forget_gaps(partition)
        self._save_salvage()

    def can_reap(self, partition: int, register: Header, placement: Placement) -> bool:
        """Return True if this node may confirm a register for reaping.

        A tombstone from an earlier term may be uncommitted even if every owner has a copy, and a later proposal could
        then restore the value.
        """
        is_current = register.term == self.promised(partition)
        return not (register.version or register.sweep_at_ms) and is_current and self.can_vote(partition, placement)

    def adopt(self, placement: Placement, before: Placement | None) -> None:
        """Apply a view's layout."""
        layout = placement.view.layout
        self._placement = placement if layout.has_linearizable("creating", "active") else None
        self._is_active = layout.has_linearizable("active")
        self._is_admitted = self._is_active and self.is_admitted(placement)
        if not self._placement or self._voter.layout == placement.layout:
            return
        for number in range(placement.partitions):
            majority = self._majority_under(number, placement, before)
            if majority and self.gaps(number):
                self._salvage.majorities[number] = majority
            else:
                self._forget_gaps(number)
                self._restart_vouching(number, majority)
        if self._is_admitted:
            self._salvage.former_ids = ()
        self._voter.layout = placement.layout
        self._store.put(VOTER_KEY, msgpack.encode(self._voter), synced=True)
        self._save_salvage()

    def on_salvaged(self, gaps: KeyRanges) -> None:
        """Withdraw the votes in the key ranges that a salvage has lost. Call this before the first `adopt`."""
        lost = {number: part for number in self._partitions if (part := intersect(gaps, [partition_range(number)]))}
        if not lost:
            return
        for number, part in lost.items():
            if majority := self._saved_majority(number):
                self._salvage.gaps[number] = self.gaps(number) + part
                self._salvage.majorities[number] = majority
                self._restart_vouching(number, 0)
        self._salvage.former_ids += (self.voter_id,)
        self._voter.voter_id = self._draw_voter_id().voter_id
        self._store.put(VOTER_KEY, msgpack.encode(self._voter), synced=True)
        self._save_salvage()

    def on_round_jump(self, partition: int, placement: Placement, *, has_records: bool) -> None:
        """Handle proof that the local copy missed a whole reaping pass. The caller quarantines its records."""
        self.round_jumps[partition] += 1
        if self._saved_majority(partition) or (has_records and self.can_vote(partition, placement)):
            self.reincarnate()

    def reincarnate(self) -> None:
        """Stop voting until the node has been readmitted and has caught up, because votes may have been lost."""
        self._voter, self._is_admitted = self._draw_voter_id(), False
        self._salvage = _Salvage(self._salvage.voter)
        self._save_salvage()
        for number in self._partitions:
            self._restart_vouching(number, 0)
        if self._store.get(VOTER_KEY) is not None:
            self._store.put(VOTER_KEY, msgpack.encode(self._voter), synced=True)
        if self._placement:
            self.adopt(self._placement, None)
            self.on_new_voter_id()

    def _majority_under(self, number: int, placement: Placement, before: Placement | None) -> int:
        """Return `PartitionVote.majority` under a new layout."""
        saved, majority = self._saved_majority(number), majority_of(placement.readers[number])
        if not _is_acceptor(number, placement):
            return 0
        if not self._is_active:  # No register exists yet, and activation will name the current voter ID.
            return majority
        if placement.takes_over(number) and not (before and placement.continues_move(number, before)):
            return 0
        named = placement.view.layout.voter_ids
        is_known = self._is_admitted or any((placement.me, each) in named for each in self._salvage.former_ids)
        # A smaller majority, after a forced removal, need not overlap the majorities that accepted earlier writes.
        return majority if is_known and 0 < saved <= majority else 0

    def _saved_majority(self, number: int) -> int:
        return self._salvage.majorities.get(number, self._partitions[number].majority)

    def _forget_gaps(self, number: int) -> None:
        self._salvage.gaps.pop(number, None)
        self._salvage.majorities.pop(number, None)

    def _load_salvage(self) -> _Salvage:
        salvage = load_state(self._store, SALVAGE_KEY, _Salvage)
        is_current = salvage.voter == self._voter and not any(map(self.is_complete, salvage.gaps))
        return salvage if is_current else _Salvage(salvage.voter)

    def _save_salvage(self) -> None:
        if self._salvage.gaps or self._salvage.former_ids:
            self._salvage.voter = self._voter
            self._store.put(SALVAGE_KEY, msgpack.encode(self._salvage), synced=True)
        elif self._salvage.voter:
            self._salvage.voter = None
            self._store.delete(SALVAGE_KEY)

    def _draw_voter_id(self) -> _Voter:
        self.nonce += 1
        return _Voter(self.nonce % 2**62 + 1)

    def _restart_vouching(self, partition: int, majority: int) -> None:
        """Set the majority after a new layout or a catch-up. Other voters may have formed the earlier quorums."""
        self._first_vouched_terms[partition] = self.promised(partition)
        if majority != self._partitions[partition].majority:
            self._partitions[partition].majority = majority
            self._save(partition, synced=True)

    def _save(self, partition: int, *, synced: bool = False) -> None:
        key = PARTITION_KEY + partition.to_bytes(PREFIX_BYTES, "big")
        self._store.put(key, msgpack.encode(self._partitions[partition]), synced=synced)
        self._store.syncs.request(key)


def _is_acceptor(partition: int, placement: Placement) -> bool:
    return partition in placement.read_here or placement.takes_over(partition)
