"""Provides a browser, or skips the test."""

import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import pytest

from tests.integration.browser.chromium import Chromium, find_chromium
from tests.integration.browser.firefox import find_firefox, firefox
from tests.integration.browser.page import Page
from tests.long_runs import variants


def _required(program: str | None, trouble: str) -> str:
    """Return the path of a browser. If it is missing, fail in CI and skip elsewhere."""
    if program is None:
        if os.environ.get("CI") == "true":
            pytest.fail(trouble)
        pytest.skip(trouble)
    return program


@pytest.fixture(scope="session")
def browser_program() -> str:
    """Return the path of Chromium."""
    return _required(
        find_chromium(), "needs Chromium (chromium of Debian), then: make test-browser"
    )


@pytest.fixture(params=variants("chromium", "firefox"))
def any_browser(
    request: pytest.FixtureRequest, tmp_path: Path
) -> Callable[[], AbstractAsyncContextManager[Page]]:
    """Return what starts a browser that takes any certificate."""
    if request.param == "firefox":
        program = _required(find_firefox(), "needs Firefox (firefox-esr of Debian)")
        return partial(firefox, program, tmp_path / "profile")
    program = request.getfixturevalue("browser_program")
    return partial(Chromium, program, tmp_path / "profile", "--ignore-certificate-errors")
