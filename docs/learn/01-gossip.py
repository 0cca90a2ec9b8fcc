"""Start three nodes that know only one address."""

from zdynamo.testkit import simulate

for title, without in [("Without gossip", ["gossip"]), ("With gossip", [])]:
    print(title)
    sim = simulate(nodes=1, without=without)  # Node a starts a new cluster.
    sim.disturb(delay_ms=(5, 5))  # Every message takes 5 ms.

    # They start together, so the table that each copies lists only node a.
    for name in "bcd":
        sim.join(name, via="a")
    sim.run(1_000)  # One second of virtual time passes.

    for name in "abcd":
        print(f"  {name} knows", *sim.members(name))
