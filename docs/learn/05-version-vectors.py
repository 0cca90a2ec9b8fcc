"""Add one item to a shopping cart on each side of a network partition."""

from zdynamo.testkit import simulate


def add(db, item):
    found = db.get("cart")
    # The context makes the put replace only the version that was read.
    db.put("cart", [*found.value, item], context=found.context)


def stored(node):
    copy = sim.replicas("cart")[node]
    vector = " ".join(f"{name}:{n}" for name, n in copy.vector.items())
    return f"{copy.values[0]} at {vector}"


for title, conflict in [("Last write wins", "lww"), ("Siblings", "siblings")]:
    print(title)
    buckets = {"default": {"conflict": conflict}}
    sim = simulate(nodes=2, r=1, w=1, buckets=buckets)
    left, right = sim.client(via="a"), sim.client(via="b")
    left.put("cart", ["tea"], w=2)
    print("  start:", stored("a"))

    sim.split("a", "b")
    add(left, "milk")
    add(right, "eggs")
    print("  split:", stored("a"), "and", stored("b"))

    sim.heal()
    found = left.get("cart", r=2)
    union = sorted({item for cart in found.siblings for item in cart})
    left.put("cart", union, context=found.context, w=2)
    print("  healed:", stored("a"))
