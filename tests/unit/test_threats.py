"""Checks that each threat in docs/security.md has a test, and the controls that are static."""

import ast
import json
import re
import tomllib

import pytest

from tests.project_files import ROOT, all_files, name_of, python_files, text_of, tree_of

#: Modules and built-ins that run code from the data that they read.
LOADERS = {"pickle", "_pickle", "cloudpickle", "dill", "marshal", "shelve", "yaml"}
EVALUATORS = {"eval", "exec", "__import__"}


def test_each_threat_has_a_test_that_carries_its_id():
    threats = re.findall(r"^\| (S-[A-Z-]+) \|", text_of(ROOT / "docs/security.md"), re.MULTILINE)
    names = [
        name
        for path in python_files("tests")
        for name in re.findall(r"^(?:async )?def (test_s_\w+)", text_of(path), re.MULTILINE)
    ]
    assert len(threats) == len(set(threats)) > 0
    marks = {threat: f"_{threat.lower().replace('-', '_')}_" for threat in threats}
    assert [one for one, mark in marks.items() if not any(mark in name for name in names)] == []


def code_loaders(tree: ast.Module) -> list[str]:
    found = []
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                found += [one.name for one in names if LOADERS & {*one.name.split(".")}]
            case ast.ImportFrom(module=str(module), names=names):
                found += LOADERS & {*module.split("."), *(one.name for one in names)}
            case ast.Name(id=name) if name in EVALUATORS:
                found.append(name)
            case ast.keyword(arg="allow_pickle"):
                found.append("allow_pickle")
    return found


@pytest.mark.slow
def test_s_pickle_only_a_strategy_that_the_command_line_names_runs_as_code():
    """`lint-imports` adds that only `actors` imports Ray, which pickles."""
    broken = [
        f"{name_of(path)}: {name}"
        for path in python_files("crdt", "presence_actors")
        for name in code_loaders(tree_of(path))
    ]
    assert broken == ["presence_actors/lab/experiments/own_strategy.py: exec"]


@pytest.mark.parametrize(
    "line", ["import pickle", "from ray import cloudpickle", "eval(x)", "load(x, allow_pickle=1)"]
)
def test_the_search_finds_a_loader(line):
    assert code_loaders(ast.parse(line))


def test_s_supply_each_dependency_is_installed_from_the_lock():
    project = tomllib.loads(text_of(ROOT / "pyproject.toml"))["project"]
    extras = [one for extra in project["optional-dependencies"].values() for one in extra]
    required = {re.match(r"[\w-]+", one)[0] for one in (*project["dependencies"], *extras)}
    locked = re.findall(r"^[\w-]+", text_of(ROOT / "requirements.lock"), re.MULTILINE)
    assert required - {*locked} == set()
    installs = re.findall(r"\$\((?:BIN|LOWEST)\).* pip install (.*)", text_of(ROOT / "Makefile"))
    assert installs
    assert [one for one in installs if not re.search("--require-hashes|--no-deps", one)] == []


def test_s_supply_the_javascript_client_has_no_dependency_and_its_tools_have_hashes():
    """The package's dependencies belong to `js/server/`, which no module of a page imports."""
    sources = "".join(map(text_of, [*ROOT.glob("js/*.js"), *ROOT.glob("js/lib/*.js")]))
    imported = set(re.findall(r'(?:\bfrom |\bimport |\bimport\()"(.+?)"', sources))
    assert {one for one in imported if not re.fullmatch(r"\.\.?/(lib/)?[\w-]+\.js", one)} == {
        "react"
    }
    packages = {
        f"{name_of(path)}: {name}": package
        for path in all_files()
        if path.name == "package-lock.json"
        for name, package in json.loads(text_of(path))["packages"].items()
        if name.startswith("node_modules/")
        and package.get("resolved") not in ("../../js", "file:../../js")  # Our own client.
    }
    assert packages
    assert [
        name for name, one in packages.items() if "sha512-" not in one.get("integrity", "")
    ] == []


@pytest.mark.slow
def test_s_secrets_no_file_contains_a_private_key_or_a_signed_token():
    secret = re.compile(
        r"-----BEGIN [A-Z ]*PRIVATE KEY-----\s+[\w+/]{40}|(eyJ[\w-]+\.){2}[\w-]{40}"
    )
    assert [name_of(path) for path in all_files() if secret.search(text_of(path))] == []
