"""Sets the TCP option that peer links and client connections share."""

import socket
import sys
from typing import Final

#: Linux's value. A Python built against old headers, as some of conda's are, lacks the name.
TCP_USER_TIMEOUT: Final = 18


def limit_unacknowledged(sock: socket.socket, timeout_ms: int) -> None:
    """Close a connection whose data stays unacknowledged this long, instead of 15 minutes."""
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, timeout_ms)
