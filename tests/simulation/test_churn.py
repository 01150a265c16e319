"""Random runs of a whole cluster, with a fixed set of seeds and the regression seeds."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulation.churn import Recipe, Swarm

pytestmark = pytest.mark.simulation

SEEDS = range(36)
REGRESSIONS = Path(__file__).with_name("churn_regressions.txt")


def regressions() -> list[int]:
    """Return the regression seeds that are not in `SEEDS`."""
    lines = REGRESSIONS.read_text(encoding="utf-8").splitlines()
    seeds = [int(line.split()[0]) for line in lines if line and not line.startswith("#")]
    return [seed for seed in seeds if seed not in SEEDS]


@pytest.mark.parametrize("seed", [*SEEDS, *regressions()])
def test_watchers_show_exactly_the_present_users_after_churn(seed: int) -> None:
    """No entry is stale or missing, no partition turns a user offline, and all replicas agree."""
    Swarm(Recipe(seed)).run()


@pytest.mark.soak
def test_churn_with_hundreds_of_seeds() -> None:
    """The first failing seed prints the command that reproduces it."""
    for seed in range(1_000, 1_300):
        Swarm(Recipe(seed)).run()
