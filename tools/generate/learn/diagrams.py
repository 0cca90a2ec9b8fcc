"""The diagram of each chapter, drawn from a script's variables and its simulated cluster `sim`.

Diagrams show only facts that do not depend on the seed, so that most changes to the protocol leave them unchanged.
"""

import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from generate.learn.svg import COLUMN, LINE, MARGIN, WIDTH, Drawing, Point, polar

from zdynamo.testkit import Message, SimulatedCluster, StoredCopy

Variables = dict[str, Any]
Label = tuple[str, str]  # A line of text and its colour.

FULL_WIDTH = WIDTH - 2 * MARGIN
GAP = 6  # Between the boxes in a row.
NODE_COLOURS = {"a": "blue", "b": "green", "c": "purple", "d": "orange"}
STATE_COLOURS = {"alive": "green", "unreachable": "orange", "down": "red"}
TIMELINE_MS = 70


class Diagram(NamedTuple):
    """A drawing function and its legend. If `shows_steps` is False, only the last step of each run is shown."""

    draw: Callable[[Variables], Drawing]
    legend: str
    shows_steps: bool = True


def draw_node(
    drawing: Drawing, sim: SimulatedCluster, name: str, centre: Point, size: Point, labels: Sequence[Label] = ()
) -> None:
    """Draw a node as a box with its name above the labels. The box of a stopped node is dashed."""
    x, top = centre[0], centre[1] - size[1] / 2 + 14
    if name in sim.simulation.nodes:
        drawing.box(centre, size)
        drawing.text((x, top), name, style="bold")
    else:
        drawing.box(centre, size, "paper", "red", "dashed")
        drawing.text((x, top), f"{name} (dead)", "red", style="bold")
    for number, (text, colour) in enumerate(labels, 1):
        drawing.text((x, top + number * LINE), text, colour)


def columns(sim: SimulatedCluster, width: int) -> tuple[dict[str, float], float]:
    """Return the horizontal centre of each node in a row, and the width of a node."""
    pitch = (width + GAP) // len(sim.names)
    return {name: number * pitch + (pitch - GAP) / 2 for number, name in enumerate(sim.names)}, pitch - GAP


def draw_keys(variables: Variables, full_width: int = COLUMN) -> Drawing:
    """Draw the nodes in a row, each with one square for each of twelve keys."""
    sim, drawing = variables["sim"], Drawing(84, full_width)
    centres, width = columns(sim, drawing.width)
    for name, x in centres.items():
        draw_node(drawing, sim, name, (x, 42), (width, 84))
        for number, key in enumerate(variables["keys"]):
            at = x + 16 * (number % 4 - 1.5), 36 + 16 * (number // 4)
            copy = sim.replicas(key).get(name)
            colour = "orange" if copy and copy.hints else "blue"
            drawing.box(at, (10, 10), *((colour, colour) if copy else ("paper", "grey")))
            if copy and copy.hints:
                drawing.box(at, (4, 4), "paper", "")
    return drawing


draw_wide_keys = partial(draw_keys, full_width=FULL_WIDTH)


def labels_of(copy: StoredCopy | None) -> list[Label]:
    if copy is None:
        return [("empty", "grey")]
    texts = [", ".join(value) if isinstance(value, list) else value for value in copy.values]
    labels = [(text, "orange" if text == "old" else "blue") for text in sorted(texts)] or [("tombstone", "purple")]
    return labels + [(f"hint for {owner}", "orange") for owner in copy.hints]


def draw_copies(key: str, variables: Variables, bucket: str = "default") -> Drawing:
    """Draw the nodes in a row, each with its copy of one key."""
    sim = variables["sim"]
    drawing = Drawing(66, COLUMN if len(sim.names) <= 3 else FULL_WIDTH)
    centres, width = columns(sim, drawing.width)
    for name, x in centres.items():
        draw_node(drawing, sim, name, (x, 33), (width, 66), labels_of(sim.replicas(key, bucket=bucket).get(name)))
    return drawing


def draw_receipts(variables: Variables) -> Drawing:
    """Draw the nodes in a row, each with the order that gets can see, and its receipt."""
    sim = variables["sim"]
    drawing = Drawing(66)
    centres, width = columns(sim, drawing.width)
    for name, copy in sim.replicas("order").items():
        values = [value for value in copy.values if value not in copy.hidden]
        labels = [(value, "blue" if value == "shipped" else "orange") for value in values]
        labels += [("receipt", "green")] * copy.receipts
        if sim.processes[name] == "paused":
            labels.append(("frozen", "grey"))
        draw_node(drawing, sim, name, (centres[name], 33), (width, 66), labels)
    return drawing


def draw_accounts(variables: Variables) -> Drawing:
    """Draw the nodes in a row, each with both balances and their intents."""
    sim, drawing = variables["sim"], Drawing(66)
    centres, width = columns(sim, drawing.width)
    for name, x in centres.items():
        copies = {key: sim.replicas(key, bucket="bank")[name] for key in ("alice", "bob")}
        labels = [
            (f"{key} {copy.values[0]} ({copy.intent[0]})", "orange")
            if copy.intent
            else (f"{key} {copy.values[0]}", "blue")
            for key, copy in copies.items()
        ]
        draw_node(drawing, sim, name, (x, 33), (width, 66), labels)
    return drawing


def draw_acquaintances(variables: Variables) -> Drawing:
    """Draw four nodes in a square, and connect those that know each other."""
    sim, drawing = variables["sim"], Drawing(170)
    centres = dict(zip(sim.names, [(60, 24), (COLUMN - 60, 24), (60, 146), (COLUMN - 60, 146)], strict=True))
    for one, other in itertools.combinations(sim.names, 2):
        if one in sim.members(other) and other in sim.members(one):
            drawing.line(centres[one], centres[other], "blue")
    for name, centre in centres.items():
        draw_node(drawing, sim, name, centre, (116, 48), [(f"knows {' '.join(sim.members(name))}", "blue")])
    return drawing


def draw_triangle(sim: SimulatedCluster, labels: Mapping[str, Sequence[Label]]) -> Drawing:
    """Draw three nodes and their links."""
    drawing = Drawing(120)
    centres = {"a": (62, 24), "b": (COLUMN / 2, 96), "c": (COLUMN - 62, 24)}
    for one, other in itertools.combinations(sim.names, 2):
        is_cut = (one, other) in sim.simulation.network.cut
        drawing.line(centres[one], centres[other], *(("red", "dashed") if is_cut else ("grey", "")))
    for name, centre in centres.items():
        draw_node(drawing, sim, name, centre, (124, 48), labels.get(name, ()))
    return drawing


def draw_opinions(variables: Variables) -> Drawing:
    sim = variables["sim"]
    states = {observer: sim.state(observer, "c") for observer in "ab"}
    return draw_triangle(sim, {name: [(f"c is {state}", STATE_COLOURS[state])] for name, state in states.items()})


def draw_ring(variables: Variables) -> Drawing:
    """Draw each partition's former owner on an inner ring, and its new owner, if it has one, on an outer ring."""
    before, after = (variables[moment][variables["title"]] for moment in ("before", "after"))
    drawing, centre, step = Drawing(290), (COLUMN / 2, 145), 2 * math.pi / len(before)
    for partition, owner in sorted(before.items()):
        start = partition * step - math.pi / 2
        rings = [(owner, 86)] + [(after[partition], 118)] * (after[partition] != owner)
        for name, inner in rings:
            corners = [(inner, 0.06), (inner + 26, 0.06), (inner + 26, 0.94), (inner, 0.94)]
            drawing.polygon([polar(centre, r, start + part * step) for r, part in corners], NODE_COLOURS[name])
            drawing.text(polar(centre, inner + 13, start + step / 2), name, "paper", style="bold")
    drawing.text(centre, f"{sum(after[each] != before[each] for each in before)} of {len(before)} move", style="title")
    return drawing


def draw_timeline(variables: Variables) -> Drawing:
    """Draw the messages of a put through a and a get through c, with time running to the right."""
    network, messages = variables["sim"].simulation.network, variables["traces"][variables["title"]]
    lanes = {name: 10 + 38 * number for number, name in enumerate(("writer", "a", "b", "c", "reader"))}
    drawing = Drawing(194, FULL_WIDTH)

    def point(ms: int, lane: str) -> Point:
        return 64 + 8.6 * ms, lanes[lane]

    for lane, level in lanes.items():
        drawing.text((48, level), lane, anchor="end", style="bold")
        drawing.line((56, level), point(TIMELINE_MS, lane), "rule")
    for ms in range(0, TIMELINE_MS + 1, 10):
        drawing.text((point(ms, "a")[0], 186), f"{ms} ms", "grey")
    for message in messages:
        is_read = message.kind in ("Get", "FetchReplica", "ReplicaFetched", "Found")
        link = message.sender, message.target
        sender, target = (("reader" if is_read else "writer") if end == "client" else end for end in link)
        sent_ms = message.sent_at_ms - messages[0].sent_at_ms
        arrived_ms = sent_ms + network.slow.get(link, network.delay_ms)[0]
        colour = "orange" if is_read else "blue"
        if arrived_ms <= TIMELINE_MS:
            drawing.arrow(point(sent_ms, sender), point(arrived_ms, target), colour)
        if label := {"Done": "stored", "Found": repr(variables["found"].value)}.get(message.kind):
            x, y = point(arrived_ms, target)
            drawing.text((x + 2, y + (-12 if is_read else 12)), label, colour, anchor="start", style="bold")
    return drawing


def draw_versions(variables: Variables) -> Drawing:
    """Draw a row of the cart's distinct versions for each step so far, with arrows from the versions they replace."""
    rows: list[list[StoredCopy]] = variables.setdefault(f"versions of {variables['title']}", [])
    rows.append(list({repr(copy): copy for copy in variables["sim"].replicas("cart").values()}.values()))
    drawing = Drawing(84 * len(rows) - 36)
    placed = [
        [(copy, COLUMN // len(row) * (number + 0.5), 84 * level) for number, copy in enumerate(row)]
        for level, row in enumerate(rows)
    ]
    for copy, x, top in itertools.chain(*placed):
        drawing.box((x, top + 24), (140, 48))
        drawing.text((x, top + 14), labels_of(copy)[0][0], "blue", style="bold")
        drawing.text((x, top + 14 + LINE), " ".join(f"{name}:{counter}" for name, counter in copy.vector.items()))
    for older, newer in itertools.pairwise(placed):
        for (old, old_x, old_top), (new, x, top) in itertools.product(older, newer):
            if all(new.vector.get(name, 0) >= counter for name, counter in old.vector.items()):
                drawing.arrow((old_x + (x - old_x) / 4, old_top + 48), (x - (x - old_x) / 4, top))
    return drawing


def draw_tree(sim: SimulatedCluster, keys: Sequence[str]) -> Drawing:
    """Compare the Merkle trees of a and b. Draw the path to the one differing key, and its neighbours."""
    (key,) = (key for key in keys if sim.replicas(key)["a"] != sim.replicas(key)["b"])
    ours, theirs = (sim.simulation.nodes[name].node.replica.partitions.trees for name in "ab")
    (partition,) = (number for number in ours if ours[number].root != theirs[number].root)
    (leaf,) = ours[partition].differing(theirs[partition].encoded) or {}
    leaves = len(ours[partition].encoded) // 8
    levels = [
        ("1 hash", ["all roots"], 0),
        (f"{len(ours)} roots", [f"partition {number}" for number in range(len(ours))], partition),
        (f"{leaves:,} leaves", [f"leaf {number}" for number in range(leaves)], leaf),
        ("keys", [key], 0),
    ]
    drawing, middle = Drawing(72 * len(levels) - 28, FULL_WIDTH), FULL_WIDTH / 2 + 44
    for level, (title, names, differing) in enumerate(levels):
        top = 72 * level
        drawing.text((0, top + 22), title, anchor="start", style="bold")
        for number in range(max(differing - 3, 0), min(differing + 4, len(names))):
            offset = number - differing
            if abs(offset) == 3:
                drawing.text((middle + 94 * offset, top + 22), "...", "grey")
                continue
            x, colour = middle + 108 * offset, "grey" if offset else "orange"
            if level:
                drawing.line((middle, top - 28), (x, top), colour)
            drawing.box((x, top + 22), (98, 44), stroke=colour)
            drawing.text((x, top + 13), names[number])
            drawing.text((x, top + 13 + LINE), "equal" if offset else "differs", colour, style="" if offset else "bold")
    return drawing


def draw_exchange(variables: Variables) -> Drawing:
    """Draw the requests and responses of anti-entropy, up to the first transfer. Without any, draw the tree."""
    messages: list[Message] = variables["traces"][variables["title"]]
    if not messages:
        return draw_tree(variables["sim"], variables["keys"])
    end = [message.kind for message in messages].index("RecordsSwapped") + 1
    hashes = iter(["one root per partition", "the leaves of the differing partition", "the same leaves again"])
    questions = iter(["hash of all roots", "root of the differing partition", "the same root again"])
    labels = {
        "CompareKeys": "number of the differing leaf",
        "LeafKeys": "keys and hashes in that leaf",
        "SwapRecords": "the differing value",
        "RecordsSwapped": "stored",
    }
    drawing, sides = Drawing(40 + 30 * end, FULL_WIDTH), {"a": 130, "b": FULL_WIDTH - 130}
    for name, x in sides.items():
        drawing.line((x, 28), (x, drawing.height), "rule")
        draw_node(drawing, variables["sim"], name, (x, 14), (64, 28))
    for number, message in enumerate(messages[:end]):
        label = labels.get(message.kind) or next(hashes if message.kind == "Hashes" else questions)
        size = round(message.size / 1_000)
        y, colour = 60 + 30 * number, "orange" if size else "blue"
        drawing.arrow((sides[message.sender], y), (sides[message.target], y), colour)
        drawing.text((FULL_WIDTH / 2, y - 11), f"{label} ({size} kB)" if size else label, colour)
    return drawing


KEYS = "Each square is one key. A filled square is stored on that node."
DIAGRAMS = {
    "01-gossip": Diagram(draw_acquaintances, "A line connects two nodes that know each other.", False),
    "02-consistent-hashing": Diagram(
        draw_ring,
        "Inner ring: the owner before d joins. Outer ring: the new owner of each partition that moves.",
        False,
    ),
    "03-replication": Diagram(draw_keys, KEYS),
    "04-quorums": Diagram(draw_timeline, "Blue arrows belong to the put, and orange arrows to the get.", False),
    "05-version-vectors": Diagram(
        draw_versions,
        "Each box is a version of the cart, with its vector. An arrow leads to a version that replaces it.",
        False,
    ),
    "06-sloppy-quorums": Diagram(partial(draw_copies, "cart"), "Each node's copy of the key after the put.", False),
    "07-hinted-handoff": Diagram(draw_wide_keys, f"{KEYS} An orange square also has a hint."),
    "08-read-repair": Diagram(draw_keys, KEYS),
    "09-merkle-trees": Diagram(
        draw_exchange, "Messages are in order from top to bottom. Those without a size are under 1 kB.", False
    ),
    "10-failure-detection": Diagram(draw_opinions, "A dashed line is a cut link."),
    "11-tombstones": Diagram(partial(draw_copies, "secret"), "Each box shows that node's copy of the key."),
    "12-consensus": Diagram(
        partial(draw_copies, "lock", bucket="locks"), "Each box shows that node's copy of the lock."
    ),
    "13-data-types": Diagram(
        partial(draw_copies, "cart", bucket="carts"), "Each box shows that node's copy of the cart."
    ),
    "14-adding-a-node": Diagram(draw_wide_keys, KEYS),
    "15-retries": Diagram(draw_receipts, "Each box shows that node's copy of the order, without hidden attempts."),
    "16-transactions": Diagram(draw_accounts, "Each box shows that node's balances. An intent is in parentheses."),
}
