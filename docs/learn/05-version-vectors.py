"""Add one item to a shopping cart on each side of a network partition."""

from zdynamo.testkit import simulate


def add(db, item):
    found = db.get("cart")
    # The context makes the put replace only the version that was read.
    db.put("cart", [*found.value, item], context=found.context)


def merge(carts):
    return sorted({item for cart in carts for item in cart})


for title, conflict in [("Last write wins", "lww"), ("Siblings", "siblings")]:
    print(title)
    buckets = {"default": {"conflict": conflict}}
    sim = simulate(nodes=2, r=1, w=1, buckets=buckets)
    left, right = sim.client(via="a"), sim.client(via="b")
    left.put("cart", ["tea"], w=2)
    print("  start:", left.get("cart").value)

    sim.split("a", "b")
    add(left, "milk")
    add(right, "eggs")
    print("  split:", left.get("cart").value, "and", right.get("cart").value)

    sim.heal()
    found = left.get("cart", r=2)
    left.put("cart", merge(found.siblings), context=found.context, w=2)
    print("  healed:", left.get("cart").value)
