"""Cut the link between a and c, and then cut the power of c."""

from zdynamo.testkit import simulate

runs = {
    "Without indirect pings": ["indirect_pings"],
    "With indirect pings": [],
}


def opinions(sim):
    return f"c is {sim.state('a', 'c')} for a, {sim.state('b', 'c')} for b"


for title, without in runs.items():
    print(title)
    sim = simulate(nodes=3, without=without)

    sim.cut("a", "c")  # Node c is healthy, and b can still reach it.
    sim.run(4_000)
    print("  link cut:", opinions(sim))

    sim.cut_power("c")
    sim.run(6_000)
    print("  power cut:", opinions(sim))
