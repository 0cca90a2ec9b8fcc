"""The name of `zdynamo.simulation.runs` in 0.1."""

from zdynamo.compat.runs import Result, Run, run
from zdynamo.simulation.runs import RunPlan as Plan
from zdynamo.simulation.runs import story

__all__ = ["Plan", "Result", "Run", "run", "story"]
