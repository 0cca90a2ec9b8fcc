"""The events that the machines undergo. Each begins with a healthy cluster under load."""

import time
from collections.abc import Callable

from fault_tests.experiment.history import LINEARIZABLE, SLOPPY, BackupSpan
from fault_tests.guests.cluster import DEADLINE_MS, GuestCluster, install, require, start, status_of, wait_for
from fault_tests.guests.guest import Guest, cut_power, on_each, on_host
from zdynamo.admin.rpc import topology_of
from zdynamo.client import Client

BACKUPS = "/var/backups/zdynamo"
CLOCK_ERROR_SECONDS = 7_200
LINEARIZABLE_SECONDS = 30  # From the survivors' start. These buckets do not wait the minute that the others do.


def reboot(cluster: GuestCluster) -> None:
    guest = cluster.guests[0]
    guest.reboot()
    require("node.stopped" in guest.run("journalctl -b -1 -u zdynamo -o cat"), "the node did not stop cleanly")


def cut_one(cluster: GuestCluster) -> None:
    """The machine returns with a fast clock, which must be corrected before the node starts."""
    guest = cluster.guests[1]
    cluster.cut_power([guest])
    cluster.restore_power([guest], f"systemd.clock-usec={int(time.time() + CLOCK_ERROR_SECONDS) * 10**6}")
    cluster.wait_until_healthy()
    require("was stepped" in guest.run("journalctl -b -u chrony"), "the machine booted with a correct clock")
    started_s = guest.run('date +%s -d "$(systemctl show -P ExecMainStartTimestamp zdynamo)"')
    require(int(started_s) < time.time(), "the node started before the clock was synchronized")


def cut_two(cluster: GuestCluster) -> None:
    cluster.cut_power(cluster.guests[1:])
    cluster.restore_power(cluster.guests[1:])


def cut_all(cluster: GuestCluster) -> None:
    """One machine stays down until the others serve without it."""
    *survivors, last = cluster.guests
    cluster.cut_power(cluster.guests)
    cluster.restore_power(survivors)
    wait_for(lambda: all(map(status_of, survivors)), "the survivors did not start")
    with Client(*cluster.addresses, deadline_ms=DEADLINE_MS) as db:
        wait_for(lambda: _serves(db, LINEARIZABLE), "linearizable keys were not served", LINEARIZABLE_SECONDS)
        wait_for(lambda: _serves(db, SLOPPY), "the survivors did not stop waiting for the third node")
    cluster.restore_power([last])


def _serves(db: Client, bucket: str) -> bool:
    """Read absent keys, which only recovered owners can report. Raises: RequestError."""
    return not any(db.get(f"absent-{number}", bucket=bucket).siblings for number in range(50))


def clone(cluster: GuestCluster) -> None:
    """Snapshots of two members boot unchanged, so that their host names resolve to themselves."""
    witness, *originals = cluster.guests
    before = topology_of(witness.address, DEADLINE_MS).table_digest
    clones = []
    for number, original in enumerate(originals, start=5):
        original.run("fsfreeze --freeze /")
        clones.append(Guest(number, original.disk, cluster.logs))
        original.run("fsfreeze --unfreeze /")

    def have_refused() -> bool:
        refusals = ["another node with this ID is running" in each.journal() for each in clones]
        require(topology_of(witness.address, DEADLINE_MS).table_digest == before, "a clone has announced itself")
        return all(refusals)

    cluster.wait_until_healthy()
    on_each(clones, Guest.boot)
    wait_for(have_refused, "the clones did not stop")
    originals[0].run("systemctl stop zdynamo")
    refused = clones[0].journal().count("at an earlier start")
    wait_for(lambda: clones[0].journal().count("at an earlier start") > refused, "the clone did not refuse a retry")
    cut_power(clones)
    originals[0].run("systemctl start zdynamo")
    cluster.wait_until_healthy()
    require(not any("member.old_copy" in each.journal() for each in originals), "an original gave up its votes")


def oom_kill(cluster: GuestCluster) -> None:
    """The kernel's OOM killer chooses the HTTP sidecar."""
    guest = cluster.guests[0]
    node = guest.run("systemctl show -P MainPID zdynamo")
    guest.run(f"echo 1000 > /proc/$(pgrep --parent {node})/oom_score_adj; echo f > /proc/sysrq-trigger")
    wait_for(lambda: "killed by the OOM killer" in guest.journal(), "systemd reported no OOM kill")
    wait_for(lambda: guest.journal().count("http.started") > 1, "no new sidecar started")
    require(guest.run("systemctl show -P MainPID zdynamo") == node, "the OOM kill of a sidecar stopped the node")


def cut_during_join(cluster: GuestCluster) -> None:
    """All machines lose power while a fourth copies its partitions, which is throttled until then."""
    new = Guest(4, cluster.image, cluster.logs)
    install(new)
    cluster.guests.append(new)
    new.run("systemctl set-environment ZDYNAMO_LIMITS_BACKGROUND_BYTES_PER_S=1024")
    start(new)
    wait_for(lambda: status_of(new).counters.get("transfers.records"), "the new node copied no records")
    layout = topology_of(new.address, DEADLINE_MS).layout
    require(layout.step == "taking", "the join finished before the power cut")
    cluster.cut_power(cluster.guests)
    cluster.restore_power(cluster.guests)


def back_up(cluster: GuestCluster) -> None:
    """The backup unit fails while its volume is missing, and then succeeds. `restore` checks the result."""
    guest = cluster.guests[0]
    guest.run(f"""
        printf 'ZDYNAMO_NODES=db1:7400,db2:7400\\nZDYNAMO_TOKEN={cluster.token}\\n' > /etc/zdynamo/backup.env
        install -m 0644 configs/deploy/zdynamo-backup.service /etc/systemd/system/
        echo 'LABEL=backups {BACKUPS} ext4 nofail,x-systemd.device-timeout=3' >> /etc/fstab
        mkdir -p {BACKUPS}
        systemctl daemon-reload
    """)
    failure = guest.run("systemctl start zdynamo-backup || true")
    require("dependency job" in failure and not guest.run(f"ls {BACKUPS}"), "a backup ran without its volume")
    guest.run("mkfs.ext4 -q -L backups /dev/ubdb; udevadm trigger --settle /dev/ubdb")
    from_ms = cluster.recorder.now_ms()
    guest.run("systemctl start zdynamo-backup")
    cluster.recorder.add(BackupSpan(from_ms, cluster.recorder.now_ms()))
    guest.run(f"umount {BACKUPS}")


def restore(cluster: GuestCluster) -> None:
    """Delete the data of all nodes, and restore it from copies of the backup volume."""
    if len(cluster.guests) > len(cluster.addresses):  # The last node joined after the backup.
        cut_power([cluster.guests.pop()])
    first, *others = cluster.guests
    on_each(cluster.guests, lambda guest: guest.run("systemctl stop zdynamo; rm -r /var/lib/zdynamo/*"))
    for guest in others:
        on_host(f"cp --sparse=always {first.volume} {guest.volume}")
    script = """
        mount /dev/ubdb /mnt
        cd /
        runuser -u zdynamo -- zdynamo restore /mnt {} --as restored --data /var/lib/zdynamo
        systemctl start zdynamo
    """
    on_each(cluster.guests, lambda guest: guest.run(script.format(guest.name)))
    cluster.wait_until_healthy()


# In the order in which they run. Those before `cut-join` need exactly three members.
SCENARIOS: dict[str, Callable[[GuestCluster], None]] = {
    "reboot": reboot,
    "cut-one": cut_one,
    "cut-two": cut_two,
    "cut-all": cut_all,
    "clone": clone,
    "oom-kill": oom_kill,
    "backup": back_up,
    "cut-join": cut_during_join,
}
