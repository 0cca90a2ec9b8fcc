"""Move 10 from Alice to Bob through node c, and kill that node halfway."""

from zdynamo import Increment
from zdynamo.testkit import simulate

for title in ("Two writes", "A transaction"):
    sim = simulate(nodes=3, buckets={"bank": {"consistency": "linearizable"}})
    sim.disturb(delay_ms=(5, 5))  # Every message takes 5 ms.
    payer, auditor = sim.client(via="c"), sim.client(via="a").bucket("bank")
    payer.put_many({"alice": 100, "bob": 0}, bucket="bank")
    print(title)

    if title == "Two writes":
        payer.increment(
            "alice", -10, bucket="bank"
        )  # Bob's increment is next.
    else:
        transfer = [Increment("alice", -10), Increment("bob", 10)]
        payer.submit_transact(transfer, bucket="bank")  # Do not wait for it.
    sim.run(20)  # A transaction now holds its keys, but is not decided.
    sim.kill("c")
    print("  c is killed halfway")

    alice, bob = auditor.get("alice").value, auditor.get("bob").value
    print(f"  alice has {alice} and bob has {bob}, in total {alice + bob}")
