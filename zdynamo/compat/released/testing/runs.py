"""The name of `zdynamo.simulation.runs` in 0.1. Runs have the attributes that they had in that release."""

from msgspec.structs import asdict

from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.runs import RandomRun, RunPlan, RunResult, story

__all__ = ["Plan", "Result", "Run", "run", "story"]

Plan = RunPlan


class Result(RunResult, kw_only=True):
    """A `RunResult` with the size and quorums of the cluster, and the number of messages between peers."""

    nodes: int
    n: int
    r: int
    w: int
    messages: int

    @property
    def broken(self) -> list[Violation]:
        return self.violations


class Run(RandomRun):
    """A `RandomRun` that returns a `Result`."""

    broken = property(lambda self: self.violations)
    count = property(lambda self: len(self.names))
    n = property(lambda self: self.simulation.n)
    r = property(lambda self: self.simulation.limits.r)
    w = property(lambda self: self.simulation.limits.w)

    def result(self) -> Result:
        fields = asdict(super().result())
        messages = sum(self.simulation.messages.values())
        return Result(**fields, nodes=self.count, n=self.n, r=self.r, w=self.w, messages=messages)


def run(plan: RunPlan) -> Result:
    return Run(plan).result()
