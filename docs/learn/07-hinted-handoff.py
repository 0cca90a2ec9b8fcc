"""Write twelve keys while node c is down, and restart c."""

from zdynamo.testkit import simulate

keys = [f"key-{number}" for number in range(12)]
others = ["read_repair", "anti_entropy"]  # They would hide the effect.
runs = {
    "Without hinted handoff": ["hinted_handoff", *others],
    "With hinted handoff": others,
}

for title, without in runs.items():
    print(title)
    sim = simulate(nodes=3, without=without)
    sim.kill("c")
    sim.wait_until_down("c")

    sim.client(via="a").put_many(dict.fromkeys(keys, "value"))
    hints = sum("c" in sim.replicas(key)["a"].hints for key in keys)
    print(f"  c is down: a stores {hints} hints")

    sim.start("c")
    sim.run(2_000)
    stored = sum("c" in sim.replicas(key) for key in keys)
    print(f"  c is back: it stores {stored} of {len(keys)} keys")
