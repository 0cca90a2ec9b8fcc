"""The copy of a process shares no state with its original."""

from functools import cache

from support.scenarios import cluster

from zdynamo.simulation.memory_snapshot import copy_process


def test_the_closures_caches_and_built_in_methods_of_a_copy_use_its_own_state() -> None:
    simulation = cluster()
    process, state = simulation.nodes["a"], ["original"]
    process.extras = state, [lambda: state[:], cache(lambda: state[:]), state.copy]
    simulation.run_until(lambda: copy_process(process) is not None)

    copied_state, readers = copy_process(process).extras
    copied_state[0] = "copy"

    assert (state, [read() for read in readers]) == (["original"], [["copy"]] * 3)
