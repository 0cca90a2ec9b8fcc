"""The faults of a latency run. Each impairs a node or the network until the run ends, or rolls back a rebalance."""

from collections.abc import Callable
from functools import partial
from random import Random

from zdynamo.simulation.faults.members import CANCELLED_JOIN, cancel_join
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

DELAYS_MS = (60, 100, 300, 1_000)  # Each way.
GROWTH_STEP_MS = 20  # A growing delay rises by 1 ms at this interval, so no call is much slower than the one before.
STALLS_MS = (100, 400, 800)
STALL_GAPS_MS = (200, 1_200)  # The shortest and the longest time between two stalls.

Impairment = Callable[[Simulation, str, list[str], Random], str]  # Takes the node and the clients' hosts; describes it.


def _pause(simulation: Simulation, name: str, hosts: list[str], random: Random) -> str:
    simulation.pause(name)
    return name


def _isolate(simulation: Simulation, name: str, hosts: list[str], random: Random) -> str:
    simulation.network.isolate(name, simulation.nodes)
    return name


def _split(simulation: Simulation, name: str, hosts: list[str], random: Random) -> str:
    minority = random.sample(sorted(simulation.nodes), len(simulation.nodes) // 2)
    simulation.network.cut |= between(minority, simulation.nodes.keys() - minority)
    return f"{', '.join(minority)} from the other nodes"


def _stall_repeatedly(simulation: Simulation, name: str, hosts: list[str], random: Random) -> str:
    stall_ms = random.choice(STALLS_MS)

    def stall() -> None:
        simulation.pause(name)
        simulation.at(simulation.time_ms + stall_ms, simulation.resume, name)
        simulation.at(simulation.time_ms + stall_ms + random.randint(*STALL_GAPS_MS), stall)

    stall()
    return f"{name}, repeatedly for {stall_ms} ms"


def _slow_down(
    simulation: Simulation, name: str, hosts: list[str], random: Random, *, affects_clients: bool, grows: bool
) -> str:
    links = between([name], [*simulation.nodes, *(hosts if affects_clients else ())])
    final_ms = random.choice(DELAYS_MS)

    def delay(delay_ms: int) -> None:
        simulation.network.slow |= dict.fromkeys(links, (delay_ms, delay_ms))
        if delay_ms < final_ms:
            simulation.at(simulation.time_ms + GROWTH_STEP_MS, delay, delay_ms + 1)

    delay(1 if grows else final_ms)
    ends = "peers and clients" if affects_clients else "peers"
    return f"{name}, {'growing to ' if grows else ''}{final_ms} ms each way to its {ends}"


def _join_and_cancel(simulation: Simulation, name: str, hosts: list[str], random: Random) -> str:
    new = simulation.start("new", name).name
    cancel_join(simulation, new)
    return new


IMPAIRMENTS: tuple[tuple[str, Impairment], ...] = (  # Each with the name that selects it in `--faults`.
    ("long-pause", _pause),
    ("long-isolate", _isolate),
    ("pause", _stall_repeatedly),
    ("slow-node", partial(_slow_down, affects_clients=True, grows=False)),
    ("slow-node", partial(_slow_down, affects_clients=False, grows=False)),
    ("slow-node", partial(_slow_down, affects_clients=True, grows=True)),
    ("slow-node", partial(_slow_down, affects_clients=False, grows=True)),
    (CANCELLED_JOIN, _join_and_cancel),
    ("long-halves", _split),
)
LATENCY_FAULTS = tuple(dict(IMPAIRMENTS))
