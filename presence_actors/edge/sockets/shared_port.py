"""Listens on the port that the gateways of a machine share, while this one should get clients.

The kernel gives each new connection to one of the listeners. So a proxy needs one entry for the
machine, and finds the port closed only if none of its gateways is ready.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from presence_actors.edge.sockets.listener import Acceptor, bind, start_listening
from presence_actors.errors import UsageError

__all__ = ["SharedPort"]

_log = logging.getLogger(__name__)

_LOOK_SECONDS: Final = 0.25


class SharedPort:
    """Opens and closes a listener as `is_ready` changes. Its connections outlast it.

    Raises:
        UsageError: Another program has the port.
    """

    def __init__(
        self, host: str, port: int, *, ack_timeout_ms: int, is_ready: Callable[[], bool]
    ) -> None:
        self._host, self.port, self._ack_timeout_ms = host, port, ack_timeout_ms
        self._is_ready = is_ready
        self._accept: Callable[[socket.socket], Acceptor] | None = None
        self._acceptor: Acceptor | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_failed = False
        # A socket that does not listen gets no connections, but shows whether the port is taken.
        self._bind().close()

    def start(self, accept: Callable[[socket.socket], Acceptor]) -> None:
        """Follow the gateway's readiness. `accept` makes the acceptor for a listener."""
        self._accept = accept
        self.follow()

    def stop(self) -> None:
        """Close the port for good."""
        self._accept = None
        self.follow()

    def follow(self) -> None:
        """Open or close the port now. Otherwise that happens within a moment."""
        if self._timer is not None:
            self._timer.cancel()
        if self._accept is not None:
            self._timer = asyncio.get_running_loop().call_later(_LOOK_SECONDS, self.follow)
        if self._accept is not None and self._is_ready():
            self._acceptor = self._acceptor or self._open(self._accept)
        elif self._acceptor is not None:
            # The kernel would reset them, and a proxy cannot repeat every request after that.
            self._acceptor.accept_pending()
            self._acceptor.close()
            self._acceptor = None

    def _open(self, accept: Callable[[socket.socket], Acceptor]) -> Acceptor | None:
        try:
            acceptor = accept(start_listening(self._bind()))
        except (UsageError, OSError) as error:
            if not self._has_failed:
                _log.error("PoolPortFailed port=%d reason=%r", self.port, str(error))
            self._has_failed = True
            return None
        self._has_failed = False
        acceptor.start()
        return acceptor

    def _bind(self) -> socket.socket:
        return bind(self._host, self.port, ack_timeout_ms=self._ack_timeout_ms, is_shared=True)
