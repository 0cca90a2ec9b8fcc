"""Remove tea on one side of a network partition, and add eggs on the other."""

from zdynamo.testkit import simulate


def change_list(db, add=(), remove=()):
    found = db.get("cart")
    items = {item for cart in found.siblings for item in cart}  # The union.
    db.put("cart", sorted({*items, *add} - {*remove}), context=found.context)


def change_set(db, add=(), remove=()):
    db.set_update("cart", add=add, remove=remove)


runs = {"Union": ("siblings", change_list), "Set": ("set", change_set)}

for title, (conflict, change) in runs.items():
    print(title)
    buckets = {"carts": {"conflict": conflict}}
    sim = simulate(nodes=2, r=1, w=1, buckets=buckets)
    left, right = (sim.client(via=name).bucket("carts") for name in "ab")
    change(left, add=["jam", "tea"])
    sim.run(100)  # Let the second copy arrive.
    print("  start:", left.get("cart").value)

    sim.split("a", "b")
    change(left, remove=["tea"])
    change(right, add=["eggs"])
    print("  split:", left.get("cart").value, "and", right.get("cart").value)

    sim.heal()
    sim.run(2_000)  # Let the nodes repair each other's copies.
    change(left)  # A list must be merged by a client. A set needs nothing.
    print("  healed:", left.get("cart").value)
