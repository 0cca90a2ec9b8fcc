"""The parts of `make test-machines` that need no guest."""

import pytest
from fault_tests.experiment.history import SLOPPY, Call, FaultRecord, FinalValues
from fault_tests.guests import cluster
from fault_tests.machines import judge_run

CUT = FaultRecord(kind="power-cut", what="", at_ms=5_000, ended_ms=5_010)


def test_the_manual_has_the_code_blocks_that_the_tool_runs():
    assert "pip install" in cluster.INSTALL
    assert "IP:10.0.0.1" in cluster.CERTIFICATE
    assert "systemctl enable" in cluster.START
    assert "$ zdynamo health" in cluster.VERIFY


@pytest.mark.parametrize(("final_values", "holds"), [((), False), (("v",), True)])
def test_a_write_just_before_a_power_cut_must_survive(final_values, holds):
    put = Call(
        worker=0, client="", kind="put", bucket=SLOPPY, key="k", value="v", begin_ms=4_990, took_ms=5, deadline_ms=99
    )

    result = judge_run([put, CUT, FinalValues(SLOPPY, "k", values=final_values)])

    assert result.holds is holds
