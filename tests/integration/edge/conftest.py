"""Both libraries for sockets and both event loops, for every story about the edge."""

import asyncio
from collections.abc import Iterator

import pytest
import uvloop

from presence_actors.config import SocketLibrary
from presence_actors.edge.http.rate_limit import RateLimiter
from tests.integration.edge.scripted import SOCKETS, Play, Story


@pytest.fixture(params=list(SocketLibrary))
def sockets(request: pytest.FixtureRequest) -> Iterator[SocketLibrary]:
    """The library that serves the sockets of every gateway of a story."""
    library: SocketLibrary = request.param
    token = SOCKETS.set(library)
    yield library
    SOCKETS.reset(token)


@pytest.fixture
def no_refill(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody may ask again by having waited: on a slow machine a request takes as long as that."""
    wait_s = RateLimiter.wait_s
    monkeypatch.setattr(
        RateLimiter,
        "wait_s",
        lambda rates, name, _now, *, count=1: wait_s(rates, name, 0.0, count=count),
    )


@pytest.fixture(params=[pytest.param("asyncio", marks=pytest.mark.slow), "uvloop"])
def play(request: pytest.FixtureRequest, sockets: SocketLibrary) -> Play:
    """Runs a story to its end on one of the two loops; actors run on uvloop."""

    def run(story: Story) -> None:
        SOCKETS.set(sockets)
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(story())

    return run
