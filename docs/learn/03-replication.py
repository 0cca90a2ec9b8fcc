"""Store twelve keys on four nodes, kill one node, and read the keys."""

from zdynamo.errors import RequestError
from zdynamo.testkit import simulate

keys = [f"user-{number}" for number in range(12)]


def is_readable(db, key):
    try:
        return db.get(key).exists
    except RequestError:  # Too few owners of the key are running.
        return False


for n in (1, 3):
    print(f"N={n}")
    sim = simulate(nodes=4, n=n)
    db = sim.client()

    for key in keys:
        db.put(key, "value", w=n)  # Wait for all n owners.
    copies = sum(len(sim.replicas(key)) for key in keys)
    print(f"  {copies} copies of {len(keys)} keys")

    sim.kill("c")
    sim.wait_until_down("c")
    readable = sum(is_readable(db, key) for key in keys)
    print(f"  c fails: {readable} keys are readable")
