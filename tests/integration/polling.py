"""Polls for changes in other processes that trigger no event in this one."""

import time
from collections.abc import Callable

_POLL_SECONDS = 0.05
#: The factor by which timeouts are extended for slow or busy machines.
SLOWNESS_MAX = 4


def until[T](poll: Callable[[], T | None], *, within_s: float, what: str) -> T:
    """Return the first result of `poll` other than None or False. Fail well after `within_s`."""
    deadline = time.monotonic() + within_s * SLOWNESS_MAX
    while True:
        found = poll()
        if found is not None and found is not False:
            return found
        assert time.monotonic() < deadline, f"not within {within_s} s: {what}"
        time.sleep(_POLL_SECONDS)
