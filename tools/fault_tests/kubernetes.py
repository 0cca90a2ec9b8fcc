"""Run the commands of docs/operations/kubernetes.md under a checked workload.

By default, this builds the images and starts a throwaway cluster, which needs root on Debian for x86-64, cgroup v1,
mmdebstrap and micromamba. With --kubeconfig, it uses a new namespace of that cluster, and deletes it afterwards.
"""

import os
import shlex
import shutil
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

from deployment import BUILD_SECONDS, CheckFailed, shell
from filelock import FileLock
from harness.cluster import run_folder
from harness.output import show_rows
from harness.releases import COMMITS, PREVIOUS
from harness.runner import CheckedResult

from fault_tests.experiment import history
from fault_tests.experiment.verdict import judge
from fault_tests.pods.cluster import Cluster, Options
from fault_tests.pods.procedures import PROCEDURES
from zdynamo.cli.console import WrongUsage, note

CACHE = Path("/var/cache/zdynamo-kubernetes")
THROWAWAY = Path(__file__).parent / "pods" / "throwaway"


class Result(CheckedResult):
    acknowledged: int  # Ordinary writes.
    calls: dict[str, Counter[str]]  # By step.
    not_run: dict[str, str]  # What each of these procedures needs.


def run(options: Options) -> Result:
    if unknown := {*options.only} - {*PROCEDURES}:
        raise WrongUsage(f"there is no procedure {min(unknown)}: choose from {', '.join(PROCEDURES)}")
    with run_folder("kubernetes") as folder, ExitStack() as cleanup, ExitStack() as on_failure:
        cluster = Cluster(folder, options)
        available = {"", *(connect if options.kubeconfig else start_throwaway)(cluster, cleanup)}
        selected = {name: each for name, each in PROCEDURES.items() if name in (options.only or PROCEDURES)}
        not_run = {name: needs for name, (_, needs) in selected.items() if needs not in available}
        if options.only and not_run:
            raise WrongUsage("; ".join(f"{name} needs {needs}" for name, needs in not_run.items()))
        on_failure.callback(keep_evidence, cluster)
        runnable = selected.keys() - not_run.keys()
        # A new cluster starts at its release's highest feature level, from which it cannot roll back.
        cluster.install(options.previous_image if "upgrade" in runnable else options.image)
        with cluster.workload():
            for procedure, needs in selected.values():
                if needs in available:
                    procedure(cluster)
            note("reading all keys")
            cluster.tell_workload("restored" if "restore" in runnable else "finish")
        cluster.sh("kubectl exec client -- cat history.jsonl >history.jsonl")
        verdict = judge(history.read(folder / "history.jsonl"))
        problems = verdict.violations + find_failed_calls(cluster.calls)
        if not problems:
            on_failure.pop_all()
    return Result(verdict.acknowledged, cluster.calls, not_run, problems=problems)


def show(result: Result) -> None:
    names = "python", "python_failed", "redis", "redis_failed"
    rows = [(step, *(counts[name] for name in names)) for step, counts in result.calls.items()]
    show_rows(("STEP", "PYTHON CALLS", "FAILED", "REDIS CALLS", "FAILED"), rows)
    print(f"{result.acknowledged:,} acknowledged ordinary writes and all linearizable calls were checked")
    for name, needs in result.not_run.items():
        print(f"not run: {name}, which needs {needs}")


def find_failed_calls(calls: dict[str, Counter[str]]) -> list[str]:
    """Python clients must fail no call, except in the step that stops all nodes."""
    failed = {step: counts["python_failed"] for step, counts in calls.items() if step != "refused-restore"}
    return [f"{count} calls of the Python clients failed during {step}" for step, count in failed.items() if count]


def connect(cluster: Cluster, cleanup: ExitStack) -> set[str]:
    """Copy the user's kubeconfig, because the manual's commands change its context. Return what the cluster offers."""
    original = shlex.quote(os.path.abspath(cluster.options.kubeconfig))
    cluster.sh(f"kubectl --kubeconfig {original} config view --minify --flatten >kubeconfig")
    cluster.sh(f"kubectl config set-context --current --namespace {cluster.namespace}")
    taints = cluster.sh("kubectl get nodes --no-headers -o 'custom-columns=:.spec.taints[*].effect'")
    machines = taints.count("<none>")
    if machines < 3:
        raise WrongUsage(f"the manifests need three machines without taints, but the cluster has {machines}: add more")
    cleanup.callback(cluster.sh, f"kubectl delete namespace {cluster.namespace} --ignore-not-found")
    offers = {"--previous-image": cluster.options.previous_image, "--shared-class": cluster.options.shared_class}
    return {need for need, is_met in (offers | {"five machines": machines >= 5}).items() if is_met}


def start_throwaway(cluster: Cluster, cleanup: ExitStack) -> set[str]:
    """Start the cluster, which ends when this process closes its pipe or dies. Return what the cluster offers."""
    has_programs = shutil.which("mmdebstrap") and shutil.which("micromamba")
    if os.geteuid() != 0 or not Path("/sys/fs/cgroup/freezer").is_dir() or not has_programs:
        raise WrongUsage("a throwaway cluster needs root, cgroup v1, mmdebstrap and micromamba: else pass --kubeconfig")
    options = cluster.options
    options.image, options.previous_image = "zdynamo:latest", "zdynamo:previous"
    options.shared_class, volumes = ("shared", "local") if options.local_volumes else ("", "network")
    CACHE.mkdir(mode=0o700, parents=True, exist_ok=True)
    note(f"updating {CACHE}, which takes several minutes the first time")
    cleanup.enter_context(FileLock(CACHE / "lock"))
    os.environ.update(CACHE=str(CACHE), THROWAWAY=str(THROWAWAY), CHECKOUT=str(options.checkout.resolve()))
    shell(f'"$THROWAWAY" download "$CHECKOUT" {COMMITS[PREVIOUS]}', timeout_s=BUILD_SECONDS)
    note("building the images, and starting five machines")
    process = cleanup.enter_context(Popen([THROWAWAY, "up", volumes], stdin=PIPE, stdout=PIPE, start_new_session=True))
    if not (process.stdout and process.stdout.readline()):
        raise CheckFailed(f"the cluster did not start: see the logs in {CACHE}/root/state")
    shutil.copy(CACHE / "root/state/kubeconfig", cluster.folder)
    cluster.prelude += """
        inside() { "$THROWAWAY" run sh -ec "$1"; }
        kubectl() { no_proxy='*' nsenter -n -t "$(cat "$CACHE/pid")" "$CACHE/kubernetes/bin/kubectl" "$@"; }
    """
    lacks = f"the throwaway cluster {'without' if options.local_volumes else 'with'} --local-volumes"
    return {needs for _, needs in PROCEDURES.values()} - {lacks}


def keep_evidence(cluster: Cluster) -> None:
    kept = tempfile.mkdtemp(prefix="zdynamo-kubernetes-failed-")
    cluster.sh(f"""set +e
        kubectl describe pods,jobs,pvc --request-timeout=20s >{kept}/objects.log
        kubectl logs -l app --prefix --tail=-1 --ignore-errors --request-timeout=20s >{kept}/pods.log
        kubectl exec client --request-timeout=20s -- cat history.jsonl >{kept}/history.jsonl
        cp commands.log {kept}""")
    note(f"the failed run's commands, history and logs are in {kept}")
