"""Prints results, warnings and progress."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from typing import Annotated, Final

import typer
from rich.text import Text

from presence_actors.cli.terminal import console

ENDING_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGTERM})
#: Interval between progress lines when standard error is not a terminal.
_PROGRESS_SECONDS: Final = 10.0

AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]

_out = console()
_err = console(stderr=True)


@contextlib.contextmanager
def stages(first: str) -> Iterator[Callable[[str], None]]:
    """Yield a progress callback: a spinner on a terminal, otherwise a line during long waits."""
    began = printed = time.monotonic()

    def report(stage: str) -> None:
        nonlocal printed
        now = time.monotonic()
        if now - printed >= _PROGRESS_SECONDS:
            printed = now
            _err.print(f"{stage} ({now - began:.0f} s)")

    if not _err.is_terminal:
        yield report
        return
    line = _err.status(first)
    # The spinner's thread inherits this mask, leaving signals to the main thread to defer.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ENDING_SIGNALS)
    try:
        line.start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    try:
        # A stage may contain a user's name, which must not be read as markup.
        yield lambda stage: line.update(Text(f"{stage} ({time.monotonic() - began:.0f} s)"))
    finally:
        line.stop()


def say(line: str) -> None:
    """Print a line on standard output."""
    _out.print(line)


def warn(line: str) -> None:
    """Print a line on standard error."""
    _err.print(line)


def report_unreached(unreached: list[str]) -> None:
    """Warn about actors that have not received a change yet."""
    if unreached:
        _err.print(f"{', '.join(unreached)} did not answer, and will be updated once reachable")
