"""Compare R=1, W=3 and R=3, W=1 while one node is down."""

from zdynamo.errors import QuorumNotMet
from zdynamo.testkit import simulate


def outcome(call, *arguments):
    try:
        call(*arguments)
    except QuorumNotMet:
        return "fails"
    return "succeeds"


for r, w in [(1, 3), (3, 1)]:
    sim = simulate(nodes=3, r=r, w=w)
    db = sim.client(via="a")
    db.put("price", "old")
    sim.kill("b")
    sim.wait_until_down("b")
    get, put = outcome(db.get, "price"), outcome(db.put, "price", "new")
    print(f"R={r}, W={w}: get {get}, put {put}")
