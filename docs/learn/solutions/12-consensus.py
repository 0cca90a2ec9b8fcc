"""Write to three kinds of bucket on the side that has only one owner."""

from zdynamo.errors import RequestError
from zdynamo.testkit import simulate

buckets = {
    "sloppy": {"sloppy": True},
    "linearizable": {"consistency": "linearizable"},
}
sim = simulate(nodes=5, buckets=buckets)

for bucket in ("sloppy", "default", "linearizable"):
    first, *others = sim.owners("tea", bucket=bucket)
    sim.heal()
    sim.split(others, [name for name in sim.names if name not in others])
    db = sim.client(via=first, deadline_ms=1_000)
    try:
        db.put("tea", "new", bucket=bucket)
    except RequestError:
        print(f"{bucket}: the put fails")
    else:
        print(f"{bucket}: the put succeeds")
