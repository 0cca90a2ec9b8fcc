"""Freeze a new node before it has copied its partitions."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3)
db = sim.client(via="a")
keys = [f"key-{number}" for number in range(12)]
db.put_many(dict.fromkeys(keys, "old"))

sim.join("d")
sim.run_until(lambda: sim.ring().step == "taking")
sim.pause("d")
db.put_many(dict.fromkeys(keys, "new"))
sim.run(1_000)
values = {db.get(key).value for key in keys}
print(f"d is frozen: the step is {sim.ring().step}; gets return", *values)

sim.resume("d")
sim.wait_until_ready()
values = {db.get(key).value for key in keys}
print(f"d continues: the step is {sim.ring().step}; gets return", *values)
