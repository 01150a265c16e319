"""Printing user-supplied text on a terminal."""

import json

import pytest

from presence_actors.cli.output import clean, console, print_json, table

UNSAFE = ["\x1b[2J", "\x9b", "\n", "\u202e", "\u2066", "\u061c", "\u2028", "\U000e0041"]


@pytest.mark.parametrize(
    "name",
    ["org:key:7", "[red]x", "\u0646\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645", "👩\u200d🚀"],
)
def test_names_are_shown_as_they_are(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert clean(name) == name
    console().print(name)
    shown = table(None, "user")
    shown.add_row(name + "x" * 200)
    console().print(shown)
    print_json([name])
    line, *_table, encoded = capsys.readouterr().out.splitlines()
    assert line == name
    assert any(name + "x" * 200 in row for row in _table), "a name is truncated"
    assert encoded == f'["{name}"]'


@pytest.mark.parametrize("text", UNSAFE)
def test_control_characters_never_reach_the_terminal(
    text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert clean(text)[0] == "\N{REPLACEMENT CHARACTER}"
    print_json([text])
    out = capsys.readouterr().out.rstrip("\n")
    assert out.isascii()
    assert out.isprintable()
    assert json.loads(out) == [text]
