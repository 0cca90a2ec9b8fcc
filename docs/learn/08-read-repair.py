"""Let node c miss twelve writes, and then read four of the keys."""

from zdynamo.testkit import simulate

keys = [f"key-{number}" for number in range(12)]
others = ["hinted_handoff", "anti_entropy"]  # They would hide the effect.
runs = {
    "Without read repair": ["read_repair", *others],
    "With read repair": others,
}


def count_on_c(sim):
    """Inspect the disk directly, because a get would repair it."""
    return sum("c" in sim.replicas(key) for key in keys)


for title, without in runs.items():
    print(title)
    sim = simulate(nodes=3, without=without)
    db = sim.client(via="a")

    sim.kill("c")
    db.put_many(dict.fromkeys(keys, "value"))
    sim.start("c")
    sim.wait_until_ready()
    print(f"  c is back with {count_on_c(sim)} keys")

    found = sum(db.get(key).exists for key in keys[:4])
    sim.run(100)  # Repairs follow the response.
    print(f"  {found} gets succeed; c has {count_on_c(sim)} keys")
