"""Plays a `Workload` of the capacity model with minimal clients, and counts their bytes."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.websocket_client import Socket, client_frame, open_websocket
from presence_actors.bench.errors import InvalidRun
from presence_actors.capacity.inputs import Workload
from presence_actors.core.vocabulary import (
    STATUSES_CAP,
    Bye,
    ClientMessage,
    Hello,
    Patch,
    Ping,
    Set,
    Sub,
)
from presence_actors.wire.native import SUBPROTOCOL, encode_client

__all__ = ["Population"]

#: The most concurrent connects. A gateway allows 100 unauthenticated clients per address.
_CONNECTING_MAX: Final = 40
_CONNECT_S: Final = 60.0
_FIRST_FRAMES: Final = (b'{"type":"welcome"', b'{"type":"snap"', b'{"type":"statuses"')


class _Device:
    """One device of a user, across its sessions."""

    def __init__(self, user: str, rooms: list[str], watched: list[str]) -> None:
        self.user, self.rooms, self.watched = user, rooms, watched
        #: None while the device connects.
        self.socket: Socket | None = None
        self.is_away = False


class Population:
    """The devices of a workload. Rooms, watched users and gateways are chosen at random.

    `name` keeps the users and rooms apart from those of other populations.
    """

    def __init__(self, name: str, workload: Workload, ports: Sequence[int]) -> None:
        self._ports = ports
        self._rng = rng = random.Random(name)
        #: The bytes of all frames so far, in both directions.
        self.bytes = 0
        self._failure = ""
        self._numbers = itertools.count()
        self._reconnects: set[asyncio.Task[None]] = set()
        self._slots = asyncio.Semaphore(_CONNECTING_MAX)
        total = workload.users + workload.offline_users
        names = [f"{name}-user-{number}" for number in range(max(total, workload.stored_users))]
        users, self._offline = names[: workload.users], names[workload.users : total]
        self._offline_watched = int(workload.offline_watched)
        #: The users that need a last seen before the devices connect.
        self.stored = rng.sample(names, workload.stored_users)
        rooms: dict[str, list[str]] = {user: [] for user in users}
        for layer in range(int(workload.rooms)):
            for place, user in enumerate(rng.sample(users, len(users))):
                rooms[user].append(f"room:{name}-{layer}-{place // int(workload.room_size)}")
        watched = {user: rng.sample(users, int(workload.watched)) for user in users}
        self._devices = [
            _Device(user, rooms[user], watched[user])
            for user in users
            for _ in range(int(workload.devices))
        ]

    async def connect(self) -> None:
        """Connect all devices, and wait until each has its snapshots and statuses."""
        await asyncio.gather(*map(self._open, self._devices))

    async def play(self, workload: Workload) -> None:
        """Send heartbeats, changes and reconnects at the workload's rates, until cancelled."""
        heartbeats = workload.connections / workload.heartbeat_s if workload.heartbeat_s else 0
        actions = {
            self._beat: heartbeats,
            self._change: workload.users * workload.changes_per_s,
            self._change_status: workload.users * workload.status_changes_per_s,
            self._reconnect: workload.connects_per_s,
        }
        await asyncio.gather(*(self._repeat(act, rate) for act, rate in actions.items() if rate))

    async def settle(self) -> None:
        """Wait for the reconnects under way.

        Raises:
            InvalidRun: A gateway refused a request, or closed a connection.
        """
        await asyncio.gather(*self._reconnects)
        if self._failure:
            raise InvalidRun(self._failure)

    def close(self) -> None:
        """Disconnect all devices."""
        for device in self._devices:
            socket, device.socket = device.socket, None
            if socket is not None:
                socket.close()

    async def _repeat(self, act: Callable[[_Device], None], rate: float) -> None:
        """Act at random times, but exactly `rate` times per second in the long run."""
        start, group = time.monotonic(), max(1, round(rate / 4))
        for first in itertools.count(step=group):
            for place in sorted(self._rng.random() for _ in range(group)):
                if (wait_s := start + (first + place * group) / rate - time.monotonic()) > 0:
                    await asyncio.sleep(wait_s)
                device = self._rng.choice(self._devices)
                if device.socket is not None:
                    act(device)

    def _beat(self, device: _Device) -> None:
        self._send(device.socket, Ping(t=time.monotonic_ns() // 1_000_000))

    def _change(self, device: _Device) -> None:
        number, room = next(self._numbers), self._rng.choice(device.rooms)
        self._send(device.socket, Patch(id=number, topic=room, meta={"sequence": number}))

    def _change_status(self, device: _Device) -> None:
        device.is_away = not device.is_away
        status = "away" if device.is_away else "online"
        self._send(device.socket, Set(id=next(self._numbers), status=status))

    def _reconnect(self, device: _Device) -> None:
        self._send(device.socket, Bye())
        device.socket, device.is_away = None, False
        task = asyncio.create_task(self._open(device))
        self._reconnects.add(task)
        task.add_done_callback(self._reconnects.discard)

    async def _open(self, device: _Device) -> None:
        # Each session has other offline friends, as the session of another user would.
        watched = device.watched + self._rng.sample(self._offline, self._offline_watched)
        # Waiting for the snapshots keeps a backlog from inflating the nodes' memory.
        ready, awaited = asyncio.Event(), 1 + len(device.rooms) + bool(watched)
        socket: Socket | None = None

        def on_frame(payload: bytes) -> None:
            nonlocal awaited
            self.bytes += len(payload) + (2 if len(payload) < 126 else 4)
            if awaited and payload.startswith(_FIRST_FRAMES):
                awaited -= 1
                if not awaited:
                    ready.set()
            elif payload.startswith(b'{"type":"err"'):
                self._failure = f"a gateway refused a request: {payload.decode()}"

        def on_lost(reason: str) -> None:
            if socket is not None and device.socket is socket:
                self._failure = f"a client was disconnected: {reason}"

        try:
            async with self._slots, asyncio.timeout(_CONNECT_S):
                port = self._rng.choice(self._ports)
                socket = await open_websocket(
                    port, subprotocol=SUBPROTOCOL, on_frame=on_frame, on_lost=on_lost
                )
                self._send(socket, *_first_requests(device, watched))
                await ready.wait()
                device.socket = socket
        except OSError as error:
            self._failure = f"a client could not connect: {error!r}"

    def _send(self, socket: Socket | None, *messages: ClientMessage) -> None:
        assert socket is not None
        data = b"".join(client_frame(encode_client(one).encode()) for one in messages)
        self.bytes += len(data)
        socket.send(data)


def _first_requests(device: _Device, watched: list[str]) -> list[ClientMessage]:
    requests: list[ClientMessage] = [Hello(token=f"dev:{device.user}", caps=[STATUSES_CAP])]
    for number, room in enumerate(device.rooms):
        requests.append(Set(id=2 * number, topic=room, meta={"mood": "measured", "sequence": 0}))
        requests.append(Sub(id=2 * number + 1, topics=[room]))
    if watched:
        requests.append(Sub(id=len(requests), users=watched))
    return requests
