"""Setup shared by all tests: I/O guards for the pure folders, timings, and Hypothesis profiles.

A test in ``unit/``, ``property/`` or ``simulation/`` that starts Ray, opens a socket or sleeps
would be slow and flaky. The guards fail such a test at once, and name the folder where it belongs.
"""

import asyncio
import gc
import inspect
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Generator, Iterator
from functools import partial, wraps
from pathlib import Path
from typing import Any, NoReturn

import pytest
from hypothesis import HealthCheck, Phase, settings

from tests.cpu_times import CpuTimes
from tests.failures_at_once import FailuresAtOnce
from tests.long_runs import repeats

# A shell starts background jobs with SIGINT ignored, and child processes inherit that. Some tests
# send SIGINT to their children, so restore the handler.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Always cache bytecode. Otherwise each process that a test starts recompiles the source.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# With the default of 700, the collector takes a tenth of the tests' time.
gc.set_threshold(50_000)

TESTS = Path(__file__).parent
PURE_FOLDERS = ("unit", "property", "simulation")
RAY_BELONGS = "a test that needs a cluster belongs in tests/integration/ray/"

# No profile has a deadline, which would fail tests at random on a busy machine. pytest-timeout
# stops tests that hang.
settings.register_profile("dev", deadline=None)
# CI uses fixed examples and no database, so that a failure depends only on the commit.
settings.register_profile(
    "ci",
    deadline=None,
    derandomize=True,
    database=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
# `make mutants` needs only the first failure. Shrinking it can take minutes.
settings.register_profile(
    "mutants",
    settings.get_profile("ci"),
    phases=[Phase.explicit, Phase.generate],
    report_multiple_bugs=False,
)
# The long run passes its seed.
settings.register_profile(
    "long",
    derandomize=False,
    deadline=None,
    max_examples=max(1, repeats(100)),
    print_blob=True,
    phases=[phase for phase in Phase if phase is not Phase.explain],
    suppress_health_check=[HealthCheck.too_slow],
)


def _profile_name() -> str:
    chosen = os.environ.get("HYPOTHESIS_PROFILE")
    if chosen:
        return chosen
    return "ci" if os.environ.get("CI") == "true" else "dev"


settings.load_profile(_profile_name())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", type=int, metavar="N", help="show the N dearest files; 0: all")
    parser.addoption("--failures-at-once", action="store_true", help="and again at the end")


def pytest_configure(config: pytest.Config) -> None:
    if (files := config.getoption("cpu_times", None)) is not None:
        config.pluginmanager.register(CpuTimes(files))
    if config.getoption("failures_at_once", False):
        config.pluginmanager.register(FailuresAtOnce(config))


@pytest.hookimpl(wrapper=True)
def pytest_collect_file() -> Generator[None, list[pytest.Collector], list[pytest.Collector]]:
    """Look for no doctests below this folder. That would take a third of each collection."""
    return [one for one in (yield) if type(one).__name__ != "DoctestModule"]


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test with its fixture `play`, or without one on a new asyncio loop."""
    test, fixtures = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(test):
        return None
    story = partial(test, **{name: fixtures[name] for name in inspect.signature(test).parameters})
    if "play" in fixtures:
        # Restart the collector's count. After other tests it can pause a short one for a second.
        gc.collect(0)
        fixtures["play"](story)
    else:
        asyncio.run(story())
    return True


def _refuse(call: str, belongs: str) -> NoReturn:
    # pytest.fail raises a BaseException: no `except Exception` on the way can swallow it.
    pytest.fail(f"{call} in a test of {'/, '.join(PURE_FOLDERS)}/: {belongs}", pytrace=True)


def _refused(call: str, belongs: str) -> Callable[..., NoReturn]:
    def refuse(*_arguments: object, **_options: object) -> NoReturn:
        _refuse(call, belongs)

    return refuse


def _guard_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    make = socket.socket.__init__

    @wraps(make)
    def guarded(
        self: socket.socket,
        family: int = -1,
        type: int = -1,  # noqa: A002 - the name in the standard library
        proto: int = -1,
        fileno: int | None = None,
    ) -> None:
        # An event loop wakes itself through a socket pair, which wraps existing descriptors.
        # Allowing those lets `asyncio.run` work, while connections still fail.
        if fileno is None:
            _refuse(
                "socket.socket",
                "a test that needs a connection belongs in tests/integration/links/",
            )
        make(self, family, type, proto, fileno)

    monkeypatch.setattr(socket.socket, "__init__", guarded)


def _guard_sleeps(monkeypatch: pytest.MonkeyPatch) -> None:
    sleep = asyncio.sleep

    async def guarded(delay: float, result: Any = None) -> Any:
        # A zero delay only yields to other tasks.
        if delay > 0:
            _refuse(
                "asyncio.sleep",
                "pass the time in with the event, or wait for an event; a test that needs a real "
                "clock belongs in tests/integration/",
            )
        return await sleep(delay, result)

    monkeypatch.setattr(asyncio, "sleep", guarded)
    monkeypatch.setattr(
        time,
        "sleep",
        _refused(
            "time.sleep",
            "pass the time in; a test that needs a real clock belongs in tests/integration/",
        ),
    )


@pytest.fixture(autouse=True)
def guards(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Forbid Ray, sockets and sleeping in the pure folders."""
    path = request.node.path
    if not path.is_relative_to(TESTS) or path.relative_to(TESTS).parts[0] not in PURE_FOLDERS:
        yield
        return
    _guard_sockets(monkeypatch)
    _guard_sleeps(monkeypatch)
    # Patch Ray only if it is loaded. Importing it would add a third of a second to every run.
    if "ray" in sys.modules:
        monkeypatch.setattr(sys.modules["ray"], "init", _refused("ray.init", RAY_BELONGS))
    yield
    if "ray" in sys.modules and sys.modules["ray"].is_initialized():
        _refuse("ray.init", RAY_BELONGS)
