"""Let node b miss one write among 200 keys, and wait."""

from zdynamo.testkit import simulate

keys = [f"key-{number}" for number in range(200)]
others = ["hinted_handoff", "read_repair"]  # They would hide the effect.
runs = {
    "Without anti-entropy": ["anti_entropy", *others],
    "With anti-entropy": others,
}
traces = {}

for title, without in runs.items():
    print(title)
    sim = simulate(nodes=2, w=1, partitions=256, without=without)
    db = sim.client(via="a")
    db.put_many(dict.fromkeys(keys, "old " * 2_500), w=2)  # 10 kB each

    sim.kill("b")
    db.put("key-7", "new " * 2_500)
    sim.start("b")

    with sim.trace("anti_entropy") as traces[title]:
        sim.run(3_000)

    copies = [sim.replicas(key) for key in keys]
    print("  different keys:", sum(each["a"] != each["b"] for each in copies))
    size = sum(message.size for message in traces[title])
    print(f"  traffic: about {round(size / 1_000, -1):.0f} kB")
