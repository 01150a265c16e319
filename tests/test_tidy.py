"""Project rules that no linter checks. A failing test prints each violation."""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.hash_order import set_walks
from tests.mutants.seeded import MUTANTS
from tests.project_files import ROOT, all_files, name_of, python_files, report, text_of, tree_of

FILE_BYTES_MAX = 500_000

#: Where an order that depends on hashing would make two equal runs differ.
DETERMINISTIC = (
    "crdt",
    "presence_actors/core",
    "presence_actors/wire",
    "presence_actors/lab/sim",
    "presence_actors/lab/experiments/strategies",
)


def is_ray(node: ast.AST, *names: str) -> bool:
    match node:
        case ast.Attribute(value=ast.Name(id="ray"), attr=name):
            return name in names
        case ast.ImportFrom(module="ray", names=imported):
            return any(alias.name in names for alias in imported)
    return False


def problems_of(name: str, tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.AsyncFunctionDef():
                if any(is_ray(inner, "get", "wait") for inner in ast.walk(node)):
                    yield f"{node.name} blocks every socket of its actor: await the reference"
            case ast.Call(func=func, keywords=keywords) if is_ray(func, "get", "wait"):
                # In a silent partition Ray raises nothing for a minute or more.
                if all(keyword.arg != "timeout" for keyword in keywords):
                    yield f"line {node.lineno} waits for Ray without a timeout"
        if is_ray(node, "remote") and not name.endswith(
            ("ray/actor_factory.py", "ray/guardian.py")
        ):
            yield f"line {node.lineno} makes an actor; only actor_factory.py and guardian.py may"


def test_the_source_keeps_the_house_rules():
    broken = []
    for path in python_files("crdt", "presence_actors"):
        name, tree = name_of(path), tree_of(path)
        broken += [f"{name}: {what}" for what in problems_of(name, tree)]
        if name.startswith(DETERMINISTIC):
            broken += set_walks(name, tree)
    assert not report(broken)


def test_a_module_that_imports_only_for_types_keeps_its_annotations_as_text():
    """Otherwise `inspect.signature` raises, which Ray calls for each method of an actor."""
    texts = {name_of(path): text_of(path) for path in python_files("crdt", "presence_actors")}
    for name, text in texts.items():
        assert ("if TYPE_CHECKING:" in text) == ("import annotations\n" in text), name


@pytest.mark.parametrize(
    "line",
    [
        "async def f(): ray.get(x, timeout=1)",
        "ray.wait([x])",
        "@ray.remote\nclass A: pass",
        "from ray import remote",
    ],
)
def test_each_house_rule_can_fail(line):
    assert list(problems_of("a.py", ast.parse(line)))


@pytest.mark.parametrize(
    "line",
    [
        "for x in {1, 2}: pass",
        "[x for x in set(y)]",
        "list(frozenset(y))",
        "(*{x for x in y},)",
        "def f(a: set[int]): return [x for x in a]",
        "def f(a):\n    b = set(a)\n    for x in b: pass",
        "class A:\n    def f(self):\n        self.a: set[int] = set()\n        yield from self.a",
        "for x in a.keys() - b: pass",
        "','.join(set(y))",
        "hash(y)",
    ],
)
def test_the_search_finds_what_depends_on_the_order_of_hashes(line):
    assert set_walks("here", ast.parse(line))


@pytest.mark.parametrize(
    "line",
    [
        "for x in sorted({1, 2}): pass",
        "any(x > 1 for x in set(y))",
        "len({1, 2})",
        "for x in {1: 2}: pass",
        "def f(a: set[int]): return 1 in a",
        "class A:\n    def __hash__(self): return hash(self.a)",
    ],
)
def test_the_search_accepts_code_with_a_defined_order(line):
    assert not set_walks("here", ast.parse(line))


def test_importing_the_library_does_not_load_ray():
    imports = "import sys, presence_actors.cli.commands; from presence_actors import connect"
    command = f"{imports}; sys.exit('ray' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", command], cwd=ROOT, check=False).returncode == 0


# In pieces, so that this file does not contain what it looks for.
OUTSIDE = re.compile(
    r"""
    (?<![\w.~-]) (?P<home> / (?: ro ot | ho me | Us ers ) / )
    | \b (?P<unfinished> TO DO | FIX ME | X XX ) \b
    """,
    re.VERBOSE,
)


def test_no_file_is_too_big_or_has_home_folders_or_unfinished_marks():
    broken = []
    for path in all_files():
        if path.stat().st_size > FILE_BYTES_MAX:
            broken.append(f"{name_of(path)}: more than {FILE_BYTES_MAX} bytes")
        text = text_of(path)
        broken += [
            f"{name_of(path)}:{text.count(chr(10), 0, found.start()) + 1}: {found[0]}"
            for found in OUTSIDE.finditer(text)
        ]
    assert not report(broken)


def test_s_supply_locks_pin_each_package_by_hash_and_name_no_source():
    broken = []
    for path in ROOT.glob("requirements*.lock"):
        text = text_of(path)
        broken += [
            block.splitlines()[0]
            for block in re.split(r"\n(?=\w)", text.strip())
            if not re.match(r"[\w.-]+(\[[\w,-]+\])?==\S+", block) or "--hash=sha256:" not in block
        ]
        broken += [line for line in text.splitlines() if "://" in line or "index" in line]
    assert not report(broken)


def test_each_mutant_matches_the_source_exactly_once():
    """Otherwise `make mutants` cannot apply the mutant, and reports that much later."""
    broken = [
        f"tests/mutants/seeded.py: {mutant.name}: its text must occur exactly once in {mutant.file}"
        for mutant in MUTANTS
        if text_of(ROOT / mutant.file).count(mutant.old) != 1
    ]
    assert not report(broken)


def test_each_test_that_a_schedule_names_exists():
    schedules = "".join(map(text_of, ROOT.glob("tests/simulation/schedules/*.toml")))
    named = re.findall(r"\((test_\w+)", schedules)
    source = "".join(map(text_of, python_files("tests")))
    assert named
    assert not report([name for name in named if f"def {name}(" not in source])
