"""`make mutants`: inserts each bug of `seeded.py` into a copy of the project and runs its tests.

The exit status is 1 if a mutant survives, or cannot be inserted because the source has changed.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from rich.console import Console
from rich.progress import track
from rich.table import Table

from tests.mutants.seeded import MUTANTS, Mutant
from tests.project_files import ROOT

_COPIED = ("crdt", "presence_actors", "tests", "pyproject.toml")
#: Concurrent tests install packages and write bytecode under temporary names.
_CHANGING = shutil.ignore_patterns("node_modules", "*.pyc.*")
#: The exit status of pytest for failed tests. Other nonzero values mean that it could not run them.
_FAILED = 1


def _insert(mutant: Mutant, at: Path) -> bool:
    """Copy the project, insert the bug, and return whether its text was found exactly once."""
    for name in _COPIED:
        source = ROOT / name
        if source.is_dir():
            # Copy the bytecode too. It stays valid for every file except the mutated one.
            shutil.copytree(source, at / name, ignore=_CHANGING)
        else:
            shutil.copy(source, at / name)
    file = at / mutant.file
    text = file.read_text("utf-8")
    if text.count(mutant.old) != 1:
        return False
    file.write_text(text.replace(mutant.old, mutant.new), "utf-8")
    return True


def _run_mutant(mutant: Mutant) -> tuple[bool, str]:
    """Return whether the bug is caught, and either the failing test or the reason why not."""
    with tempfile.TemporaryDirectory() as folder:
        if not _insert(mutant, Path(folder)):
            return False, f"not inserted: its text must occur exactly once in {mutant.file}"
        only = ["-k", mutant.only] if mutant.only else []
        command = [sys.executable, "-m", "pytest", "-qx", "-p", "no:cacheprovider"]
        ran = subprocess.run(
            [*command, mutant.tests, *only], cwd=folder, capture_output=True, text=True, check=False
        )
    found = re.search(r"^FAILED \S+::([\w\[\]-]+)", ran.stdout, re.MULTILINE)
    if stale := re.search(r"^E +(NameError|AttributeError: '(?!None)).*", ran.stdout, re.MULTILINE):
        return False, f"uses a name that the source lacks: {stale[0]}"
    if ran.returncode == _FAILED and found:
        return True, found[1]
    if ran.returncode == 0:
        return False, f"survived {mutant.tests}"
    return False, f"pytest exited with {ran.returncode}: {ran.stdout[-200:]}"


def main() -> int:
    """Run all mutants, two at a time."""
    found: dict[str, tuple[bool, str]] = {}
    with ThreadPoolExecutor(2) as pool:
        futures = {pool.submit(_run_mutant, mutant): mutant.name for mutant in MUTANTS}
        for future in track(as_completed(futures), "mutants", total=len(futures)):
            found[futures[future]] = future.result()
    table = Table("mutant", "caught by")
    for mutant in MUTANTS:
        caught, how = found[mutant.name]
        table.add_row(mutant.name, how if caught else f"[red]NOT CAUGHT[/]: {how}")
    console = Console()
    console.print(table)
    survivors = sum(not caught for caught, _ in found.values())
    console.print(f"{len(found) - survivors} of {len(found)} caught")
    return int(survivors > 0)


if __name__ == "__main__":
    sys.exit(main())
