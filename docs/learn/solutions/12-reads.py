"""Read a key twice while a write has reached only one of its owners."""

from zdynamo.testkit import simulate

runs = {"Quorums": {}, "Consensus": {"consistency": "linearizable"}}

for title, settings in runs.items():
    print(title)
    sim = simulate(nodes=3, r=2, w=2, buckets={"prices": settings})
    writer = sim.client(via="a")
    first, second = sim.client(via="a"), sim.client(via="c")
    writer.put("tea", "old", bucket="prices")
    sim.run(100)  # Let the third copy arrive.

    # Node a starts a write, but the network loses its messages to b and c.
    sim.isolate("a")
    writer.submit_put("tea", "new", bucket="prices")  # This does not wait.
    sim.run(20)
    print("  the put of 'new' is in progress")

    # Now a can reach b, and b can reach c. Each pair is a majority.
    sim.heal()
    sim.cut("a", "c")
    found = first.get("tea", bucket="prices")
    print(f"  a and b return {found.value!r}")
    found = second.get("tea", bucket="prices")
    print(f"  then b and c return {found.value!r}")
