"""Builds the C and Node.js programs of `raw/` in a temporary folder."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

from presence_actors.bench.errors import Skipped

__all__ = [
    "SOURCES",
    "build_c",
    "build_node",
    "node_versions",
    "program_version",
    "require_program",
]

SOURCES: Final = Path(__file__).parent / "raw"
_BUILD_S: Final = 60.0
_NPM_CI: Final = ("ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund")


def require_program(name: str) -> str:
    """Return the path of an installed program, or raise `Skipped`."""
    path = shutil.which(name)
    if path is None:
        raise Skipped(f"{name} is not installed")
    return path


def build_c(name: str, build_dir: Path, *, sources: Path = SOURCES) -> list[str]:
    """Compile `NAME.c`, or all of the folder `NAME`. Return its command, or raise `Skipped`."""
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        raise Skipped("no C compiler is installed")
    program = str(build_dir / name)
    files = sorted((sources / name).glob("*.c")) or [sources / f"{name}.c"]
    _run([compiler, "-O2", "-o", program, *map(str, files)], build_dir, _BUILD_S)
    return [program]


def build_node(
    name: str,
    build_dir: Path,
    *,
    sources: Path = SOURCES,
    packages: Path = SOURCES,
    timeout_s: float = _BUILD_S,
) -> list[str]:
    """Install `NAME.cjs` and the locked `packages`. Return its command, or raise `Skipped`."""
    node, npm = require_program("node"), require_program("npm")
    for file in (
        packages / "package.json",
        packages / "package-lock.json",
        sources / f"{name}.cjs",
    ):
        shutil.copyfile(file, build_dir / file.name)
    _run([npm, *_NPM_CI, "--loglevel=error"], build_dir, timeout_s)
    return [node, str(build_dir / f"{name}.cjs")]


def node_versions(build_dir: Path, *packages: str) -> dict[str, str]:
    """Return the versions of Node.js, and of packages that `build_node` has installed."""
    versions = {"Node.js": program_version("node", build_dir)}
    for name in packages:
        manifest = build_dir / "node_modules" / name / "package.json"
        versions[name] = json.loads(manifest.read_bytes())["version"]
    return versions


def program_version(name: str, folder: Path) -> str:
    """Return the first version number that `NAME --version` prints."""
    found = re.search(r"\d+(\.\d+)+", _run([require_program(name), "--version"], folder, _BUILD_S))
    return found[0] if found else "unknown"


def _run(command: list[str], folder: Path, timeout_s: float) -> str:
    name = Path(command[0]).name
    try:
        done = subprocess.run(
            command,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
            timeout=timeout_s,
        )
    except subprocess.TimeoutExpired:
        raise Skipped(f"{name} did not finish in {timeout_s:g} s") from None
    except OSError as error:
        raise Skipped(f"{name} cannot run: {error.strerror}") from None
    if done.returncode != 0:
        raise Skipped(f"{name} failed: {' '.join(done.stderr.split())[:200]}")
    return done.stdout
