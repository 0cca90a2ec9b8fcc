"""Kill the seed, and add a node through another member."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3)  # Nodes b and c have joined through a.
sim.kill("a")
sim.join("d", via="c")
sim.run_until(lambda: sim.state("d", "a") == "down")

print(sim.members("d"))
