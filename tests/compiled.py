"""Compiles the machines and the simulator to C in ``build/compiled``, for runs that take hours.

::

    python -m tests.compiled
    PYTHONPATH=build/compiled presence sim --seeds 10000

The sources are copied unchanged, and mypyc compiles most of the copies in place. The same code then
runs in two thirds of the time, and nothing else in the project depends on the build. Compiled and
interpreted runs must give the same verdict, down to the hash of all events. The script checks this
on a few seeds.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from rich.console import Console

from tests.project_files import ROOT

_console: Final = Console(stderr=True)

_HERE: Final = ROOT / "build" / "compiled"
_PACKAGES: Final = ("crdt", "presence_actors")
_COMPILED: Final = ("crdt", "presence_actors/core", "presence_actors/lab/sim")
#: Stays interpreted, since typer reads its options from the signature of a function.
_COMMAND: Final = _HERE / "presence_actors/lab/sim/command.py"
#: The number of seeds to compare.
_COMPARED: Final = 24
#: Matches classes that have their fields inspected at run time, some with annotations imported only
#: for type checking. mypyc supports neither.
_LOOKS_UP_FIELDS: Final = re.compile(
    r"\(msgspec\.Struct\b|if TYPE_CHECKING:(.|\n)*(@dataclass|\(NamedTuple\))"
)

#: The build script compiles files in parallel. By default they are compiled in turn, on one core.
_BUILD: Final = """
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from mypyc.build import mypycify
from setuptools import setup
from setuptools.command.build_ext import build_ext

class SideBySide(build_ext):
    def build_extensions(self):
        together = self.compiler.compile
        def compile(sources, **options):
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                done = pool.map(lambda source: together([source], **options), sources)
                return [result for results in done for result in results]
        self.compiler.compile = compile
        super().build_extensions()

options = ["--python-version=%d.%d" % sys.version_info[:2], "--ignore-missing-imports"]
parts = mypycify([*options, *sys.argv[1:]], opt_level="2", debug_level="0", multi_file=True)
command = {"build_ext": SideBySide}
arguments = ["-q", "build_ext", "--inplace"]
setup(name="compiled", packages=[], ext_modules=parts, cmdclass=command, script_args=arguments)
"""


def _build() -> None:
    shutil.rmtree(_HERE, ignore_errors=True)
    for package in _PACKAGES:
        shutil.copytree(
            ROOT / package, _HERE / package, ignore=shutil.ignore_patterns("__pycache__", "*.so")
        )
    modules = [
        str(path.relative_to(_HERE))
        for part in _COMPILED
        for path in sorted((_HERE / part).rglob("*.py"))
        if path.name != "__init__.py"
        and path != _COMMAND
        and not _LOOKS_UP_FIELDS.search(path.read_text())
    ]
    _console.print(f"compiling {len(modules)} modules into {_HERE.relative_to(ROOT)}")
    log = _HERE / "build.log"
    with log.open("w") as file:
        command = [sys.executable, "-c", _BUILD, *modules]
        done = subprocess.run(command, cwd=_HERE, stdout=file, stderr=file, check=False)
    if done.returncode:
        sys.exit(f"the build failed; see {log.relative_to(ROOT)}")


def _verdicts(name: str, path: Path) -> list[str]:
    """Return the verdicts of the compared seeds, using the packages in ``path``."""
    journal = _HERE / f"{name}.jsonl"
    journal.unlink(missing_ok=True)
    command = [sys.executable, "-m", "presence_actors.cli", "sim", "--jobs", "2"]
    subprocess.run(
        [*command, "--seeds", str(_COMPARED), "--journal", str(journal)],
        cwd=path,
        env={**os.environ, "PYTHONPATH": str(path)},
        stdout=subprocess.DEVNULL,
        check=True,
    )
    _, *verdicts = journal.read_text().splitlines()
    return sorted(verdicts)


def main() -> int:
    """Build and compare. Return 1 if the verdicts differ."""
    _build()
    _console.print(f"comparing {_COMPARED} seeds")
    if _verdicts("interpreted", ROOT) != _verdicts("compiled", _HERE):
        _console.print("the compiled code behaves differently: see the journals in build/compiled")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
