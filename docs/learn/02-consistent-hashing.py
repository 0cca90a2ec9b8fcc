"""Add a fourth node, and count the partitions that move."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3, n=1, partitions=32)  # n=1 stores each key once.
keys = [f"key-{number}" for number in range(200)]
sim.client().put_many(dict.fromkeys(keys, "value"))


def placements():
    """Return each partition's node by the formula, and on the disks."""
    modulo = {part: sim.names[part % len(sim.names)] for part in range(32)}
    stored = {sim.partition(k): node for k in keys for node in sim.replicas(k)}
    return {"Modulo": modulo, "Consistent hashing": stored}


before = placements()
sim.join("d")
sim.wait_until_ready()
# Wait until the former owners have deleted their copies.
sim.run_until(lambda: all(len(sim.replicas(key)) == 1 for key in keys))
after = placements()

for title, old in before.items():
    moves = [node for part, node in after[title].items() if node != old[part]]
    print(title)
    print(f"  {len(moves)} of 32 partitions move to", *sorted(set(moves)))
