"""The cluster that faults strike: its nodes can be killed and paused, its links, disks and clocks made bad."""

import itertools
import json
import resource
import shutil
import signal
import string
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from harness.cluster import KillableCluster, kill, leave, owners_in
from harness.disks import records_on
from harness.observer import Observer
from relay.links import ImpairedLink
from relay.process import PORT, LoopbackNetwork, RelayProcess

from faults.tmpfs import FREE_MIN_MIB, SmallDisks
from zdynamo.devtools.local_cluster import Child
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.server.clock import SHIFT, TEST_CLOCK

TERMINATE_SECONDS = 10.0  # that a node has to stop; then it is killed
HAS_LEFT = "has left the cluster"  # last words of a node that was told to leave

Need = Literal["relay", "clocks", "mounts"]  # of a fault: links through a relay, clocks to set, disks to fill


class ChaosCluster(KillableCluster):
    """A cluster to strike. Leaving its context stops nodes and relay, whatever state they are in."""

    def __init__(
        self, *, nodes: int, clients: int, folder: Path, seed: int, memory: bool = False,
        settings: dict[str, dict[str, Any]] | None = None, needs: Set[Need] = frozenset(), joining: int = 0,
    ) -> None:  # fmt: skip
        """`settings`: of all nodes, section to key to value; `needs`: of the faults that are to strike; `joining`: how
        many nodes may join later.
        """
        super().__init__(nodes=nodes, folder=folder, memory=memory)
        self._folder = folder
        self._seed = seed
        self._needs = needs
        self._settings = settings or {}
        self._leaving: set[str] = set()  # nodes that were told to leave
        everybody = node_names(nodes + joining)
        self._to_join = iter(everybody[nodes:])
        self.network = LoopbackNetwork(everybody, clients)
        self.disks = SmallDisks()
        self.lost_disk = False  # in this step
        self.lost_disks = 0
        self._exits: list[str] = []  # of nodes that ended by themselves, or did not stop as they were told to
        self._relay: RelayProcess | None = None
        folder.mkdir(parents=True, exist_ok=True)
        for child in self.children:
            self._prepare(child)
        self._observer = Observer({child.name: child.address for child in self.children})

    @property
    def names(self) -> list[str]:
        """Of all nodes but those that have left."""
        return [child.name for child in self.children if not self.has_left(child.name)]

    @property
    def has_relay(self) -> bool:
        return "relay" in self._needs

    def start(self) -> None:
        """Start the relay if one is needed, and all nodes. Raises: ClusterFailed."""
        if self.has_relay:
            self._relay = RelayProcess(self.network.setup(self._seed))
        super().start()

    def stop(self) -> None:
        for name in self.names:
            with suppress(OSError):
                self.resume(name)
        super().stop()
        self._observer.close()
        if self._relay:
            self._relay.close()
        self.disks.unmount()

    def impair(self, links: Iterable[ImpairedLink]) -> None:
        """Make these links bad, and no others."""
        if self._relay:
            self._relay.impair(links)

    def child(self, name: str) -> Child:
        return next(child for child in self.children if child.name == name)

    def join_next(self) -> str:
        """Have one more node join, under a name that none has had yet; returns that."""
        child = self.join(next(self._to_join))
        self._observer.watch(child.name, child.address)
        return child.name

    def leave(self, name: str) -> None:
        """Tell a node to leave. Raises: Refused, Unreachable."""
        leave(self.child(name))
        self._leaving.add(name)

    def has_left(self, name: str) -> bool:
        """Whether it was told to leave, and has ended by itself as it should."""
        return name in self._leaving and self.child(name).ended == 0 and HAS_LEFT in self.child(name).last_words()

    def has_leavers(self) -> bool:
        """Whether a node that was told to leave is still there."""
        return not self._leaving.isdisjoint(self.names)

    def let_go(self, name: str) -> None:
        """Forget a node that has left."""
        assert self._has_ended(name)
        self._observer.forget(name)
        self.children.remove(self.child(name))

    def kill_node(self, name: str) -> None:
        if not self._has_ended(name):
            kill(self.child(name))

    def restart_node(self, name: str) -> None:
        if self.child(name).ended is not None and not self.has_left(name):
            self.restart(self.child(name))

    def terminate(self, *names: str) -> None:
        """SIGTERM to all, and wait until they have stopped."""
        children = [self.child(name) for name in names if not self._has_ended(name)]
        for child in children:
            self._signal(child.name, signal.SIGTERM)
        give_up = time.monotonic() + TERMINATE_SECONDS
        for child in children:
            assert child.process and child.process.stdin
            try:
                if child.process.wait(max(0.0, give_up - time.monotonic())):
                    self._has_ended(child.name)
            except subprocess.TimeoutExpired:
                self._exits.append(f"{child.name} did not stop within {TERMINATE_SECONDS:.0f} s of SIGTERM")
                kill(child)
            child.process.stdin.close()

    def revive(self) -> list[str]:
        """Start again whatever has ended by itself; all exits since the last call."""
        for name in self.names:
            if self._has_ended(name):
                self.restart_node(name)
        return self.exits()

    def exits(self) -> list[str]:
        """How nodes ended that were not to, since the last call."""
        told, self._exits = self._exits, []
        return told

    def pause(self, name: str) -> None:
        self._signal(name, signal.SIGSTOP)

    def resume(self, name: str) -> None:
        self._signal(name, signal.SIGCONT)

    def blink(self, name: str, stopped_s: float, every_s: float) -> Callable[[], None]:
        """Pause it again and again; returns what ends that."""
        ending = threading.Event()

        def blink() -> None:
            while not ending.is_set():
                self.pause(name)
                ending.wait(stopped_s)
                self.resume(name)
                ending.wait(max(0.0, every_s - stopped_s))

        thread = threading.Thread(target=blink, name=f"blink-{name}", daemon=True)
        thread.start()

        def end() -> None:
            ending.set()
            thread.join()

        return end

    def shift_clock(self, name: str, ms: int) -> None:
        with self._clock_of(name).open("r+b") as file:
            file.write(SHIFT.pack(ms))

    def lose_disk(self, name: str) -> None:
        """Empty the data folder of a node that is not running."""
        for path in self.child(name).data.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.lost_disk = True
        self.lost_disks += 1

    def limit_files(self, name: str, *, limited: bool) -> None:
        """Let no file of the node grow beyond its write-ahead log as it is, or lift that limit."""
        process = self.child(name).process
        if process is None or process.poll() is not None:
            return
        logs = [path.stat().st_size for path in self.child(name).data.rglob("*.log")]
        most = max(logs, default=0) if limited else resource.RLIM_INFINITY
        resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (most, resource.RLIM_INFINITY))

    def has_recovered(self) -> bool:
        """Whether every node runs and has got back what it may have lost."""
        described = self._observer.descriptions(self.names)
        recovering = [each.counters.get("partitions.recovering", 0) for each in described.values()]
        return len(described) == len(self.names) and not any(recovering)

    def hints_held(self) -> int:
        """How many records all nodes together hold for others."""
        described = self._observer.descriptions(self.names)
        return sum(held.count for each in described.values() for held in each.hints)

    def alike_s(self) -> float | None:
        """How long ago every node had found its hash trees like those of others; None: not all have."""
        described = self._observer.descriptions(self.names)
        if len(described) < len(self.names):
            return None
        ages = [each.counters["compare.alike_ms"] for each in described.values() if "compare.alike_ms" in each.counters]
        return None if -1 in ages else max(ages, default=0) / 1_000

    def changes_owners(self) -> bool:
        """Whether partitions change hands, as any node sees it."""
        return any(seen.layout.step != "rest" for seen in self._observer.topologies(self.names).values())

    def owned_by_all(self) -> bool:
        """Whether all nodes see that each of them owns data, and nobody else, and no partition changes hands."""
        names, seen = self.names, self._observer.topologies(self.names)
        return len(seen) == len(names) and all(owners_in(each) == set(names) for each in seen.values())

    def partitions_owned(self) -> dict[str, set[int]]:
        """By name, the partitions of each node. As all see it, if nothing changes hands."""
        topology = next(iter(self._observer.topologies(self.names).values()))
        return {
            member.record.name: {at for at, owners in enumerate(topology.owners) if member.record.id in owners}
            for member in topology.members
        }

    def records_elsewhere(self, owned: dict[str, set[int]]) -> int:
        """How many records nodes that have stopped hold of partitions that are not theirs."""
        found = ((owned[name], records_on(self.child(name).data)) for name in self.names)
        return sum(partition_of_storage_key(key) not in partitions for partitions, records in found for key in records)

    def left_over(self) -> int:
        """How many partitions nodes hold something of that they do not own."""
        described = self._observer.descriptions(self.names)
        return sum(each.counters.get("partitions.left_over", 0) for each in described.values())

    def call_down(self, victim: str) -> bool:
        """Whether all others that run call it down, or unreachable."""
        others = [child.name for child in self.children if child.ended is None and child.name != victim]
        seen = self._observer.states(others)
        return all(seen.get(other, {}).get(victim) in ("down", "unreachable") for other in others)

    def is_whole(self) -> bool:
        """Whether every node calls every node alive."""
        seen = self._observer.states(self.names)
        return all(seen.get(at, {}).get(name) == "alive" for at in self.names for name in self.names)

    def _has_ended(self, name: str) -> bool:
        """Whether the node has ended by itself; how it did is noted then, unless it has left."""
        child = self.child(name)
        if child.ended is None:
            return False
        assert child.process and child.process.stdin
        child.process.stdin.close()
        if not self.has_left(name):
            self._exits.append(f"{name} ended with {child.ended}: {child.last_words()}")
        return True

    def _signal(self, name: str, number: signal.Signals) -> None:
        process = self.child(name).process
        if process and process.poll() is None:
            process.send_signal(number)

    def _clock_of(self, name: str) -> Path:
        return self._folder / f"{name}.clock"

    def _new_child(self, name: str) -> Child:
        child = super()._new_child(name)
        self._prepare(child)
        return child

    def _prepare(self, child: Child) -> None:
        """Write the node's configuration file, and set up what faults need of it."""
        settings = {section: dict(keys) for section, keys in self._settings.items()}
        if self.has_relay:
            child.port, child.address = PORT, f"{self.network.advertised(child.name)}:{PORT}"
            own = self.network.node(child.name)
            node = settings.setdefault("node", {})
            node |= {"host": self.network.advertised(child.name), "bind": own, "connect_from": own}
        if "clocks" in self._needs:
            child.environment[TEST_CLOCK] = str(self._clock_of(child.name))
            self._clock_of(child.name).write_bytes(SHIFT.pack(0))
        if "mounts" in self._needs:
            self.disks.mount(child.name, child.data)
            settings.setdefault("storage", {}).setdefault("disk_free_min", FREE_MIN_MIB * 2**20)
        file = self._folder / f"{child.name}.toml"
        file.write_text(as_toml(settings))
        child.flags = [f"--config={file}"]


def node_names(count: int) -> list[str]:
    """a to z, then aa, ab, ..."""
    letters = string.ascii_lowercase
    return [*letters, *map("".join, itertools.product(letters, repeat=2))][:count]


def as_toml(settings: dict[str, dict[str, Any]]) -> str:
    """Write settings as TOML. Of plain values what is JSON is TOML, too."""
    text = ""
    for section, keys in settings.items():
        plain = {key: value for key, value in keys.items() if not isinstance(value, dict)}
        text += f"[{section}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in plain.items())
        text += as_toml({f"{section}.{key}": value for key, value in keys.items() if key not in plain})
    return text
