"""Finds the addresses at which programs reach this machine, and free ports on it."""

import contextlib
import random
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import psutil

from presence_actors.errors import UsageError
from presence_actors.runtime.tcp import is_loopback

#: {wildcard host: the loopback address of the same family}.
_WILDCARDS: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  # compared, not bound
_ROUTES: Final = Path("/proc/net")
#: Above Ray's ports and below the kernel's ephemeral ones, so that neither takes a chosen port.
_PORT_FIRST: Final = 20_000
_PORT_END: Final = 30_000


def is_wildcard(host: str) -> bool:
    """Return whether a server bound to `host` listens on all addresses of its machine."""
    return host in _WILDCARDS


def local_host(host: str) -> str:
    """Return the address at which local programs reach a server bound to `host`.

    >>> local_host("0.0.0.0"), local_host("10.0.0.4")
    ('127.0.0.1', '10.0.0.4')
    """
    return _WILDCARDS.get(host, host)


def bracketed(host: str) -> str:
    """Format a host for use in a URL.

    >>> bracketed("::1"), bracketed("10.0.0.4")
    ('[::1]', '10.0.0.4')
    """
    return f"[{host}]" if ":" in host else host


def public_host(host: str, machine: str) -> str:
    """Return the host at which others reach a server that binds `host` on the machine `machine`."""
    if not is_wildcard(host):
        return host
    # `machine` is IPv4. Without an external Ray it is loopback, which others cannot reach.
    if host == "::" or is_loopback(machine):
        return external_address(host) or local_host(host)
    return machine


def external_address(host: str, routes: Path = _ROUTES) -> str | None:
    """Return the address at which other machines reach a wildcard host, or None if unknown.

    Uses the address of the interface that has the default route. No packet is sent.

    Args:
        host: `0.0.0.0`, or `::` for IPv6.
        routes: The folder with the kernel's routing tables.
    """
    family = socket.AF_INET6 if host == "::" else socket.AF_INET
    defaults = _default_routes_6(routes) if host == "::" else _default_routes(routes)
    interfaces = psutil.net_if_addrs()
    for _metric, interface in sorted(defaults):
        for assigned in interfaces.get(interface, []):
            # An address with a scope (%) is link-local.
            if assigned.family == family and "%" not in assigned.address:
                return assigned.address
    return None


def _default_routes(routes: Path) -> Iterator[tuple[int, str]]:
    for interface, target, _gateway, _flags, _count, _use, metric, mask, *_ in _rows(
        routes / "route"
    ):
        if int(target, 16) == int(mask, 16) == 0:
            yield int(metric), interface


def _default_routes_6(routes: Path) -> Iterator[tuple[int, str]]:
    for target, length, *_, metric, _count, _use, _flags, interface in _rows(routes / "ipv6_route"):
        if int(target, 16) == int(length, 16) == 0 and interface != "lo":
            yield int(metric, 16), interface


def _rows(path: Path) -> Iterator[list[str]]:
    if not path.exists():
        return
    for line in path.read_text().splitlines():
        fields = line.split()
        if fields and fields[0] != "Iface":
            yield fields


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive free ports on loopback, for a temporary cluster.

    Raises:
        UsageError: No such ports are free.
    """
    candidates = list(range(_PORT_FIRST, _PORT_END, count))
    # The ports stay free while Ray starts. In a fixed order, two callers would pick the same.
    random.shuffle(candidates)
    for first in candidates:
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(first, first + count):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise UsageError(
        f"no {count} consecutive ports from {_PORT_FIRST} to {_PORT_END} are free",
        remedy="free some",
    )
