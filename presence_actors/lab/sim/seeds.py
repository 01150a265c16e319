"""Turns a seed into its run."""

from presence_actors.errors import UsageError
from presence_actors.lab.sim.draw import Options, draw_plan
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.starts import STARTS, Starts, draw_starts
from presence_actors.lab.sim.verdict import Verdict


def new_run(seed: int, options: Options) -> Scenario | Starts:
    """Draw the plan of a seed and return its run, or raise `UsageError` for wrong options."""
    if options.scenario != STARTS:
        return Scenario(draw_plan(seed, options))
    if options != Options(STARTS, nodes=options.nodes or None):
        raise UsageError(f"scenario {STARTS!r} draws its own cluster, faults and length")
    return Starts(draw_starts(seed))


def run_seed(seed: int, options: Options) -> Verdict:
    """Draw and execute the plan of a seed."""
    return new_run(seed, options).execute()
