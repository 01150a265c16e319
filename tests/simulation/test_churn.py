"""Random runs of a whole cluster, with the regression seeds and fresh ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from presence_actors.lab.sim.command import read_seeds
from tests.long_runs import fresh_seeds, long_cases
from tests.simulation.churn import Recipe, Swarm

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

REGRESSIONS = Path(__file__).with_name("churn_regressions.txt")


@pytest.mark.parametrize("seed", [*read_seeds(REGRESSIONS), *long_cases(*fresh_seeds(20))])
def test_watchers_show_exactly_the_present_users_after_churn(seed: int) -> None:
    """No entry is stale or missing, no partition turns a user offline, and all replicas agree."""
    Swarm(Recipe(seed)).run()
