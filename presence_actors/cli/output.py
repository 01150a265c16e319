"""Prints results, warnings and progress, without interpreting markup or control characters."""

import contextlib
import json
import signal
import sys
import time
import unicodedata
from collections.abc import Callable, Iterator
from typing import Annotated, Final

import msgspec
import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

from presence_actors.runtime.process import ENDING_SIGNALS

#: Zero-width joiners are allowed: Persian, Indic scripts and many emoji need them.
_JOINERS: Final = "\u200c\u200d"
#: Control characters, format characters (such as bidirectional overrides), lone surrogates, and
#: line and paragraph separators.
_UNSAFE_CATEGORIES: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
#: Wide enough for any table, so that names are never wrapped in a pipe.
_PIPE_COLUMNS: Final = 100_000
#: Interval between progress lines when standard error is not a terminal.
_PROGRESS_SECONDS: Final = 10.0

AsJson = Annotated[bool, typer.Option("--json", description="Print JSON.")]


def console(*, stderr: bool = False) -> Console:
    """Return a console that prints text literally: no markup, emoji codes or truncation."""
    stream = sys.stderr if stderr else sys.stdout
    return Console(
        stderr=stderr,
        highlight=False,
        markup=False,
        emoji=False,
        soft_wrap=True,
        width=None if stream.isatty() else _PIPE_COLUMNS,
    )


def table(title: str | None, *columns: str) -> Table:
    """Return a table that wraps long names instead of truncating them."""
    result = Table(title=title, title_justify="left")
    for column in columns:
        result.add_column(column, overflow="fold")
    return result


def clean(text: str) -> str:
    """Replace the characters in untrusted text that could control a terminal."""
    return _replaced(text, lambda _character: "\N{REPLACEMENT CHARACTER}")


def print_json(value: object) -> None:
    """Print a value as one line of JSON.

    Characters that could control a terminal are escaped, which does not change the decoded value.
    """
    text = msgspec.json.encode(value).decode()
    print(_replaced(text, lambda character: json.dumps(character)[1:-1]), flush=True)  # noqa: T201


def _replaced(text: str, replacement: Callable[[str], str]) -> str:
    if text.isprintable():
        return text
    return "".join(
        replacement(character)
        if unicodedata.category(character) in _UNSAFE_CATEGORIES and character not in _JOINERS
        else character
        for character in text
    )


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
