"""Accepting connections in batches, and pausing when descriptors run out."""

import asyncio
import errno
import itertools
import socket
from itertools import pairwise
from typing import Self

import pytest

from presence_actors.edge.sockets.listener import Acceptor

pytestmark = [pytest.mark.sockets]


class House:
    """A listening socket, its acceptor, and the accepted connections."""

    def __init__(self, *, per_turn: int) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=128)
        self.listener.settimeout(0)
        self.inside: list[asyncio.BaseTransport] = []
        self.outside: list[socket.socket] = []
        self.acceptor = Acceptor(self.listener, lambda: _Guest(self), per_turn=per_turn)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.acceptor.close()
        for transport in self.inside:
            assert isinstance(transport, asyncio.Transport)
            transport.abort()
        for one in self.outside:
            one.close()

    def come(self, count: int) -> None:
        """Open `count` connections at once."""
        address = self.listener.getsockname()
        self.outside += [socket.create_connection(address) for _ in range(count)]

    async def until(self, count: int) -> list[int]:
        """Wait for `count` accepted connections. Return the total after each iteration."""
        seen: list[int] = []
        while len(self.inside) < count:
            await asyncio.sleep(0)
            seen.append(len(self.inside))
        return seen


class _Guest(asyncio.Protocol):
    def __init__(self, house: House) -> None:
        self._house = house

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the connection."""
        self._house.inside.append(transport)


@pytest.mark.parametrize(("iteration_s", "most"), [(0, 3), (1 / 512, 7)])
async def test_connections_are_accepted_a_few_per_iteration(iteration_s: float, most: int) -> None:
    """The event loop can serve other connections in between. A long iteration earns more."""
    with House(per_turn=3) as house:
        house.acceptor._clock = itertools.count(0, iteration_s).__next__
        house.come(30)
        house.acceptor.start()
        seen = await house.until(30)
        assert max(after - before for before, after in pairwise(seen)) == most


async def test_closing_keeps_accepted_connections_open() -> None:
    """The kernel refuses new ones."""
    with House(per_turn=3) as house:
        house.acceptor.start()
        house.come(2)
        await house.until(2)
        address = house.listener.getsockname()
        house.acceptor.close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        first = house.inside[0]
        assert isinstance(first, asyncio.Transport)
        first.write(b"still here")
        assert await asyncio.to_thread(house.outside[0].recv, 64) == b"still here"
        house.acceptor.close()


async def _filled(house: House, monkeypatch: pytest.MonkeyPatch) -> _Full:
    """Connect a client while the process is out of file descriptors."""
    full = _Full(house.listener)
    monkeypatch.setattr(house.acceptor, "_listener", full)
    house.acceptor.start()
    house.come(1)
    await full.was_asked.wait()
    return full


async def test_accepting_pauses_while_descriptors_are_exhausted(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The acceptor does not spin, and logs once per pause."""
    monkeypatch.setattr("presence_actors.edge.sockets.listener._PAUSE_S", 0.05)

    with House(per_turn=3) as house:
        full = await _filled(house, monkeypatch)
        for _ in range(20):
            await asyncio.sleep(0)
        assert (full.asked, house.inside) == (1, [])
        monkeypatch.setattr(house.acceptor, "_listener", house.listener)
        await house.until(1)
        assert [record.levelname for record in caplog.records] == ["WARNING"]


async def test_an_acceptor_closed_during_a_pause_stays_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("presence_actors.edge.sockets.listener._PAUSE_S", 0.02)

    with House(per_turn=3) as house:
        full = await _filled(house, monkeypatch)
        house.acceptor.close()
        await asyncio.sleep(0.05)
        assert full.asked == 1


class _Full:
    """A listening socket in a process that is out of file descriptors."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self.asked = 0
        self.was_asked = asyncio.Event()

    def fileno(self) -> int:
        """Delegate to the real socket."""
        return self._listener.fileno()

    def close(self) -> None:
        """Delegate to the real socket."""
        self._listener.close()

    def accept(self) -> tuple[socket.socket, object]:
        """Fail with EMFILE."""
        self.asked += 1
        self.was_asked.set()
        raise OSError(errno.EMFILE, "Too many open files")
