"""Provisional pages, which a node sends in transfers and pushes while a member may have proof that it was reverted.

For each member without a handshake, such a page carries an ID, which the receiver stores with the proof that its copy
is intact (`transfer/losses.py`). That member's next `Hello` decides:

- If it proves a reversion, the ID is *revoked*. This node then refills its own copies, and its requests list the ID.
- Otherwise the ID is *confirmed*, and this node's `Hello` lists it. The receivers forget it, because a snapshot of this
  store may still have it, and a later reversion must not revoke pages that were correct.
"""

import xxhash
from msgspec import Struct
from msgspec.msgpack import encode

from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.protocol.cluster import NodeId

KEY = OWN_KEYS + b"provisional"
IDS_MAX = 128  # The length of each list of IDs. Earlier ones are forgotten, and revoke or confirm nothing.


class _SavedPages(Struct, array_like=True):
    undecided: dict[NodeId, int] = {}  # By the member whose `Hello` is outstanding.
    revoked: tuple[int, ...] = ()


class ProvisionalPages:
    """The IDs of this store's provisional pages. A commit that changes them blocks for its fsync."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._saved = load_state(store, KEY, _SavedPages)
        self.confirmed: tuple[int, ...] = ()

    @property
    def revoked(self) -> tuple[int, ...]:
        return self._saved.revoked

    def issue(self, members: list[NodeId], salt: str) -> tuple[int, ...]:
        """Return the IDs for a page that `members` may disprove. `salt` must differ between calls and resumptions."""
        undecided = self._saved.undecided
        if new := [member for member in members if member not in undecided]:
            undecided |= {member: xxhash.xxh3_64_intdigest(f"{member} {salt}".encode()) for member in new}
            self._stage()
        return tuple(undecided[member] for member in members)

    def decide(self, member: NodeId, *, is_reverted: bool) -> None:
        """Revoke or confirm the pages that have awaited a member."""
        if (page_id := self._saved.undecided.pop(member, None)) is None:
            return
        if is_reverted:
            self._saved.revoked = (*self.revoked, page_id)[-IDS_MAX:]
        else:
            self.confirmed = (*self.confirmed, page_id)[-IDS_MAX:]
        self._stage()

    def on_view(self, placement: Placement) -> None:
        placement.drop_former_members(self._saved.undecided)

    def _stage(self) -> None:
        if self._store.disk_space != "none":
            self._store.put(KEY, encode(self._saved), synced=True)
