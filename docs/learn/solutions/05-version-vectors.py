"""Remove an item on one side of a network partition, and merge by union."""

from zdynamo.testkit import simulate

buckets = {"default": {"conflict": "merge:zdynamo.merge:union"}}
sim = simulate(nodes=2, r=1, w=1, buckets=buckets)
left, right = sim.client(via="a"), sim.client(via="b")
context = left.put("cart", ["tea"], w=2)

sim.split("a", "b")
left.put("cart", [], context=context)
right.put("cart", ["tea", "eggs"], context=context)
sim.heal()

print(left.get("cart", r=2).value)
