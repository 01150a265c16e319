"""Adds what is new to `released.txt`, and never drops a line: `python -m tests.released.record`."""

import sys
from pathlib import Path
from typing import NamedTuple

from tests.released.surface import surface

STORED = Path(__file__).with_name("released.txt")
LOST = STORED.with_name("lost.txt")
_HEADER = """\
# What users depend on. `python -m tests.released.record` adds to this list; no line ever leaves it.
# Arguments are written as in Python, and `?` marks an optional one. Each earlier form stays valid.
"""


class _Argument(NamedTuple):
    #: None where a caller cannot pass it that way.
    position: int | None
    keyword: str | None
    required: bool


def _parse(text):
    """Return the single arguments, and {"*" or "**": where it begins} for the variadic ones."""
    words = text.removesuffix(")").replace(",", " ").split()
    single, variadic, by_position = [], {}, True
    for index, word in enumerate(words):
        if word.startswith("**"):
            variadic["**"] = None
        elif word.startswith("*"):
            by_position = False
            if word != "*":
                variadic["*"] = len(single)
        elif word != "/":
            keyword = None if "/" in words[index:] else word.removesuffix("?")
            single.append(_Argument(len(single) if by_position else None, keyword, word[-1] != "?"))
    return single, variadic


def _keeps_calls(before, after):
    """Return whether each call that the earlier arguments allowed still means the same."""
    (old, old_variadic), (new, new_variadic) = _parse(before), _parse(after)

    def is_same(was, now):
        return was.position in (None, now.position) and was.keyword in (None, now.keyword)

    return (
        old_variadic.items() <= new_variadic.items()
        and all(any(is_same(was, now) for now in new) for was in old)
        and all(
            any(was.required and is_same(was, now) for was in old) for now in new if now.required
        )
    )


def breaks(stored, current):
    """Return {line: what is wrong} for all that would fail a user of the stored lines."""
    now = {line.partition("(")[0]: line for line in current}
    found = {}
    for line in stored - current:
        name, _, before = line.partition("(")
        if name in now:
            after = now[name].partition("(")[2]
            if not (before and after and _keeps_calls(before, after)):
                found[line] = f"is now {now[name]}"
        elif " requires " not in line:
            found[line] = "is gone"
    known = {line.partition("(")[0] for line in stored}
    for line in current - stored:
        name, _, required = line.partition(" requires ")
        if required and name in known:
            found[line] = "was not required"
    return found


def read(path):
    lines = path.read_text(encoding="utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def record(path, current):
    """Add the new lines, unless something breaks. A mistake would stay in the list for good."""
    stored = read(path)
    if found := breaks(stored - read(LOST), current):
        sys.exit("\n".join(f"{line}: {what}" for line, what in sorted(found.items())))
    path.write_text(_HEADER + "\n".join(sorted(stored | current)) + "\n", encoding="utf-8")


if __name__ == "__main__":
    record(STORED, surface())
