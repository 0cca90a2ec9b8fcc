"""Observe when the nodes remove a tombstone."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3)
db = sim.client(via="a")
db.put("secret", "1234", w=3)
sim.kill("c")
db.delete("secret")

sim.run(30_000)
copies = sim.replicas("secret")
deleted = [name for name, copy in copies.items() if not copy.values]
print("c is down: tombstones on", *deleted)

sim.start("c")
sim.run_until(lambda: not sim.replicas("secret"))
print(f"c is back: {len(sim.replicas('secret'))} records")
