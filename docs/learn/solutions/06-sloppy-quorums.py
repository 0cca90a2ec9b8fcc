"""Put on the side with one owner, and then delete on the side with two."""

from zdynamo.testkit import simulate

sim = simulate(nodes=5, n=3, r=2, w=2, sloppy=True)
first, *others = sim.owners("cart")
writer, deleter = sim.client(via=first), sim.client(via=others[0])
writer.put("cart", "tea", w=3)

sim.split(others, [name for name in sim.names if name not in others])
writer.put("cart", "milk")
deleter.delete("cart")
sim.heal()
sim.run(5_000)

print("The deleted cart contains", deleter.get("cart").value)
