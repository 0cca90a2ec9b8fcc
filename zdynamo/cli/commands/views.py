"""The verbs that show the cluster as one member sees it: members, ring."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from zdynamo.admin.documents import member_document
from zdynamo.admin.ownership import owners_before_and_after, partitions_owned
from zdynamo.admin.snapshot import by_name
from zdynamo.cli.options import DEFAULT_NODES, DEFAULT_TIMEOUT_MS, JsonOption, NodesOption, TimeoutOption, connect
from zdynamo.console import counted, show_json, show_table


def members(
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """List the members, and who of them is alive.

    STATE is the opinion of the node asked; unreachable: others reach the member, that node does not. PHI says how
    suspicious the silence of a member is; OWNS, of how many partitions it has a copy. STATUS, if somebody is not simply
    a member: waiting, until zdynamo join has it own data; leaving, until others have its data.

    Example: zdynamo members --node 127.0.0.1:7400
    """
    with connect(nodes, timeout_ms) as client:
        topology = client.topology()
    owned = partitions_owned(topology.owners)
    documents = [
        {
            **member_document(each),
            "status": each.record.status,
            "phi": each.phi,
            "zone": each.record.zone,
            "owns": owned[each.record.id],
        }
        for each in by_name(topology)
    ]
    if as_json:
        show_json(documents)
        return
    coming_or_going = ("status",) if any(each["status"] != "member" for each in documents) else ()
    columns = ("name", "address", "state", *coming_or_going, "phi", "zone", "owns", "id")
    rows = [{**each, "phi": _phi(each), "zone": each["zone"] or "-"} for each in documents]
    _show(columns, rows, right=("PHI", "OWNS"))


def ring(
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Show each member's share of the ring.

    OWNS: of how many partitions it has a copy; FIRST OF: for how many it is preferred to the other owners. While
    partitions change hands, WILL OWN: how many it has afterwards.

    With --json: the owners of each partition too, by their ids, in order of preference.

    Example: zdynamo ring --json
    """
    with connect(nodes, timeout_ms) as client:
        topology = client.topology()
    partitions, n = topology.constants.partitions, topology.constants.n
    owned = partitions_owned(topology.owners)
    first = Counter(owners[0] for owners in topology.owners if owners)
    _, after = owners_before_and_after(topology.layout)
    will_own = partitions_owned(after)
    shares = [
        {
            **member_document(each),
            "zone": each.record.zone,
            "weight": each.record.weight,
            "owns": owned[each.record.id],
            "will_own": will_own[each.record.id],
            "first_of": first[each.record.id],
            "share": round(owned[each.record.id] / (owned.total() or 1), 4),
        }
        for each in by_name(topology)
    ]
    layout = topology.layout.number
    if as_json:
        show_json({"layout": layout, "partitions": partitions, "n": n, "members": shares, "owners": topology.owners})
        return
    copies = max((len(owners) for owners in topology.owners), default=0)
    print(f"layout {layout}: {counted(partitions, 'partition')}, {copies} of {n} copies each")
    changing = ("will_own",) if topology.layout.step != "rest" else ()
    columns = ("name", "address", "zone", "weight", "owns", *changing, "first_of", "share")
    rows = [{**each, "zone": each["zone"] or "-", "share": f"{each['share']:.1%}"} for each in shares]
    _show(columns, rows, right=("WEIGHT", "OWNS", "WILL OWN", "FIRST OF", "SHARE"))


def _show(columns: Sequence[str], documents: Iterable[dict[str, Any]], right: Sequence[str]) -> None:
    """Print documents as a table with these of their keys."""
    titles = [column.upper().replace("_", " ") for column in columns]
    show_table(titles, [[document[column] for column in columns] for document in documents], right)


def _phi(document: dict[str, Any]) -> str:
    """Of who is down it only grows."""
    return "-" if document["state"] == "down" else f"{document['phi']:.1f}"
