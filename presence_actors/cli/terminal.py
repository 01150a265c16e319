"""Prints user-supplied text literally, without interpreting markup or control characters."""

from __future__ import annotations

import json
import sys
import unicodedata
from typing import TYPE_CHECKING, Final

import msgspec
from rich.console import Console
from rich.table import Table

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["clean", "console", "print_json", "table"]

#: Zero-width joiners are allowed: Persian, Indic scripts and many emoji need them.
_JOINERS: Final = "\u200c\u200d"
#: Control characters, format characters (such as bidirectional overrides), lone surrogates, and
#: line and paragraph separators.
_UNSAFE_CATEGORIES: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
#: Wide enough for any table, so that names are never wrapped in a pipe.
_PIPE_COLUMNS: Final = 100_000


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
    return "".join(
        replacement(character)
        if unicodedata.category(character) in _UNSAFE_CATEGORIES and character not in _JOINERS
        else character
        for character in text
    )
