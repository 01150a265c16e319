"""Accepts a limited number of connections per iteration of the event loop.

In a storm thousands of connections are pending. Accepting one is cheap, but its request, handshake,
hello and welcome cost a few tenths of a millisecond. Accepting all at once would stall open
connections for seconds. The built-in servers offer no setting for this: asyncio accepts all at
once, and uvloop one per iteration, however short the iteration is.

Pending connections stay in the kernel's queue, where they cost this process nothing. But their
clients time out there without a retry delay, so the queue moves even if iterations are long.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Callable
from typing import Final

__all__ = ["Acceptor"]

_log = logging.getLogger(__name__)

#: How long to stop accepting after running out of file descriptors or memory.
_PAUSE_S: Final = 0.5
#: Connections to accept for each second since some were left pending, and at most in one iteration.
_PER_S: Final = 4_000
_PER_TURN_MAX: Final = 160


class Acceptor:
    """Accepts connections on a listening socket.

    Args:
        listener: A non-blocking socket that is already listening. Closed by `close`.
        protocol: The protocol factory.
        per_turn: Connections to accept in even the shortest iteration of the event loop.
        counts: Counts each pause as `accept_failed`.
    """

    def __init__(
        self,
        listener: socket.socket,
        protocol: Callable[[], asyncio.BaseProtocol],
        *,
        per_turn: int,
        counts: Counter[str] | None = None,
    ) -> None:
        self._counts: Counter[str] = Counter() if counts is None else counts
        self._listener = listener
        self._protocol = protocol
        self._per_turn = per_turn
        self._loop = asyncio.get_running_loop()
        self._clock: Callable[[], float] = self._loop.time
        #: The tasks that set up transports. The event loop keeps only weak references to them.
        self._setup_tasks: set[asyncio.Task[object]] = set()
        self._pause: asyncio.TimerHandle | None = None
        #: When the last turn began, unless it emptied the kernel's queue.
        self._pending_since: float | None = None

    def start(self) -> None:
        """Start or resume accepting."""
        self._pause = None
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def close(self) -> None:
        """Stop accepting. Open connections stay open."""
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        elif self._listener.fileno() >= 0:
            self._loop.remove_reader(self._listener.fileno())
        self._listener.close()

    def _accept(self) -> None:
        now, since, self._pending_since = self._clock(), self._pending_since, None
        due = 0 if since is None else min(_PER_TURN_MAX, int((now - since) * _PER_S))
        for _ in range(max(self._per_turn, due)):
            try:
                accepted, _address = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # Probably out of descriptors. Without a pause, the accept would be retried at once.
                _log.warning("AcceptPaused seconds=%s error=%s", _PAUSE_S, error)
                self._counts["accept_failed"] += 1
                self._loop.remove_reader(self._listener.fileno())
                self._pause = self._loop.call_later(_PAUSE_S, self.start)
                return
            accepted.settimeout(0)
            task = self._loop.create_task(self._set_up(accepted))
            self._setup_tasks.add(task)
            task.add_done_callback(self._setup_tasks.discard)
        self._pending_since = now

    async def _set_up(self, accepted: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(self._protocol, accepted)
        except OSError:
            # The client has already disconnected.
            accepted.close()
