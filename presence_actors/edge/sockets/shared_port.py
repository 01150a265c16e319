"""Listens on the port that the gateways of a machine share, while this one should get clients.

The kernel gives each new connection to one of the listeners. So a proxy needs one entry for the
machine. While none of its gateways is ready, they listen all the same, and answer 503: a proxy
turns a closed port into a 502, after which a caller cannot know whether its request has arrived.

A ready gateway shows itself to the others by sharing the UDP port of the same number, where nothing
is read. That ends with its process, and needs no file.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from typing import Final

from presence_actors.edge.sockets.handover import Handover
from presence_actors.edge.sockets.listener import Acceptor, bind, start_listening
from presence_actors.errors import UsageError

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
        self._sign: socket.socket | None = None
        self._handover: Handover | None = None
        # A socket that does not listen gets no connections, but shows whether the port is taken.
        self._bind().close()

    def start(self, accept: Callable[[socket.socket], Acceptor], handover: Handover | None) -> None:
        """Follow the gateway's readiness. `accept` makes the acceptor for a listener."""
        self._accept, self._handover = accept, handover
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
        is_ready = self._accept is not None and self._is_ready()
        if self._handover is not None:
            (self._handover.open if is_ready else self._handover.close)()
        if is_ready:
            self._sign = self._sign or self._take_sign(is_shared=True)
        elif self._sign is not None:
            self._sign.close()
            self._sign = None
        if self._accept is not None and (is_ready or self._is_none_ready()):
            self._acceptor = self._acceptor or self._open(self._accept)
        elif self._acceptor is not None:
            # The kernel would reset them, and a proxy cannot repeat every request after that.
            self._acceptor.accept_pending()
            self._acceptor.close()
            self._acceptor = None

    def _is_none_ready(self) -> bool:
        if (sign := self._take_sign(is_shared=False)) is not None:
            sign.close()
        return sign is not None

    def _take_sign(self, *, is_shared: bool) -> socket.socket | None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            sign = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
            sign.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, is_shared)
            sign.bind(("127.0.0.1", self.port))
            stack.pop_all()
            return sign
        return None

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
