"""Measure how soon node a detects a killed process and a power failure."""

from zdynamo.testkit import simulate

for fault in ("kill", "cut_power"):
    sim = simulate(nodes=3)
    sim.run(2_000)  # Let a learn the usual interval between heartbeats.

    start_ms = sim.time_ms
    getattr(sim, fault)("c")
    sim.wait_until_down("c", seen_by="a")

    is_fast = sim.time_ms - start_ms < 500
    print(f"{fault}: {'under' if is_fast else 'over'} half a second")
