"""Finds consecutive free ports, as gateways need them.

The range is below the kernel's ephemeral ports and above Ray's ports, so neither takes a chosen
port in the seconds before the cluster binds it.
"""

import random
import socket

_FIRST, _LAST = 20_000, 32_000
_TRIES = 50


def first_of_free_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports on loopback."""
    for _ in range(_TRIES):
        first = random.randrange(_FIRST, _LAST)
        if all(_is_free(port) for port in range(first, first + count)):
            return first
    raise AssertionError(f"no {count} consecutive ports are free")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
