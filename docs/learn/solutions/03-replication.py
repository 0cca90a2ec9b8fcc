"""Find keys that lose every copy if nodes a and b fail together."""

from zdynamo.testkit import simulate

sites = {"a": "east", "b": "east", "c": "west", "d": "west"}

for title, zones in [("Without zones", {}), ("With zones", sites)]:
    sim = simulate(nodes=4, n=2, zones=zones)
    pairs = [set(sim.owners(f"key-{number}")) for number in range(200)]
    count = "some" if {"a", "b"} in pairs else "no"
    print(f"{title}: {count} keys are only on a and b")
