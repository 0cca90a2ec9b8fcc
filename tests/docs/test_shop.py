"""The shop in docs/examples, through a network partition."""

import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

from zdynamo.errors import RequestError

example = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / "docs" / "examples" / "shop.py")))


@pytest.mark.slow
@pytest.mark.zdynamo_seeds(3)
@pytest.mark.zdynamo(partitions=8)
def test_a_partition_loses_no_cart_item_and_oversells_nothing(zdynamo_simulation):
    cluster, db = zdynamo_simulation, zdynamo_simulation.client()
    example.create_buckets(db)
    db.put("gift-wrap", True, bucket="flags", w=3)
    majority, minority = (example.Shop(cluster.client(beside=name, deadline_ms=2_000)) for name in "ac")
    for item in ("bread", "tea"):
        majority.restock(item, 1)
    session = majority.log_in("ada")
    for user, item in (("ada", "milk"), ("ada", "tea"), ("bob", "tea")):
        majority.add_to_cart(user, item)
    cluster.run(100)

    cluster.split("ab", "c")
    db.put("gift-wrap", False, bucket="flags", w=2)
    majority.remove_from_cart("ada", "milk")
    minority.add_to_cart(minority.user_of(session), "bread")
    assert majority.check_out("bob") == ["tea"] and majority.write_stock_report("a")
    for needs_majority in (lambda: minority.check_out("bob"), lambda: minority.write_stock_report("c")):
        with pytest.raises(RequestError):
            needs_majority()
    cluster.heal()
    cluster.wait_until_ready()
    cluster.run(5_000)
    minority.flags.follow(idle_ms=1_000)

    assert majority.cart("ada") == minority.cart("ada") == ["bread", "tea"]
    with pytest.raises(example.SoldOut, match="tea"):
        minority.check_out("ada")
    assert minority.check_out("bob") == [] and not minority.flags.is_on("gift-wrap")
    assert minority.write_stock_report("c")
    assert db.get("report", bucket="jobs").value["counts"] == {"bread": 1, "tea": 0}
    with db.lock("report-lock", bucket="jobs"):
        assert not majority.write_stock_report("a")
