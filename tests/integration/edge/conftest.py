"""Runs the edge's tests with both socket libraries and both event loops.

`make test` uses what actors use by default: picows on uvloop. The gate adds the other variants
where they matter, and the long run has the rest.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
import uvloop

from presence_actors.config import SocketLibrary
from presence_actors.core.shared.rate_limits import RateLimiter
from tests.integration.edge.scripted import SOCKETS, Play, Story

_HERE = Path(__file__).parent
#: These use plain HTTP, which aiohttp serves whichever library serves the WebSockets.
_ONLY_HTTP = ("commands", "event_streams", "longpoll", "openapi", "pages", "rest", "webhooks")
#: These depend on how the event loop reads, buffers and closes.
_ON_BOTH_LOOPS = ("conformance", "connections", "upgrades")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark each variant but the default one as slow where it matters, and as long elsewhere."""
    for item in items:
        if item.path.parent != _HERE or not hasattr(item, "callspec"):
            continue
        subject = item.path.stem.removeprefix("test_")
        if item.callspec.params.get("sockets") is SocketLibrary.AIOHTTP:
            item.add_marker("long" if subject in _ONLY_HTTP else "slow")
        if item.callspec.params.get("play") == "asyncio":
            item.add_marker("slow" if subject in _ON_BOTH_LOOPS else "long")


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


@pytest.fixture(params=["asyncio", "uvloop"])
def play(request: pytest.FixtureRequest, sockets: SocketLibrary) -> Play:
    """Return a function that runs a scenario on asyncio or uvloop. Actors use uvloop."""

    def run(story: Story) -> None:
        SOCKETS.set(sockets)
        factory = uvloop.new_event_loop if request.param == "uvloop" else None
        with asyncio.Runner(loop_factory=factory) as runner:
            runner.run(story())

    return run
