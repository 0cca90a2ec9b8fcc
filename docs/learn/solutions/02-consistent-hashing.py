"""Compare the fullest node's share with few and with many partitions."""

from collections import Counter

from zdynamo.testkit import simulate

for partitions in (4, 256):
    sim = simulate(nodes=3, n=1, partitions=partitions)
    keys = [str(number) for number in range(3_000)]
    owners = {sim.partition(key): sim.owners(key)[0] for key in keys}
    largest = max(Counter(owners.values()).values())
    print(f"{partitions} partitions: {largest / partitions:.0%}")
