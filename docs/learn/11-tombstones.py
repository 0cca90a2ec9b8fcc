"""Delete a key while node c is down, and read the key after c returns."""

from zdynamo.testkit import simulate

for has_tombstones in (False, True):
    print("With tombstones" if has_tombstones else "Without tombstones")
    sim = simulate(nodes=3)
    db = sim.client(via="a")
    db.put("secret", "1234", w=3)

    sim.kill("c")
    sim.wait_until_down("c")
    db.delete("secret")
    if not has_tombstones:
        sim.purge_tombstones()  # Nodes a and b now have no trace of the key.
    print(f"  deleted: get returns {db.get('secret').value!r}")

    sim.start("c")
    sim.wait_until_ready()
    db.get("secret", r=3)  # Compare all three copies, and repair them.
    sim.run(100)
    print(f"  c is back: get returns {db.get('secret').value!r}")
