"""Hands an accepted connection to the gateway of this machine that its URL names.

Behind a shared port the kernel chooses a gateway at random. That one passes the socket itself, with
what it has read, and has no further part in it. If the other is not there, it serves the client.

Gateways meet at abstract Unix sockets, which end with their process. Any local program could use
such a name, so both ends check that the other runs as the same user.
"""

import asyncio
import contextlib
import os
import re
import socket
import struct
from collections.abc import Callable
from typing import Final

from presence_actors.core.homes import TO, label_of
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX

#: The end of a request's URL, where a client puts the query that a gateway has given it.
_TARGET: Final = re.compile(rb"GET [!-~]*[?&]%b=(\w{1,16}) " % TO.encode())
_CREDENTIALS: Final = struct.Struct("3i")
_BACKLOG: Final = 1_024


class Handover:
    """Both ends of the hand-over at one gateway.

    Args:
        port: The shared port.
        gateway: This gateway's name.
        take: Serves a connection from which this much has been read.
    """

    def __init__(
        self, port: int, gateway: str, take: Callable[[socket.socket, bytes], None]
    ) -> None:
        self._prefix = f"\0presence-actors {port} {gateway.rpartition('/')[0]} ".encode()
        self._label = label_of(gateway).encode()
        self._take = take
        self._listener: socket.socket | None = None
        self._is_paused = True

    def give(self, transport: asyncio.BaseTransport, data: bytes) -> bool:
        """Pass a connection on if it is meant for a sibling. If so, the caller closes its copy."""
        target = _TARGET.match(data)
        if target is None or target[1] == self._label:
            return False
        with contextlib.suppress(OSError), _socket() as sibling:
            sibling.connect(self._prefix + target[1])
            if _is_own(sibling):
                socket.send_fds(sibling, [data], [transport.get_extra_info("socket").fileno()])
                return True
        return False

    def open(self) -> None:
        """Take connections from siblings, if the name is free. A further call ends a pause."""
        if self._listener is None:
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                new = stack.enter_context(_socket())
                new.bind(self._prefix + self._label)
                new.listen(_BACKLOG)
                stack.pop_all()
                self._listener, self._is_paused = new, True
        if (listener := self._listener) is not None and self._is_paused:
            self._is_paused = False
            asyncio.get_running_loop().add_reader(listener.fileno(), self._accept, listener)

    def close(self) -> None:
        """Take those that are on their way, and no more."""
        if self._listener is not None:
            listener, self._listener = self._listener, None
            self._accept(listener)
            asyncio.get_running_loop().remove_reader(listener.fileno())
            listener.close()

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(_BACKLOG):
            try:
                sibling, _ = listener.accept()
            except BlockingIOError:
                break
            except OSError:
                # Out of descriptors. Without a pause, the accept would be retried at once.
                asyncio.get_running_loop().remove_reader(listener.fileno())
                self._is_paused = True
                break
            if _is_own(sibling):
                asyncio.get_running_loop().add_reader(sibling.fileno(), self._receive, sibling)
            else:
                sibling.close()

    def _receive(self, sibling: socket.socket) -> None:
        asyncio.get_running_loop().remove_reader(sibling.fileno())
        with contextlib.suppress(OSError), sibling:
            data, descriptors, _, _ = socket.recv_fds(sibling, 2 * CLIENT_FRAME_BYTES_MAX, 1)
            for descriptor in descriptors:
                os.set_inheritable(descriptor, False)  # noqa: FBT003  # takes no keyword
                self._take(socket.socket(fileno=descriptor), data)


def _socket() -> socket.socket:
    return socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)


def _is_own(peer: socket.socket) -> bool:
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return bool(_CREDENTIALS.unpack(credentials)[1] == os.geteuid())
