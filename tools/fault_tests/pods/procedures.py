"""The procedures of the manual, and the faults that call for them. Each begins with three healthy pods."""

import re
from collections.abc import Callable

from deployment import CheckFailed, read_commands

from fault_tests.pods.cluster import MANUAL, Cluster
from zdynamo.cli.console import note

RESTART, DRAIN = read_commands("Restart the pods or drain a machine", MANUAL)
[REPLACE_VOLUME] = read_commands("Replace a lost volume", MANUAL)
TAINT, UNTAINT, UNMARK = read_commands("Recover from a machine failure", MANUAL)
[SET_IMAGE] = read_commands("Upgrade", MANUAL)
SUSPEND, *STOP, CREATE_JOBS, CONFIRM, START, RESUME = read_commands("Restore a backup", MANUAL)
STOP_KUBELET = "kubectl cordon {0}; inside 'throwaway signal_kubelet {0} STOP'\n"
RESUME_KUBELET = "kubectl uncordon {0}; inside 'throwaway signal_kubelet {0} CONT'"


def restart(cluster: Cluster) -> None:
    with cluster.step("restart"):
        cluster.sh(RESTART)


def upgrade(cluster: Cluster) -> None:
    """Upgrade a cluster of the previous release, roll it back, upgrade it again, and finalize."""
    previous, current = cluster.options.previous_image, cluster.options.image
    for step, image in ("upgrade", current), ("rollback", previous), ("upgrade", current):
        with cluster.step(step):
            cluster.sh(SET_IMAGE.replace("REGISTRY/zdynamo:VERSION", image) + "admin upgrade status")
    cluster.edit("zdynamo.yaml", re.escape(previous), current)
    with cluster.step("finalize"):
        cluster.sh("admin upgrade finalize")


def drain(cluster: Cluster) -> None:
    """Drain two machines at the same time. The disruption budget must delay one of them."""
    first, second, *_ = (DRAIN.replace("MACHINE", machine) for _, machine in _victims(cluster))
    with cluster.step("drain"):
        cluster.sh(f"({first}) &\n{second}wait $!")


def scale(cluster: Cluster) -> None:
    with cluster.step("scale-up", pods=5):
        cluster.sh("".join(read_commands("Scale up", MANUAL)))
        cluster.until("admin ring | grep zdynamo-3 && admin ring | grep zdynamo-4")
    with cluster.step("scale-down"):
        cluster.sh("".join(read_commands("Scale down", MANUAL)))


def replace_volume(cluster: Cluster) -> None:
    """Replace the volume of the first seed, which must not bootstrap a new cluster."""
    with cluster.step("replace-volume"):
        cluster.sh(REPLACE_VOLUME.replace("zdynamo-1", "zdynamo-0"))


def machine_failure(cluster: Cluster) -> None:
    (pod, machine), (survivor, _), *_ = _victims(cluster)
    with cluster.step("machine-failure"):
        cluster.sh(f"inside 'ip link set {machine} down; kill -KILL $(cat /state/{machine}/pid)'")
        cluster.until(f"kubectl get node {machine} | grep NotReady")
        cluster.sh(TAINT.replace("MACHINE", machine))
        if cluster.options.local_volumes:
            cluster.sh(REPLACE_VOLUME.replace("zdynamo-1", pod))
        cluster.until(f"[ $(POD={survivor} admin members | grep -c alive) = 3 ]")
        cluster.sh(f"inside 'ip link set {machine} up; throwaway boot {machine}'")
        cluster.sh(UNTAINT.replace("MACHINE", machine))
        cluster.sh(f"kubectl wait --for=condition=Ready --timeout=5m node/{machine}")


def old_node_returns(cluster: Cluster) -> None:
    """Replace the pod of a machine that is cut off. It returns without its kubelet, so the node must stop by itself."""
    pod, machine = _victims(cluster)[0]
    with cluster.step("old-node-returns"):
        cluster.sh(STOP_KUBELET.format(machine) + f"inside 'ip link set {machine} down'")
        cluster.sh(f"kubectl delete pvc data-{pod} --wait=false; kubectl delete pod {pod} --force")
        cluster.wait_until_healthy()
        cluster.sh(f"inside 'ip link set {machine} up'")
        cluster.until(f"inside 'grep -r \"another node with this ID\" /state/{machine}/logs/pods'")
        cluster.sh(f"[ $(kubectl get pod {pod} -o jsonpath={{..restartCount}}) = 0 ]")
        cluster.sh(RESUME_KUBELET.format(machine))


def forced_delete(cluster: Cluster) -> None:
    """Move the volume of a running node. A copy stands for a network volume, which does not pass its locks on."""
    pod, machine = _victims(cluster)[0]
    volume = "/state/volumes/" + cluster.sh(f"kubectl get pvc data-{pod} -o jsonpath={{.spec.volumeName}}")
    pods = f"/sys/fs/cgroup/freezer/{machine}/kubepods"
    with cluster.step("forced-delete"):
        cluster.sh(STOP_KUBELET.format(machine) + f"inside 'echo FROZEN >{pods}/freezer.state; sleep 0.1'")
        cluster.sh(f"inside 'mv {volume} {volume}.old; cp -a {volume}.old {volume}; echo THAWED >{pods}/freezer.state'")
        cluster.sh(f"kubectl delete pod {pod} --force")
        cluster.until(f"kubectl logs {pod} | grep 'another node with this ID'")
        cluster.sh(RESUME_KUBELET.format(machine))
        cluster.until(f"! inside 'grep -r . {pods} --include=cgroup.procs'")
        cluster.sh(UNMARK.replace("zdynamo-1", pod))


def back_up(cluster: Cluster) -> None:
    with cluster.step("backup"):
        cluster.sh("kubectl delete --ignore-not-found secret/zdynamo-backup cronjob/zdynamo-backup pvc/zdynamo-backups")
        cluster.sh("".join(read_commands("Back up", MANUAL)))


def refused_restore(cluster: Cluster) -> None:
    """Try to restore from a volume that only one machine can mount. The cluster must then start with its data."""
    back_up(cluster)
    with cluster.step("refused-restore"):
        cluster.sh(SUSPEND + "".join(STOP) + CREATE_JOBS)
        if "condition on pods/" not in cluster.sh(f"({CONFIRM.replace('--timeout=5m', '--timeout=5s')}) 2>&1 || true"):
            raise CheckFailed("the restore has not refused a backup volume that is local to one machine")
        cluster.sh(START + RESUME)


def restore(cluster: Cluster) -> None:
    """Restore two pods onto their volumes, and one onto a new volume. This ends the workload."""
    if shared := cluster.options.shared_class:
        cluster.edit("backup.yaml", r"\[ReadWriteOnce\]", f"[ReadWriteMany]\n  storageClassName: {shared}")
    back_up(cluster)
    cluster.tell_workload("finish")
    note("restore")
    cluster.sh("kubectl create job late-backup --from=cronjob/zdynamo-backup\n" + SUSPEND)
    if running := cluster.sh("kubectl get jobs,pods -l app=zdynamo-backup -o name"):
        raise CheckFailed(f"the first step of the restore has not stopped {running}")
    cluster.sh("".join(STOP) + "kubectl delete pvc data-zdynamo-2\n" + CREATE_JOBS + CONFIRM)
    cluster.sh(START + RESUME)
    cluster.wait_until_healthy()


def _victims(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the pods and their machines, except for the machine of the workload."""
    pods = "client", "zdynamo-0", "zdynamo-1", "zdynamo-2"
    machines = {pod: cluster.sh(f"kubectl get pod {pod} -o jsonpath={{.spec.nodeName}}") for pod in pods}
    return [(pod, machine) for pod, machine in machines.items() if machine != machines["client"]]


# In the order in which they run, each with what it needs besides three machines.
PROCEDURES: dict[str, tuple[Callable[[Cluster], None], str]] = {
    "upgrade": (upgrade, "--previous-image"),
    "restart": (restart, ""),
    "drain": (drain, "the throwaway cluster"),
    "scale": (scale, "five machines"),
    "replace-volume": (replace_volume, ""),
    "machine-failure": (machine_failure, "the throwaway cluster"),
    "old-node-returns": (old_node_returns, "the throwaway cluster"),
    "forced-delete": (forced_delete, "the throwaway cluster without --local-volumes"),
    "backup": (back_up, ""),
    "refused-restore": (refused_restore, "the throwaway cluster with --local-volumes"),
    "restore": (restore, "--shared-class"),
}
