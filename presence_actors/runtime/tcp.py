"""What peer links and client connections share: a TCP option, and the test for loopback."""

import ipaddress
import socket
import sys
from typing import Final

#: Linux's value. A Python built against old headers, as some of conda's are, lacks the name.
TCP_USER_TIMEOUT: Final = 18


def limit_unacknowledged(sock: socket.socket, timeout_ms: int) -> None:
    """Close a connection whose data stays unacknowledged this long, instead of 15 minutes."""
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, timeout_ms)


def is_loopback(address: str) -> bool:
    """Return whether a listening address is reachable from this machine only.

    >>> is_loopback("127.0.0.1"), is_loopback("localhost"), is_loopback("0.0.0.0")
    (True, True, False)
    """
    if address == "localhost":
        return True
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return False
