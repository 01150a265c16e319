"""`make mutants`: inserts each bug of `seeded.py` into a copy of the project and runs its tests.

A mutant is caught if a test fails with it, and then passes without it. The exit status is 1 if a
mutant is not caught, or cannot be inserted because the source has changed. Arguments pick the
mutants whose names contain one of them, and `--clock` those whose tests have that clock.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from importlib.util import cache_from_source
from pathlib import Path
from queue import SimpleQueue

from rich.console import Console
from rich.progress import track
from rich.table import Table

from tests.mutants.seeded import MUTANTS, Mutant
from tests.project_files import ROOT

_COPIED = ("crdt", "presence_actors", "js", "tests", "pyproject.toml")
#: Concurrent tests install packages and write bytecode under temporary names.
_CHANGING = shutil.ignore_patterns("node_modules", "*.pyc.*")
#: The exit status of pytest for failed tests. Other nonzero values mean that it could not run them.
_FAILED = 1
#: Each mutant starts a pytest, so it loads no plugin and formats no source that it does not need.
_OPTIONS = ("-qx", "--tb=short", "-pno:xdist", "-pno:pytest_cov")
_JOBS = 2
_REAL_CLOCK = "tests/integration"


def _copy_project(to: Path) -> Path:
    """Copy the project with its bytecode, and return the copy."""
    for name in _COPIED:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, to / name, ignore=_CHANGING)
        else:
            shutil.copy(source, to / name)
    return to


def _write(file: Path, text: str) -> None:
    file.write_text(text, "utf-8")
    # Python would use the old bytecode for a text of the same size, written in the same second.
    Path(cache_from_source(file)).unlink(missing_ok=True)


def _run_tests(mutant: Mutant, copy: Path, *options: str) -> subprocess.CompletedProcess[str]:
    only = ["-k", mutant.only] if mutant.only else []
    return subprocess.run(
        [sys.executable, "-m", "pytest", *_OPTIONS, *options, mutant.tests, *only],
        cwd=copy,
        # SOAK=0 leaves out the fresh seeds, which might catch a mutant in one commit only.
        env={**os.environ, "HYPOTHESIS_PROFILE": "mutants", "SOAK": "0"},
        capture_output=True,
        text=True,
        check=False,
    )


def _run_mutant(mutant: Mutant, copy: Path) -> tuple[bool, str]:
    """Return whether the bug is caught, and either the failing test or the reason why not."""
    file = copy / mutant.file
    text = file.read_text("utf-8")
    if text.count(mutant.old) != 1:
        return False, f"not inserted: its text must occur exactly once in {mutant.file}"
    _write(file, text.replace(mutant.old, mutant.new))
    try:
        # Otherwise `--last-failed` would also select what an earlier mutant has left in the cache.
        ran = _run_tests(mutant, copy, "--cache-clear")
    finally:
        _write(file, text)
    found = re.search(r"^FAILED \S+::([\w\[\]-]+)", ran.stdout, re.MULTILINE)
    if stale := re.search(r"^E +(NameError|AttributeError: '(?!None)).*", ran.stdout, re.MULTILINE):
        return False, f"uses a name that the source lacks: {stale[0]}"
    if ran.returncode == 0:
        return False, f"survived {mutant.tests}"
    if ran.returncode != _FAILED or not found:
        return False, f"no test failed; pytest exited with {ran.returncode}: {ran.stdout[-200:]}"
    again = _run_tests(mutant, copy, "--last-failed")
    # A skipped test has the exit status 0 too.
    if again.returncode != 0 or not re.search(r"^1 passed", again.stdout, re.MULTILINE):
        return False, f"{found[1]} does not pass without the mutant"
    return True, found[1]


def _picked() -> list[Mutant]:
    parser = argparse.ArgumentParser()
    parser.add_argument("words", nargs="*", default=[""])
    parser.add_argument("--clock", choices=["real", "virtual"])
    given = parser.parse_args()
    return [
        one
        for one in MUTANTS
        if any(word in one.name for word in given.words)
        and given.clock in (None, "real" if one.tests.startswith(_REAL_CLOCK) else "virtual")
    ]


def main() -> int:
    """Run the mutants, two at a time. Each job has one copy of the project."""
    mutants = _picked()
    found: dict[str, tuple[bool, str]] = {}
    console = Console()
    copies: SimpleQueue[Path] = SimpleQueue()

    def run(mutant: Mutant) -> tuple[bool, str]:
        copy = copies.get()
        try:
            return _run_mutant(mutant, copy)
        finally:
            copies.put(copy)

    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(_JOBS) as pool:
        for job in range(_JOBS):
            copies.put(_copy_project(Path(folder, str(job))))
        futures = {pool.submit(run, mutant): mutant.name for mutant in mutants}
        for future in track(as_completed(futures), "mutants", total=len(futures)):
            found[futures[future]] = caught, how = future.result()
            if not caught:
                console.print(f"FAILING {futures[future]}: {how}", markup=False)
    table = Table("mutant", "caught by")
    for mutant in mutants:
        caught, how = found[mutant.name]
        table.add_row(mutant.name, how if caught else f"[red]NOT CAUGHT[/]: {how}")
    console.print(table)
    survivors = sum(not caught for caught, _ in found.values())
    console.print(f"{len(found) - survivors} of {len(found)} caught")
    return int(survivors > 0)


if __name__ == "__main__":
    sys.exit(main())
