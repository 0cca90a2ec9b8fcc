"""Lose the node that stores a hint before the hint's target returns."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3, without=["read_repair", "anti_entropy"])
sim.kill("c")
sim.wait_until_down("c")
sim.client(via="a").put("key", "value")

sim.kill("a")
sim.start("c")
sim.run(2_000)

print("The key is on", *sim.replicas("key"))
