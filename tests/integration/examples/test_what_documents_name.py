"""Checks that the tests, stories, packages, commands and options in the documents exist."""

import ast
import re
from collections import Counter
from functools import cache

import pytest

from examples.rivals import tables
from presence_actors.lab.sim.cuts import TOPOLOGIES
from presence_actors.lab.sim.draw import SCENARIOS
from tests.command_line import run_here
from tests.project_files import ROOT, markdown_files, name_of, python_files, report, text_of
from tests.stories.node_stories import NODE_STORIES
from tests.stories.stories import STORIES
from tests.stories.zone_stories import ZONE_STORIES

pytestmark = pytest.mark.slow

NAMED_TEST = re.compile(r"`(tests/[\w/]+\.py)(?:::|`\s*\()[`(]*(test_\w+)`")
NAMED_STORY = re.compile(r"`story (\w+)`")
NAMED_PATH = re.compile(r"`(\w+/[\w/-]*(?:/|\.py))`")
COMMAND = re.compile(
    r"(?:^\$ |`)presence ((?:(?:fault|config|secret) )?[a-z]+(?:-[a-z]+)*)([^`#\n]*)", re.MULTILINE
)
TARGET = re.compile(r"(?:^\$ |`)make ([a-z-]+)", re.MULTILINE)


@cache
def names_in(file: str) -> frozenset[str]:
    """Return the names of the functions in a file."""
    path = ROOT / file
    if not path.exists():
        return frozenset()
    found = (
        node
        for node in ast.walk(ast.parse(text_of(path)))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    )
    return frozenset(node.name for node in found)


def test_each_test_and_story_that_a_document_names_exists() -> None:
    broken = []
    for path in markdown_files():
        text = text_of(path)
        broken += [
            f"{name_of(path)}: no {test} in {file}"
            for file, test in NAMED_TEST.findall(text)
            if test not in names_in(file)
        ]
        broken += [
            f"{name_of(path)}: no story {story}"
            for story in NAMED_STORY.findall(text)
            if story not in {*STORIES, *NODE_STORIES, *ZONE_STORIES, "NAME"}
        ]
    assert not report(broken)


def test_each_file_that_the_pages_on_the_code_name_exists() -> None:
    broken = [
        f"{name_of(page)}: {name}"
        for page in (ROOT / "ARCHITECTURE.md", *ROOT.glob("docs/internals/*.md"))
        for name in NAMED_PATH.findall(text_of(page))
        if not (ROOT / name).exists() and not (ROOT / "presence_actors" / name).exists()
    ]
    assert not report(broken)


@pytest.mark.parametrize(
    ("page", "word", "letter"),
    [("ARCHITECTURE.md", "Invariant", "A"), ("docs/internals/failure-model.md", "Guarantee", "G")],
)
def test_the_tests_name_exactly_the_statements_of_a_page(page: str, word: str, letter: str) -> None:
    listed = set(re.findall(rf"^\| ({letter}\d+) \|", text_of(ROOT / page), re.MULTILINE))
    tests = "\n".join(text_of(path) for path in python_files("tests"))
    assert listed
    assert set(re.findall(rf"{word} ({letter}\d+)", tests)) == listed


def test_the_scenarios_and_topologies_that_are_named_exist() -> None:
    """`presence sim` accepts the option values that the documents show."""
    text = "\n".join(text_of(path) for path in markdown_files())
    scenarios = set(re.findall(r"`--scenario ([a-z-]+)`", text))
    topologies = set(re.findall(r"`--topology ([a-z-]+)`", text))
    assert scenarios
    assert topologies
    assert (scenarios - {*SCENARIOS, "starts"}, topologies - set(TOPOLOGIES)) == (set(), set())


def test_the_map_of_the_code_names_each_package() -> None:
    _, _, rest = text_of(ROOT / "ARCHITECTURE.md").partition("## Map of the code\n")
    named = set(re.findall(r"(\w+)/", rest.partition("\n## ")[0]))
    assert {path.parent.name for path in python_files("crdt", "presence_actors")} <= named


def test_the_commands_of_the_documents_exist() -> None:
    """Each `make` target exists, and each `presence` command takes the options that are shown."""
    texts = {name_of(path): text_of(path) for path in markdown_files()}
    targets = set(re.findall(r"^([a-z-]+):", text_of(ROOT / "Makefile"), re.MULTILINE))
    broken = [
        f"{name}: make {target}"
        for name, text in texts.items()
        for target in TARGET.findall(text)
        if target not in targets
    ]
    helps: dict[str, str] = {}
    for name, text in texts.items():
        for command, rest in COMMAND.findall(text):
            if command not in helps:
                helps[command] = _help_of(command)
            shown = set(re.findall(r"--[a-z-]+", helps[command]))
            broken += [
                f"{name}: presence {command} {option}"
                for option in re.findall(r"--[a-z-]+", rest)
                if option not in shown
            ]
    assert helps
    assert not report(broken)


def _help_of(command: str) -> str:
    done = run_here(*command.split(), "--help", COLUMNS="200", NO_COLOR="1")
    assert done.returncode == 0, f"presence {command}: {done.stderr}"
    return done.stdout


def test_the_published_tables_of_the_rivals_follow_from_the_published_runs() -> None:
    runs = tables.read_runs(ROOT / "docs/rivals.csv")
    pages = [*map(text_of, markdown_files())]
    assert [one for one in tables.tables(runs) if not any(one in page for page in pages)] == []
    cells = Counter((run["system"], run["fault"]) for run in runs)
    assert set(cells.values()) == {3}
    systems = tables.PRODUCTS | tables.DESIGNS | tables.OURS
    due = {(system, fault) for system in systems for fault in tables.FAULTS}
    assert set(cells) == due | {("ours-real", "cut")}
