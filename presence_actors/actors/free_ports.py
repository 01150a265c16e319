"""Finds ports for a temporary cluster on loopback."""

import contextlib
import random
import socket
from typing import Final

from presence_actors.errors import UsageError

__all__ = ["free_ports"]

#: Above Ray's ports and below the kernel's ephemeral ones, so that neither takes a chosen port.
_FIRST: Final = 20_000
_END: Final = 30_000


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports.

    Raises:
        UsageError: No such ports are free.
    """
    candidates = list(range(_FIRST, _END, count))
    # The ports stay free while Ray starts. In a fixed order, two callers would pick the same.
    random.shuffle(candidates)
    for first in candidates:
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(first, first + count):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise UsageError(
        f"no {count} consecutive ports from {_FIRST} to {_END} are free", remedy="free some"
    )
