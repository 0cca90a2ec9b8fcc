"""Add node d while a client keeps reading and overwriting twelve keys."""

from zdynamo.testkit import simulate


def report(step):
    stores = sum("d" in sim.replicas(key) for key in keys)
    serves = sum("d" in sim.owners(key) for key in keys)
    state = f"d stores {stores} keys and serves {serves}"
    print(f"  {step}: {state}; {stale} stale reads so far")


print("Node d joins")
sim = simulate(nodes=3)
db = sim.client(via="a")
keys = [f"key-{number}" for number in range(12)]
latest = dict.fromkeys(keys, 0)
db.put_many(latest)

sim.join("d")
sim.disturb(delay_ms=(5, 5))  # Every message takes 5 ms,
for name in "abc":
    sim.delay(name, "d", 40)  # but those of d take longer, so we can watch.

stale, seen = 0, {"rest"}
for key in keys * 8:  # A failed request would raise an exception.
    stale += db.get(key).value != latest[key]
    latest[key] += 1
    db.put(key, latest[key])
    if (step := sim.ring().step) not in seen:
        seen.add(step)
        report(step)

sim.run_until(lambda: all(len(sim.replicas(key)) == 3 for key in keys))
report(sim.ring().step)
