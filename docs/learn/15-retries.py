"""Retry a put whose coordinator is frozen, and then let that node resume."""

from zdynamo.testkit import simulate

for title in ("A new request", "The same request"):
    sim = simulate(nodes=3)
    first, second, _ = sim.owners("order")
    retries_by_hand = title == "A new request"
    # With via, a client cannot retry on another node.
    shop = sim.client(via=first) if retries_by_hand else sim.client()
    warehouse = sim.client(via=second)
    shop.put("order", "open", w=3)
    print(title)

    sim.pause(first)
    payment = shop.submit_put("order", "paid")  # Do not wait for it.
    sim.run(200)
    if retries_by_hand:
        payment = sim.client(via=second).submit_put("order", "paid")
    payment.result()
    print(f"  the retry stores {warehouse.get('order').value!r}")

    warehouse.put("order", "shipped")
    print(f"  the next put stores {warehouse.get('order').value!r}")

    sim.resume(first)
    sim.run(200)
    print(f"  {first} resumes: get returns {warehouse.get('order').value!r}")
