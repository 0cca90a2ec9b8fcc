"""Kill the coordinator of a transfer at several moments."""

from zdynamo import Increment
from zdynamo.testkit import simulate

for after_ms in (20, 40, 60):
    sim = simulate(nodes=3, buckets={"bank": {"consistency": "linearizable"}})
    sim.disturb(delay_ms=(5, 5))
    payer, auditor = sim.client(via="c"), sim.client(via="a").bucket("bank")
    payer.put_many({"alice": 100, "bob": 0}, bucket="bank")

    operations = [Increment("alice", -10), Increment("bob", 10)]
    transfer = payer.submit_transact(operations, bucket="bank")
    sim.run(after_ms)
    sim.kill("c")

    alice, bob = auditor.get("alice").value, auditor.get("bob").value
    outcome = "fails" if transfer.exception() else "returns"
    print(f"after {after_ms} ms: alice {alice}, bob {bob}; the call {outcome}")
