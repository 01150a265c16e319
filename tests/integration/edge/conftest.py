"""Runs the edge's tests with both socket libraries and both event loops."""

import asyncio
from collections.abc import Iterator

import pytest
import uvloop

from presence_actors.config import SocketLibrary
from presence_actors.core.shared.rate_limit import RateLimiter
from tests.integration.edge.scripted import SOCKETS, Play, Story


@pytest.fixture(params=list(SocketLibrary))
def sockets(request: pytest.FixtureRequest) -> Iterator[SocketLibrary]:
    """Select the socket library for all gateways of a test."""
    library: SocketLibrary = request.param
    token = SOCKETS.set(library)
    yield library
    SOCKETS.reset(token)


@pytest.fixture
def no_refill(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeze rate limiters. Otherwise, on a slow machine, they refill as fast as requests come."""
    wait_s = RateLimiter.wait_s
    monkeypatch.setattr(
        RateLimiter,
        "wait_s",
        lambda rates, name, _now, *, count=1: wait_s(rates, name, 0.0, count=count),
    )


@pytest.fixture(params=[pytest.param("asyncio", marks=pytest.mark.slow), "uvloop"])
def play(request: pytest.FixtureRequest, sockets: SocketLibrary) -> Play:
    """Return a function that runs a scenario on asyncio or uvloop. Actors use uvloop."""

    def run(story: Story) -> None:
        SOCKETS.set(sockets)
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(story())

    return run
