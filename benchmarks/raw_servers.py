"""Controls a baseline server of the gateway benchmark: a send(2) loop in C, or npm's `ws`."""

from __future__ import annotations

import subprocess

__all__ = ["RawServer"]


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
