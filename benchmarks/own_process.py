"""Runs an object in a process of its own, so that its CPU and memory count separately."""

import asyncio
import multiprocessing
import signal
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any, Final, Self

import uvloop

from presence_actors.lab.bench.results import InvalidRun

_ANSWER_S: Final = 300.0


class OwnProcess:
    """A handle to an object in a child process. Its commands are the object's coroutine methods.

    Args:
        create: Creates the object, inside the child's event loop. It must be picklable.
        name: The name of the process in error messages.
    """

    def __init__(self, create: Callable[[], object], name: str) -> None:
        context = multiprocessing.get_context("spawn")
        self._name = name
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(create, theirs), daemon=True)
        self._process.start()
        theirs.close()
        assert self._process.pid is not None
        self.process_id = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()

    def __call__(self, command: str, **arguments: Any) -> Any:  # noqa: ANN401  # varies by command
        """Run a command, and return its result."""
        self.start(command, **arguments)
        return self.finish()

    def start(self, command: str, **arguments: Any) -> None:  # noqa: ANN401  # varies by command
        """Start a command. Call `finish` to wait for its result."""
        self._pipe.send((command, arguments))

    def finish(self) -> Any:  # noqa: ANN401  # varies by command
        """Wait for the result of the running command, and return it.

        Raises:
            InvalidRun: The command failed, or the process did not respond.
        """
        if not self._pipe.poll(_ANSWER_S):
            raise InvalidRun(f"the {self._name} did not answer")
        answer = self._pipe.recv()
        if isinstance(answer, Exception):
            raise InvalidRun(f"the {self._name} failed: {answer!r}") from answer
        return answer

    def kill(self) -> None:
        """Kill the process immediately, like a crash."""
        self._process.kill()
        self._process.join()
        self._pipe.close()


def _serve(create: Callable[[], object], pipe: Connection) -> None:
    # The parent process handles Ctrl-C, and stops this one.
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    async def serve() -> None:
        target = create()
        while True:
            try:
                command, arguments = await asyncio.to_thread(pipe.recv)
            except EOFError, OSError:
                return
            try:
                pipe.send(await getattr(target, command)(**arguments))
            except Exception as error:  # noqa: BLE001  # sent to the parent process
                pipe.send(error)

    uvloop.run(serve())
