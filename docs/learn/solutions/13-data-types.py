"""Sell the last item on both sides of a network partition."""

from zdynamo.testkit import simulate

buckets = {"counts": {"conflict": "counter"}}
sim = simulate(nodes=2, r=1, w=1, buckets=buckets)
clients = {name: sim.client(via=name).bucket("counts") for name in "ab"}
clients["a"].counter_add("stock", 1, w=2)

sim.split("a", "b")
for name, db in clients.items():
    if db.get("stock").value > 0:
        print(f"{name} sells one, and has", db.counter_add("stock", -1))
sim.heal()

print("The stock is", clients["a"].get("stock", r=2).value)
