"""A namespace with the manifests and the workload, which is operated through the commands of the manual."""

import json
import os
import re
import shutil
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Annotated

import psutil
import redis
from deployment import ROOT, CheckFailed, read_commands, shell
from msgspec import Struct

from zdynamo.cli.console import note

MANUAL = ROOT / "docs" / "operations" / "kubernetes.md"
[SELECT_NAMESPACE] = read_commands("Kubernetes (k8s)", MANUAL)
INSTALL, ADMIN = read_commands("Install", MANUAL)
COMMAND_SECONDS = 360
WORKLOAD_PACKAGES = [ROOT / "tools/fault_tests", ROOT / "tools/harness", *redis.__path__, *psutil.__path__]
CLIENT_POD = """{"spec": {"enableServiceLinks": false, "containers": [{"name": "client", "command": ["sleep", "2h"],
    "imagePullPolicy": "IfNotPresent", "resources": {"requests": {"cpu": "300m"}, "limits": {"memory": "1Gi"}},
    "securityContext": {"runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"}}}]}, "metadata": {"labels": {"zdynamo-client": "true"}}}"""


class Options(Struct):
    only: Annotated[Sequence[str], "procedures to run (default: all)", {"metavar": "NAME"}] = ()
    checkout: Annotated[Path, "checkout with the manifests and the Dockerfile (default: this one)"] = ROOT
    local_volumes: Annotated[bool, "bind each volume of the throwaway cluster to one machine"] = False
    kubeconfig: Annotated[str, "use this file's cluster instead of a throwaway one", {"metavar": "PATH"}] = ""
    image: Annotated[str, "with --kubeconfig, the image to test"] = "zdynamo:latest"
    previous_image: Annotated[str, "with --kubeconfig, the image of the previous release"] = ""
    shared_class: Annotated[str, "with --kubeconfig, a storage class that offers ReadWriteMany"] = ""


class Cluster:
    """The state of a run. Commands run in `folder`, which has copies of the manifests and of the kubeconfig."""

    def __init__(self, folder: Path, options: Options) -> None:
        self.folder = folder
        self.options = options
        self.namespace = f"zdynamo-test-{os.urandom(4).hex()}"
        self.prelude = f"{ADMIN}export KUBECONFIG=kubeconfig KUBECACHEDIR=cache\n"  # Precedes every script.
        self.calls: dict[str, Counter[str]] = {}  # By step.

    def sh(self, script: str) -> str:
        """Run a script, and return its output. Raises: CheckFailed."""
        (self.folder / "prelude").write_text(self.prelude)
        with (self.folder / "commands.log").open("a", buffering=1) as log:
            print(time.strftime("%T $"), script.strip(), file=log)
            output = shell(f". ./prelude; {script}", self.folder, timeout_s=COMMAND_SECONDS)
            print(output, file=log)
        return output

    def until(self, condition: str) -> None:
        self.sh(f"until {condition}; do sleep 2; done >/dev/null 2>&1")

    def edit(self, manifest: str, pattern: str, replacement: str) -> None:
        path = self.folder / manifest
        path.write_text(re.sub(pattern, replacement, path.read_text()))

    def wait_until_healthy(self, pods: int = 3) -> None:
        self.until(f"[ $(kubectl get pods -l app=zdynamo | grep -c '1/1 *Running') = {pods} ]")
        self.until(f"[ $(admin members | grep -c alive) = {pods} ] && admin safe stop zdynamo-2")

    def install(self, node_image: str) -> None:
        """Install the manifests with small volumes, under a quota and the strictest pod policy."""
        note(f"installing in the namespace {self.namespace}")
        for manifest in (self.options.checkout / "configs/deploy/kubernetes").glob("*.yaml"):
            shutil.copy(manifest, self.folder)
            image = node_image if manifest.name == "zdynamo.yaml" else self.options.image
            self.edit(manifest.name, "zdynamo:latest", image)
            self.edit(manifest.name, r"storage: \d+Gi", "storage: 1Gi")
        self.sh(SELECT_NAMESPACE.replace("storage", self.namespace))
        self.sh(f"kubectl label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted")
        self.sh("kubectl create quota test --hard=requests.cpu=4,requests.memory=6Gi,limits.memory=16Gi")
        self.sh(INSTALL.replace("storage", self.namespace))
        self.sh(f"kubectl run client --image {self.options.image} --override-type strategic --overrides '{CLIENT_POD}'")
        self.sh("kubectl wait --for=condition=ready --timeout=5m pod/client")
        self.wait_until_healthy()

    @contextmanager
    def workload(self) -> Iterator[None]:
        """Run `load.py` in the pod `client`, whose image lacks the packages that it imports."""
        packages = " ".join(f"-C '{path.parent}' {path.name}" for path in map(Path, WORKLOAD_PACKAGES))
        self.sh("zdynamo token app --key cluster.key --write '*' >token")
        self.sh(f"tar -c --exclude=__pycache__ token ca.crt {packages} | kubectl exec -i client -- tar -x")
        start = f"SSL_CERT_FILE=ca.crt ZDYNAMO_TOKEN=$(cat token) python3 -um fault_tests.pods.load {self.namespace}"
        command = ["sh", "-c", f". ./prelude; kubectl exec -i client -- sh -c '{start}'"]
        with Popen(command, bufsize=0, cwd=self.folder, stdin=PIPE, stdout=PIPE, start_new_session=True) as self._load:
            try:
                self.tell_workload("install")
                yield
            finally:
                os.killpg(self._load.pid, signal.SIGKILL)

    def tell_workload(self, step: str) -> dict[str, int]:
        assert self._load.stdin and self._load.stdout
        try:
            self._load.stdin.write(f"{step}\n".encode())
            return dict(json.loads(self._load.stdout.readline()))
        except (BrokenPipeError, ValueError):
            raise CheckFailed(f"the workload has failed before the end of `{step}`") from None

    @contextmanager
    def step(self, name: str, *, pods: int = 3) -> Iterator[None]:
        """Count the calls within the context, and until the cluster is healthy again."""
        note(f"{time.strftime('%T')} {name}")
        yield
        self.wait_until_healthy(pods)
        self.calls.setdefault(name, Counter()).update(self.tell_workload(name))
