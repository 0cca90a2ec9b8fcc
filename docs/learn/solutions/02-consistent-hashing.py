"""Compare the fullest node's share with few and with many partitions."""

from collections import Counter

from zdynamo.testkit import simulate

for partitions in (4, 256):
    sim = simulate(nodes=3, n=1, partitions=partitions)
    # Find one key in each partition.
    keys = {sim.partition(str(number)): str(number) for number in range(3_000)}
    shares = Counter(sim.owners(key)[0] for key in keys.values())
    print(f"{partitions} partitions: {max(shares.values()) / partitions:.0%}")
