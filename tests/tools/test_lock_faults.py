"""`zdynamo lock` under signals and network cuts."""

import sys

from fault_tests import locks
from support.hosts import needs_hosts

pytestmark = needs_hosts


def test_the_commands_of_two_holders_do_not_overlap():
    result = locks.run(locks.Options(rounds=4, locks=2, seed=1))

    assert (result.rounds, result.problems) == (4, [])


def test_a_program_that_takes_no_lock_is_detected(tmp_path):
    program = tmp_path / "zdynamo"
    program.write_text(
        f"#!{sys.executable}\nimport subprocess, sys\nsys.exit(subprocess.call(sys.argv[sys.argv.index('--') + 1 :]))"
    )
    program.chmod(0o755)

    result = locks.run(locks.Options(rounds=2, locks=2, program=program, seed=1))

    assert (result.overlaps, result.holds) == (2, False)
