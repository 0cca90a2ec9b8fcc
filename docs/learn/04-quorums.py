"""Write through node a, and immediately read through node c."""

from zdynamo.testkit import simulate

traces = {}

for r, w in [(1, 1), (2, 2)]:
    title = f"R={r}, W={w}"
    sim = simulate(nodes=3, n=3)
    writer, reader = sim.client(via="a"), sim.client(via="c")
    writer.put("price", "old", w=3)
    reader.get("price")  # Open the connection.

    sim.disturb(delay_ms=(5, 5))  # Every message takes 5 ms,
    sim.delay("a", "c", 60, one_way=True)  # except for those from a to c.

    with sim.trace("requests") as traces[title]:
        writer.put("price", "new", w=w)
        found = reader.get("price", r=r)

    sent = {message.kind: message.sent_at_ms for message in traces[title]}
    put_ms = sent["Done"] + 5 - sent["Put"]  # The response takes 5 ms too.
    get_ms = sent["Found"] + 5 - sent["Get"]
    print(title)
    print(f"  the put succeeds after {put_ms} ms")
    print(f"  the get returns {found.value!r} after {get_ms} ms")
