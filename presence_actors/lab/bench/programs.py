"""Installs the Node.js programs of `raw/`, and runs programs that cannot outlive a run."""

import contextlib
import json
import math
import re
import resource
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from presence_actors.errors import UsageError
from presence_actors.lab.bench.results import Skipped

# --- building -------------------------------------------------------------------------------------

SOURCES: Final = Path(__file__).parent / "raw"
_BUILD_S: Final = 60.0
_NPM_CI: Final = ("ci", "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund")


def require_program(name: str) -> str:
    """Return the path of an installed program, or raise `Skipped`."""
    path = shutil.which(name)
    if path is None:
        raise Skipped(f"{name} is not installed")
    return path


def build_node(name: str, build_dir: Path, *, timeout_s: float = _BUILD_S) -> list[str]:
    """Install `NAME.cjs` and its locked packages. Return its command, or raise `Skipped`."""
    node, npm = require_program("node"), require_program("npm")
    for file in ("package.json", "package-lock.json", f"{name}.cjs"):
        shutil.copyfile(SOURCES / file, build_dir / file)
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


# --- running --------------------------------------------------------------------------------------

_START_S: Final = 20.0
#: The files that a server needs beside its clients' sockets.
_OTHER_FILES: Final = 500

#: Has the kernel kill this process when its parent dies, then becomes the program.
_LAUNCHER: Final = """
import ctypes, os, signal, sys
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
os.execv(sys.argv[1], sys.argv[1:])
"""


@contextlib.contextmanager
def child_process(
    command: list[str],
    *,
    own_session: bool = False,
    deadline: float = math.inf,
    folder: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program with pipes for its input and output, and kill it on exit.

    Args:
        command: The program's path and its arguments.
        own_session: Whether to start a session. Linux can share busy cores equally among sessions.
            The cluster has one, so a baseline with one for each process would have an advantage.
        deadline: The time on the monotonic clock at which the program is killed.
        folder, environment: Its own, instead of those of this process.
    """
    # A separate group keeps Ctrl-C from the program. Otherwise its peers would report errors.
    process = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _LAUNCHER, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=folder,
        env=environment,
        start_new_session=own_session,
        process_group=None if own_session else 0,
    )
    timer = threading.Timer(min(deadline - time.monotonic(), threading.TIMEOUT_MAX), process.kill)
    timer.daemon = True
    try:
        timer.start()
        yield process
    finally:
        timer.cancel()
        process.kill()
        process.communicate()


def wait_for_line(
    process: subprocess.Popen[bytes],
    name: str,
    *,
    containing: bytes = b"",
    within_s: float = _START_S,
) -> bytes:
    """Return the first matching line of the output. Kill the process if that takes too long."""
    assert process.stdout is not None
    timer = threading.Timer(within_s, process.kill)
    timer.start()
    last = b"no output"
    try:
        for last in process.stdout:
            if containing in last:
                return last
    finally:
        timer.cancel()
    raise Skipped(f"{name} did not start: {last.decode(errors='replace').strip()}")


def allow_clients(clients: int, option: str, *, spare: int = 0) -> None:
    """Raise the limit of open files, which servers inherit. One may get all the clients."""
    count = clients + _OTHER_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < count:
        raise UsageError(
            f"the clients need {count:,} open files, but the limit is {hard:,}",
            remedy=f"use fewer {option}, or raise `ulimit -Hn`",
        )
    wanted = count + spare if hard == resource.RLIM_INFINITY else min(count + spare, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
