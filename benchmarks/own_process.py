"""A handle to a child process that receives commands through a pipe."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any, Final

__all__ = ["OwnProcess"]

_ANSWER_S: Final = 300.0


class OwnProcess:
    """Runs `serve` in a child process until the parent closes the pipe.

    Args:
        serve: A module-level function that takes the child's end of the pipe. It receives (command,
            arguments) pairs, and replies to each with the result or the exception.
        name: The name of the process in error messages.
    """

    def __init__(self, serve: Callable[[Connection], None], name: str) -> None:
        context = multiprocessing.get_context("spawn")
        self._name = name
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=serve, args=(theirs,), daemon=True)
        self._process.start()
        theirs.close()
        assert self._process.pid is not None
        self.process_id = self._process.pid

    def start(self, command: str, **arguments: Any) -> None:  # noqa: ANN401  # varies by command
        """Start a command. Call `finish` to wait for its result."""
        self._pipe.send((command, arguments))

    def finish(self) -> Any:  # noqa: ANN401  # varies by command
        """Wait for the result of the running command, and return it.

        Raises:
            RuntimeError: The command failed, or the process did not respond.
        """
        if not self._pipe.poll(_ANSWER_S):
            raise RuntimeError(f"the {self._name} did not answer")
        answer = self._pipe.recv()
        if isinstance(answer, Exception):
            raise RuntimeError(f"the {self._name} failed: {answer!r}") from answer  # noqa: TRY004
        return answer

    def __call__(self, command: str, **arguments: Any) -> Any:  # noqa: ANN401  # varies by command
        """Run a command, and return its result."""
        self.start(command, **arguments)
        return self.finish()

    def kill(self) -> None:
        """Kill the process immediately, like a crash."""
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def close(self) -> None:
        """Stop the process."""
        self._pipe.close()
        self._process.join(timeout=5)
        if self._process.is_alive():
            self._process.kill()
            self._process.join()
