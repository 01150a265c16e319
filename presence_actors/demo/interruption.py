"""Turns Ctrl-C into an orderly shutdown of the demo, whenever it arrives.

The signal handler sets a flag instead of raising, because Ray does not survive an exception while
it connects. Running code checks the flag at its next safe point.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Final, Self

__all__ = ["Interruption"]

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interruption:
    """Tracks whether a shutdown was requested by Ctrl-C, by `kill` or by closing the terminal."""

    def __init__(self) -> None:
        #: Set by the first signal, and never cleared.
        self.requested = False
        self._wake: Callable[[], object] | None = None
        self._previous_handlers = {number: signal.getsignal(number) for number in _SIGNALS}

    def __enter__(self) -> Self:
        self.listen()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def listen(self) -> None:
        """Install the signal handlers, replacing any that a library has installed."""
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)

    def wake(self, wake: Callable[[], object]) -> None:
        """Call `wake` when a signal arrives, or immediately if one already has."""
        self._wake = wake
        if self.requested:
            wake()

    def stop_here(self) -> None:
        """Mark a point where it is safe to stop.

        Raises:
            KeyboardInterrupt: A shutdown was requested.
        """
        if self.requested:
            raise KeyboardInterrupt

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.requested = True
        if self._wake is not None:
            self._wake()
