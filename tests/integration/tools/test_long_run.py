"""`.ci/long` remembers the stages that have passed. Here each stage only notes that it ran."""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project_files import ROOT, name_of, python_files, text_of, tree_of

pytestmark = pytest.mark.slow

#: A stage also runs the commands in the variable of its target's name.
MAKEFILE = """
venv:
\tmkdir -p $(VENV)/bin && ln -s /bin/true $(VENV)/bin/python
node-packages:
coverage mutants property test-lowest:
\techo $@ >>build/ran; echo SKIPPED by $@; $($@)
"""
WAITS_FOR_A_READER = """
import os, time

def test_first():
    raise RuntimeError("the cause")

def test_second():
    while not os.path.exists("read"):
        time.sleep(0.01)
"""


class Checkout:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        shutil.copytree(ROOT / ".ci", folder / ".ci")
        # The copy installs nothing, and its spare stages do not wait for an idle core.
        common = text_of(ROOT / ".ci/common.sh") + "programs() { :; }\n"
        self.write(
            ".ci/common.sh", common.replace("chrt --idle 0", "").replace("echo 19", "echo 0")
        )
        self.write("Makefile", MAKEFILE)
        self.write(".gitignore", "build/\n")
        subprocess.run([shutil.which("git"), "init", "-q"], cwd=folder, check=True)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def run(self, *stages: str, **variables: str) -> set[str]:
        """Start the long run, and return the targets of make that it has called."""
        (self.folder / "build").mkdir(exist_ok=True)
        self.write("build/ran", "")
        self.done = subprocess.run(
            [self.folder / ".ci/long", *stages],
            env={"PATH": os.environ["PATH"], **variables},
            capture_output=True,
            text=True,
            check=False,
        )
        return {*(self.folder / "build/ran").read_text().split()}


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_a_run_goes_on_with_the_stages_that_have_not_passed(checkout: Checkout) -> None:
    stages = ("coverage", "mutants", "properties")
    assert checkout.run(*stages, property="false") == {"coverage", "mutants", "property"}
    assert checkout.done.returncode == 1
    assert checkout.run(*stages) == {"property"}
    assert "passed on the same files: coverage mutants\n" in checkout.done.stdout
    assert checkout.run(*stages) == set()
    assert checkout.done.returncode == 0
    assert "coverage:SKIPPED by coverage" in checkout.done.stdout
    shutil.rmtree(checkout.folder / "build/long-run-passed")
    assert checkout.run("coverage") == {"coverage"}


def test_a_stage_runs_again_after_a_change_that_it_can_see(checkout: Checkout) -> None:
    stages = ("coverage", "lowest", "properties")
    checkout.run(*stages)
    checkout.write("CHANGELOG.md", "new")
    assert checkout.run(*stages) == {"coverage"}
    checkout.write("README.md", "new")
    assert checkout.run(*stages) == {"coverage", "test-lowest"}
    checkout.write("source.py", "new")
    assert checkout.run(*stages) == {"coverage", "test-lowest", "property"}


def test_other_seeds_and_counts_have_records_of_their_own(checkout: Checkout) -> None:
    checkout.run("mutants")
    assert checkout.run("mutants", SEED="7") == checkout.run("mutants", SOAK="2") == {"mutants"}
    assert checkout.run("mutants") == set()


def test_a_stage_is_not_recorded_if_a_file_changes_while_it_runs(checkout: Checkout) -> None:
    checkout.run("coverage", coverage="touch source.py")
    assert re.search(r"Not recorded.*: coverage\n", checkout.done.stdout)
    assert not any((checkout.folder / "build/long-run-passed").iterdir())


def test_without_git_every_stage_runs(checkout: Checkout) -> None:
    shutil.rmtree(checkout.folder / ".git")
    assert checkout.run("coverage") == checkout.run("coverage") == {"coverage"}
    assert checkout.done.returncode == 0


@pytest.mark.parametrize("jobs", ["0", "1"])
def test_a_failure_is_printed_before_the_next_test_has_ended(tmp_path: Path, jobs: str) -> None:
    (tmp_path / "test_it.py").write_text(WAITS_FOR_A_READER)
    options = re.search(r'PYTEST_ADDOPTS="(.*)"', text_of(ROOT / ".ci/common.sh"))[1].split()
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n", jobs, *options]
    variables = {"PYTHONPATH": str(ROOT), "PYTEST_TIMEOUT": "30"}
    with subprocess.Popen(
        command, cwd=tmp_path, env=variables, stdout=subprocess.PIPE, text=True
    ) as run:
        next(line for line in run.stdout if "the cause" in line)
        (tmp_path / "read").touch()
        assert "1 failed, 1 passed" in run.stdout.read()


def test_no_test_names_a_page_that_most_stages_are_said_not_to_see() -> None:
    (listed,) = re.findall(r"\*\) unseen=\((.*)\)", text_of(ROOT / ".ci/long"))
    endings = tuple(page.removeprefix("docs/") for page in listed.split())
    readers = {
        name_of(path)
        for path in python_files("tests", "examples", "benchmarks")
        if path != Path(__file__) and any(one in text_of(path) for one in endings)
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Constant) and str(node.value).endswith(endings)
    }
    assert readers == set()
