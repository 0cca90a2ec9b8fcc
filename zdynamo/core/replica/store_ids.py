"""Store IDs, which tell a reverted store from a volume that returns. Both lack the marks that peers have heard.

A snapshot has the ID of the store that made those marks, so it has lost writes that this store acknowledged. A volume
that returns has all of its own writes: the marks are those of the empty store, backup or copy that stood in for it.

A `Hello` announces the sender's store ID together with the first mark of its process. The peer returns the ID that
belongs to the mark that it has heard. A process of 0.13 announces none, so its marks identify no store.

A copied, restored or salvaged store takes a new ID, so that its original can return. It keeps the original's ID and
marks, for a member that returns later.
"""

from msgspec import Struct
from msgspec.msgpack import encode

from zdynamo.core.replica.journal import Heard
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Hello

KEY = OWN_KEYS + b"store-ids"
ORIGINALS_MAX = 8  # The IDs of earlier originals are forgotten, and prove nothing.


class _SavedIds(Struct, array_like=True):
    own: int = 0
    peers: dict[NodeId, dict[int, int]] = {}  # By first mark, for the process that was heard and for the latest one.
    originals: list[int] = []  # The IDs of the stores that this one was copied from.
    forgotten_marks: dict[int, int] = {}  # See `Marks.forget`. They are kept here because this row rarely changes.
    unsent: dict[NodeId, list[tuple[int, int]]] = {}  # See `Marks._save_unsent`.


class StoreIds:
    """The ID of this store, and those of its peers' stores."""

    def __init__(self, store: Store, heard: Heard, first_mark: int, span: int) -> None:
        """The caller keeps `heard` current. The marks of a process exceed its first mark by less than `span`."""
        self._store = store
        self._heard = heard
        self._span = span
        self._first_mark = first_mark
        self._has_news = False
        self._saved = load_state(store, KEY, _SavedIds)
        self._saved.own = self._saved.own or first_mark
        self.forgotten_marks = self._saved.forgotten_marks
        self.unsent = self._saved.unsent

    @property
    def own(self) -> int:
        return self._saved.own

    def renew(self) -> None:
        """Take a new ID, because this store is a copy, a backup or a salvage, whose original may return."""
        self._saved.originals = [*self._saved.originals, self.own][-ORIGINALS_MAX:]
        self._saved.own = self._first_mark
        self.stage()

    def is_own(self, store_id: int) -> bool:
        """Return True for the ID of this store, or of one that it was copied from."""
        return store_id in (self.own, *self._saved.originals)

    def heard_from(self, peer: NodeId) -> int:
        """Return the ID of the store that made the peer's heard mark, or 0 if it is unknown."""
        return next(iter(self._heard_process(peer).values()), 0)

    def on_hello(self, peer: NodeId, hello: Hello, placement: Placement) -> None:
        self._saved.peers[peer] = self._heard_process(peer) | {hello.first_mark: hello.store_id}
        self._has_news |= peer in placement.members

    def stage_news(self) -> None:
        """Add the IDs from recent handshakes to a commit that writes anyway, so that no handshake costs an fsync."""
        if self._has_news:
            self._has_news = False
            self.stage()

    def on_view(self, placement: Placement) -> None:
        placement.drop_former_members(self._saved.peers)
        placement.drop_former_members(self.unsent)
        self.stage()

    def _heard_process(self, peer: NodeId) -> dict[int, int]:
        _, mark = self._heard.get(peer, (0, 0))
        return {first: each for first, each in self._saved.peers.get(peer, {}).items() if 0 < mark - first < self._span}

    def stage(self) -> None:
        """Stage the row if it has changed."""
        if self._store.disk_space != "none" and (row := encode(self._saved)) != self._store.get(KEY):
            self._store.put(KEY, row)
