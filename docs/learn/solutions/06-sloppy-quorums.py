"""Write on the side with one owner, and read on the side with two."""

from zdynamo.testkit import simulate

sim = simulate(nodes=5, n=3, r=2, w=2)
first, *others = sim.owners("cart")
writer, reader = sim.client(via=first), sim.client(via=others[0])
writer.put("cart", "old", w=3)

sim.split(others, [name for name in sim.names if name not in others])
writer.put("cart", "new")

print(reader.get("cart").value)
