"""Measure the anti-entropy messages of two owners that are in sync."""

from zdynamo.testkit import simulate

for count in (5, 500):
    sim = simulate(nodes=2)
    sim.client().put_many({str(number): "value" for number in range(count)})
    sim.run(1_500)

    with sim.trace("anti_entropy") as messages:
        sim.run_until(lambda: len(messages) >= 2)

    size = sum(message.size for message in messages)
    print(f"{count} keys: about {round(size, -1)} bytes per comparison")
