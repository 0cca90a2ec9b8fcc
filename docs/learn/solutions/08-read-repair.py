"""Read through a node that has the value, with R=1 and then with R=2."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3, without=["hinted_handoff", "anti_entropy"])
db = sim.client(via="a")
sim.kill("c")
db.put("key", "value")
sim.start("c")
sim.wait_until_ready()

for r in (1, 2):
    db.get("key", r=r)
    sim.run(100)
    print(f"After R={r}, the key is on", *sim.replicas("key"))
