"""Compiles the busiest modules to C with mypyc: those of the service, or of the simulator.

`python mypyc_build.py FOLDER` copies the packages into a new folder, and puts an extension module
beside each source file that it compiles. Python imports the extension in place of the source.
CONTRIBUTING.md lists the ways in which compiled code differs.
"""

import argparse
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from mypyc.build import mypycify
from setuptools import setup
from setuptools.command.build_ext import build_ext

_SERVICE: Final = (
    "presence_actors/core/entries.py",
    "presence_actors/core/gateway/",
    "presence_actors/core/replica/",
    "presence_actors/core/shared/",
    "presence_actors/edge/driver/",
    "presence_actors/runtime/timers.py",
)
_LEFT_OUT_OF_SERVICE: Final = (
    # Interpreted code cannot inherit from a compiled class. `ReplicaMachine` is released, like the
    # classes of `crdt`, and each kind of socket inherits from a connection.
    "presence_actors/core/replica/machine.py",
    "presence_actors/edge/driver/connection.py",
    # mypyc cannot compile a subclass of `OSError`.
    "presence_actors/edge/driver/io_uring.py",
)
_SIMULATOR: Final = ("crdt/", "presence_actors/core/", "presence_actors/lab/sim/")
#: typer reads a command's options from the signature of its function.
_LEFT_OUT_OF_SIMULATOR: Final = ("presence_actors/lab/sim/command.py",)
#: Matches classes that have their fields inspected at run time, some with annotations imported only
#: for type checking. mypyc supports neither.
_LOOKS_UP_FIELDS: Final = re.compile(
    r"\(msgspec\.Struct\b|if TYPE_CHECKING:.*(@dataclass|\(NamedTuple\))", re.DOTALL
)


class _OnAllCores(build_ext):
    """Compiles the C files of one extension side by side. setuptools takes them in turn."""

    def build_extensions(self) -> None:
        in_turn = self.compiler.compile

        def side_by_side(sources: list[str], **options: object) -> list[str]:
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                return list(pool.map(lambda source: in_turn([source], **options)[0], sources))

        self.compiler.compile = side_by_side
        super().build_extensions()


def _build(folder: Path, parts: tuple[str, ...], left_out: tuple[str, ...]) -> None:
    for package in ("crdt", "presence_actors"):
        source = Path(__file__).with_name(package)
        shutil.copytree(source, folder / package, ignore=shutil.ignore_patterns("__pycache__"))
    os.chdir(folder)
    modules = [
        str(path)
        for path in sorted(Path().rglob("[!_]*.py"))
        if str(path).startswith(parts)
        and str(path) not in left_out
        and not _LOOKS_UP_FIELDS.search(path.read_text(encoding="utf-8"))
    ]
    extensions = mypycify(
        ["--config-file=", "--ignore-missing-imports", *modules],
        opt_level=os.environ.get("MYPYC_OPT_LEVEL", "2"),
        debug_level="0",
        multi_file=True,
        group_name="presence_actors",
    )
    setup(
        packages=[],
        ext_modules=extensions,
        cmdclass={"build_ext": _OnAllCores},
        script_args=["--quiet", "build_ext", "--inplace"],
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--simulator", action="store_true", help="compile what presence sim runs")
    arguments = parser.parse_args()
    if arguments.simulator:
        _build(arguments.folder, _SIMULATOR, _LEFT_OUT_OF_SIMULATOR)
    else:
        _build(arguments.folder, _SERVICE, _LEFT_OUT_OF_SERVICE)
