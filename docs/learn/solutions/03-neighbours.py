"""Count the groups of three nodes that store every copy of some partition."""

from zdynamo.testkit import simulate

for title in ("Scattered", "Neighbours"):
    without = ["neighbour_placement"] if title == "Scattered" else []
    sim = simulate(nodes=6, partitions=256, without=without)
    groups = len({frozenset(owners) for owners in sim.ring().owners})
    print(f"{title}: {groups} of 20 lose about {1 / groups:.0%} of the keys")
