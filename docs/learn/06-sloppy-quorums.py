"""Write a key while two of its three owners are down."""

from zdynamo.errors import QuorumNotMet
from zdynamo.testkit import simulate

# The option pw is the number of acknowledgements that must come from owners.
for title, pw in [("Strict quorum", 2), ("Sloppy quorum", 0)]:
    print(title)
    sim = simulate(nodes=5, n=3, w=2)
    first, *others = sim.owners("cart")

    for name in others:
        sim.kill(name)
    for name in others:
        sim.wait_until_down(name)
    print(f"  owner {first} is up;", " and ".join(others), "are down")

    try:
        sim.client(via=first).put("cart", ["milk"], pw=pw)
    except QuorumNotMet:
        print("  the put fails")
    else:
        sim.run(20)  # Let the third copy arrive.
        print("  the put succeeds on", *sim.replicas("cart"))
