"""Runs the link scenarios on uvloop, and in the long run's stage `variants` on asyncio too."""

import asyncio

import pytest
import uvloop

from tests.integration.links.nodes import Play, Scenario


@pytest.fixture(params=[pytest.param("asyncio", marks=pytest.mark.long), "uvloop"])
def play(request: pytest.FixtureRequest) -> Play:
    """Return a function that runs a scenario on one of the two event loops."""

    def run(scenario: Scenario) -> None:
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(scenario())

    return run
