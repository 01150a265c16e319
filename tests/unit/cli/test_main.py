"""What `presence` does without a command."""

import re

import pytest

from presence_actors import __version__
from tests.command_line import run_here


def test_the_version_is_that_of_the_package():
    ran = run_here("--version")
    assert (ran.returncode, ran.stdout) == (0, f"presence-actors {__version__}\n")


def test_shell_completion_lists_matching_commands(monkeypatch):
    # Otherwise the program takes its name from `python -m pytest`.
    monkeypatch.setattr("__main__.__package__", None)
    ran = run_here(_PRESENCE_COMPLETE="complete_bash", COMP_WORDS="presence w", COMP_CWORD="1")
    assert sorted(ran.stdout.split()) == ["watch", "webhooks", "who"]


@pytest.mark.slow
def test_the_help_puts_every_command_into_a_group_and_the_demo_first():
    shown = run_here("--help").stdout
    headings = re.findall(r"╭─ (.+?) ─", shown)
    assert headings[:2] == ["Options", "Get started"]
    assert "Commands" not in headings
    assert re.findall(r"(?m)^│ (\w+)", shown)[0] == "demo"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "sentence"),
    [
        ("", "for a closed pipe, and 130 after Ctrl-C."),
        ("restore", "count as void, and a user whom"),
        ("config show", "Show this message and exit."),
    ],
)
def test_the_help_gives_switches_no_type_and_breaks_no_sentence(command, sentence, monkeypatch):
    monkeypatch.setattr("typer.rich_utils.MAX_WIDTH", 1_000)
    shown = run_here(*command.split(), "--help").stdout
    assert sentence in shown
    assert "bool" not in shown.lower()
