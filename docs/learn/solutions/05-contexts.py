"""Let two clients change the same cart, without and with its context."""

from zdynamo.testkit import simulate

for title, passes_context in [("Without", False), ("With", True)]:
    sim = simulate(nodes=1)
    clients = {"milk": sim.client(), "eggs": sim.client()}
    sim.client().put("cart", ["tea"])

    # Both clients read before either writes.
    found = {item: db.get("cart") for item, db in clients.items()}
    for item, db in clients.items():
        context = found[item].context if passes_context else None
        db.put("cart", [*found[item].value, item], context=context)

    print(f"{title} a context:", *sorted(sim.client().get("cart").siblings))
