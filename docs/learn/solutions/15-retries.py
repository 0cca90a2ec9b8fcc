"""Repeat a put as a new request, with the context of the first attempt."""

from zdynamo.testkit import simulate

sim = simulate(nodes=3)
stalled, db = sim.client(via="a"), sim.client(via="b")
context = stalled.put("order", "open", w=3)

sim.pause("a")
stalled.submit_put("order", "paid", context=context)
sim.run(200)
paid = db.put("order", "paid", context=context)
db.put("order", "shipped", context=paid)
sim.resume("a")
sim.run(200)

print("The siblings are", *sorted(db.get("order").siblings))
