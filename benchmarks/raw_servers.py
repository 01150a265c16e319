"""The baseline servers for the gateway benchmark: a send(2) loop in C, and npm's `ws`.

Both are built in a temporary folder. A server is skipped if the compiler or npm is missing.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Final

__all__ = ["RawServer", "make_node_server", "make_send_loop"]

_SOURCES: Final = Path(__file__).parent / "raw"
_MAKE_S: Final = 120
#: Pinned to one major version.
_WS: Final = "ws@8"


class RawServer:
    """A running baseline server."""

    def __init__(self, name: str, command: list[str]) -> None:
        self.name = name
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.process_id = self._process.pid
        self.port = int(self._answer())

    def __call__(self, command: str) -> int:
        """Run a command, and return its result; see ``raw/send_loop.c``."""
        assert self._process.stdin is not None
        self._process.stdin.write(command + "\n")
        self._process.stdin.flush()
        return int(self._answer())

    def close(self) -> None:
        """Stop the server."""
        self._process.kill()
        self._process.communicate()

    def _answer(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip() or "0"


def make_send_loop(build_dir: Path) -> list[str] | str:
    """Compile the C server. Return its command line, or the reason why it is unavailable."""
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        return "no C compiler is installed"
    program = build_dir / "send_loop"
    made = subprocess.run(
        [compiler, "-O2", "-o", program, _SOURCES / "send_loop.c"],
        capture_output=True,
        text=True,
        check=False,
        timeout=_MAKE_S,
    )
    return [str(program)] if made.returncode == 0 else f"it does not compile: {made.stderr[-200:]}"


def make_node_server(build_dir: Path) -> list[str] | str:
    """Install the Node.js server. Return its command line, or the reason why it is unavailable."""
    node, npm = shutil.which("node"), shutil.which("npm")
    if node is None or npm is None:
        return "Node.js or npm is not installed"
    made = subprocess.run(
        [npm, "install", "--prefix", build_dir, "--no-audit", "--no-fund", "--loglevel=error", _WS],
        capture_output=True,
        text=True,
        check=False,
        timeout=_MAKE_S,
    )
    if made.returncode != 0:
        return f"npm cannot install {_WS}: {made.stderr.strip()[-200:]}"
    program = build_dir / "node_ws.cjs"
    shutil.copy(_SOURCES / "node_ws.cjs", program)
    return [node, str(program)]
