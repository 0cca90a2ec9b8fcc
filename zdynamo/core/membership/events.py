"""What happens to the membership, what it wants done, and what it starts from."""

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.core.events import LogEvent, Send, Tick, ToRouter
from zdynamo.protocol.client import Refused, Topology
from zdynamo.protocol.cluster import Addresses, Constants, Layout, MemberRecord, NodeId
from zdynamo.protocol.gossip import Gossip
from zdynamo.protocol.internal import View
from zdynamo.protocol.layouts import Ballot, Recall
from zdynamo.protocol.levels import NEWEST, FeatureLevel


class Profile(Struct, frozen=True, kw_only=True):
    """What the configuration says of this node."""

    name: str
    addresses: Addresses
    zone: str
    weight: int
    seeds: tuple[str, ...]
    found: bool
    replaces: str = ""  # the name, address or id of a dead member whose place a new node takes
    buckets_digest: int = 0  # of the bucket table, to compare with the members'; 0: not compared
    quorums: tuple[tuple[int, int], ...] = ()  # R and W of all buckets
    auto_join: bool = True  # it is to own data as soon as it has joined
    bootstrap_level: FeatureLevel = NEWEST  # The level of a cluster that this node creates.
    constants: Constants  # for a cluster that this node founds, and to compare with one that it joins


class SavedVote(Struct, frozen=True):
    """What a node has said about the layout that follows the one it knows."""

    promised: Ballot = Ballot()
    voted: Ballot = Ballot()
    layout: Layout | None = None  # that it has voted for
    recalled: int = 0  # the number of the layout about which it has got back what it had forgotten
    recalls: tuple[Recall, ...] = ()  # The recalls that this node reports with each promise.


class SavedMembership(Struct, frozen=True):
    """What a node keeps of the membership over a restart."""

    node: NodeId = ""
    cluster: str = ""
    generation: int = 0
    constants: Constants | None = None
    records: tuple[MemberRecord, ...] = ()
    layout: Layout | None = None
    took_over: bool = False
    old_copy: int = 0  # see `View`
    vote: SavedVote = SavedVote()
    votes_forgotten_to: int = 0  # on layouts up to this number it may have voted, and not know it any more
    level: FeatureLevel = FeatureLevel()
    fenced: str = ""  # If not empty, the reason why this data directory must never serve again.
    is_rejoining: bool = False  # An operator restored this directory, so it may adopt a later replacement epoch.
    keeps_replicas: bool = False  # See `MemberStatusChange`.

    def may_wait_since(self, before: "SavedMembership") -> bool:
        """Whether all that is new is what members will tell again, or a vote that nobody has heard of yet."""
        return replace(self, records=before.records, vote=before.vote) == before


class SeedAnswered(Struct, frozen=True):
    """A seed has told its topology, or why not."""

    address: str
    answer: Topology | Refused


class Persist(Struct, frozen=True):
    """Save this, fsynced, before any later effect."""

    saved: SavedMembership


class Publish(Struct, frozen=True):
    """Tell all subscribers."""

    message: Gossip


class AskSeed(Struct, frozen=True):
    """Ask the node at a public address for its topology; one of another cluster than ours refuses."""

    address: str
    cluster: str = ""  # ours, if we have one


class NewView(Struct, frozen=True):
    """Show this view to whoever wants it."""

    view: View


class StopNode(Struct, frozen=True):
    """End the whole node; the reason says what to do."""

    reason: str
    has_left: bool = False  # as somebody has wished: all is in order


MembershipEvent = Tick | Gossip | ToRouter | SeedAnswered
MembershipEffect = Persist | Publish | Send | AskSeed | NewView | StopNode | LogEvent


def log_fields(record: MemberRecord, **more: object) -> dict[str, object]:
    """A member, as the log names it."""
    return {"member": record.name, "id": record.id, "address": record.addresses.client, **more}
