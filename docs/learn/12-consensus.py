"""Let two clients race for one lock. An absent key is a free lock."""

from zdynamo.errors import ConditionFailed
from zdynamo.testkit import simulate

runs = {"Quorums": {}, "Consensus": {"consistency": "linearizable"}}

for title, settings in runs.items():
    print(title)
    sim = simulate(nodes=3, r=2, w=2, buckets={"locks": settings})
    sim.disturb(delay_ms=(5, 5))  # Every message takes 5 ms.
    clients = {
        "Ada": sim.client(via="a").bucket("locks"),
        "Bob": sim.client(via="c").bucket("locks"),
    }

    found = {name: db.get("lock") for name, db in clients.items()}
    free = [name for name in clients if not found[name]]
    print("  the lock is free for", " and ".join(free))

    # Both puts are in flight together, because submit_put does not wait.
    puts = {
        name: clients[name].submit_put("lock", name, context=each.context)
        for name, each in found.items()
    }
    holders = []
    for name, put in puts.items():
        try:
            put.result()
            holders.append(name)
        except ConditionFailed:
            pass  # The key has changed since this client's get.
    sim.run(100)  # Let all copies arrive.
    print("  the lock is granted to", " and ".join(holders))
