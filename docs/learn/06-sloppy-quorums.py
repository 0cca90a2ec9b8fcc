"""Cut off two of a key's owners. Write on one side, and read on the other."""

from zdynamo.errors import QuorumNotMet
from zdynamo.testkit import simulate

for title, sloppy in [("Strict quorum", False), ("Sloppy quorum", True)]:
    print(title)
    sim = simulate(nodes=5, n=3, r=2, w=2, sloppy=sloppy)
    first, *others = sim.owners("cart")
    writer, reader = sim.client(via=first), sim.client(via=others[0])
    writer.put("cart", "tea", w=3)

    sim.split(others, [name for name in sim.names if name not in others])
    sim.run(5_000)  # Let the nodes notice.
    print("  owners", " and ".join(others), f"are cut off from owner {first}")

    try:
        writer.put("cart", "milk")
    except QuorumNotMet:
        print(f"  the put of 'milk' through {first} fails")
    else:
        print(f"  the put of 'milk' through {first} succeeds")
    print(f"  a get through {others[0]} returns {reader.get('cart').value!r}")
