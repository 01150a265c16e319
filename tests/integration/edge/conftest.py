"""Runs the edge's tests with both socket libraries and both event loops.

`make test` uses what actors use by default: picows on uvloop. The gate adds the other variants of
the tests of conformance, and the long run's stage `variants` has the rest.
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
#: These test the library and the loop themselves, so their variants repeat nothing.
_IN_THE_GATE = ("test_conformance.py::", "::test_the_configured_socket_library_is_used[")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give each variant but the default one its tier."""
    for item in items:
        if item.path.parent != _HERE or not hasattr(item, "callspec"):
            continue
        params = item.callspec.params
        if params.get("sockets") is SocketLibrary.AIOHTTP or params.get("play") == "asyncio":
            item.add_marker("slow" if any(one in item.nodeid for one in _IN_THE_GATE) else "long")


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
