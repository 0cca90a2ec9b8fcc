"""Write twelve of node c's keys while c is down, and restart c."""

from zdynamo.testkit import simulate

others = ["read_repair", "anti_entropy"]  # They would hide the effect.
runs = {
    "Without hinted handoff": ["hinted_handoff", *others],
    "With hinted handoff": others,
}


def report(event):
    nodes = [(key, node) for key in keys for node in sim.replicas(key)]
    on_c = sum(node == "c" for key, node in nodes)
    on_fallbacks = sum(node not in sim.owners(key) for key, node in nodes)
    print(f"  {event}: {on_c} keys on c, {on_fallbacks} on fallbacks")


for title, without in runs.items():
    print(title)
    sim = simulate(nodes=5, without=without)
    candidates = [f"key-{number}" for number in range(50)]
    keys = [key for key in candidates if "c" in sim.owners(key)][:12]
    sim.kill("c")
    sim.wait_until_down("c")

    sim.client().put_many(dict.fromkeys(keys, "value"))
    sim.run(100)  # Let the third copies arrive.
    report("c is down")

    sim.start("c")
    sim.run(2_000)
    report("c is back")
