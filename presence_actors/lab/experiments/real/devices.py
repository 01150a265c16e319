"""The devices and watchers of our own service, for the player."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from itertools import count
from random import Random
from typing import Final, Protocol, Self, assert_never
from urllib.parse import urlsplit

import msgspec

from presence_actors.client.connector import Connector
from presence_actors.config import Knobs
from presence_actors.core.effects import (
    CloseConnection,
    OpenConnection,
    Presence,
    Say,
    SessionEffect,
    SessionEnded,
    StatusHappened,
    Tell,
)
from presence_actors.core.events import (
    AppAsked,
    ConnectFailed,
    ConnectionOpened,
    DeadlineReached,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.ids import RequestId
from presence_actors.core.session import SessionMachine
from presence_actors.core.session.requests import in_parts
from presence_actors.core.vocabulary import (
    Bye,
    ClientMessage,
    Doubt,
    Set,
    Statuses,
    StatusFrame,
    Sub,
)
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.ours import watcher_name
from presence_actors.lab.experiments.real.player import Stage
from presence_actors.lab.experiments.schedule import (
    Action,
    SiteFault,
    SiteFaultKind,
    Verb,
    user_name,
)
from presence_actors.runtime.host import MachineHost

__all__ = ["Gateways", "OurUsers"]

_CHUNK_BYTES: Final = 65_536
#: More than the devices of a run, which all connect at once.
_BACKLOG: Final = 4_096


class ClientRelay:
    """Listens on loopback inside its `async with` block.

    During a cut, neither end receives data or learns that the other has closed. Both arrive after
    the heal, as TCP would deliver them.

    Args:
        gateway_url: The gateway to connect to.
    """

    def __init__(self, gateway_url: str) -> None:
        #: The URL for devices. Set on entry.
        self.url = ""
        #: The connections that were open when a cut began, or were attempted during one.
        self.hits = 0
        self._gateway = urlsplit(gateway_url)
        self._whole = asyncio.Event()
        self._whole.set()
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=_BACKLOG)
        self.url = f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_error: object) -> None:
        self._server.close()
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def set_cut(self, *, is_cut: bool) -> None:
        """Begin or end the cut."""
        if not is_cut:
            self._whole.set()
        elif self._whole.is_set():
            self._whole.clear()
            self.hits += len(self._connections)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.hits += not self._whole.is_set()
        connection = asyncio.create_task(self._carry(reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _connection: writer.close())

    async def _carry(
        self, from_device: asyncio.StreamReader, to_device: asyncio.StreamWriter
    ) -> None:
        await self._whole.wait()
        with contextlib.suppress(OSError):
            address = self._gateway.hostname, self._gateway.port
            from_gateway, to_gateway = await asyncio.open_connection(*address)
            with contextlib.closing(to_gateway):
                await asyncio.gather(
                    self._copy(from_device, to_gateway), self._copy(from_gateway, to_device)
                )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(_CHUNK_BYTES):
                await self._whole.wait()
                writer.write(chunk)
                await writer.drain()
        await self._whole.wait()
        writer.close()


class _Jitter(Random):
    """Draws the waits of a session."""

    #: Makes every wait as short as possible. Set by a move, and cleared when the device dials.
    is_off = False

    def random(self) -> float:
        return 0.0 if self.is_off else super().random()


class Device:
    """One session, which connects at once. End it with `vanish`, also after a goodbye.

    The Python client would choose among the gateways of a zone by itself, and cannot change its
    zone.

    Args:
        url: The gateway to use until `move`.
        token: The user's token.
        knobs: The client's settings.
        seed: Decides the jitter of heartbeats and reconnects.
        on_broken: Receives an unexpected error of the session machine.
        on_event: Receives the events for the application, and each status frame. A frame that only
            adds or removes `as_of` changes what the session shows, and causes no event.
    """

    def __init__(
        self,
        url: str,
        token: str,
        *,
        knobs: Knobs,
        seed: str,
        on_broken: Callable[[Exception], None],
        on_event: Callable[[Presence | StatusFrame], None] = lambda _event: None,
    ) -> None:
        self._url = url
        self._on_event = on_event
        self._jitter = _Jitter(seed)
        self._requests = count(1)
        self.machine = SessionMachine([url], token, device="desktop", knobs=knobs, rng=self._jitter)
        self._connector = Connector(self._receive)
        self._host: MachineHost[SessionEvent, SessionEffect] = MachineHost(
            self.machine,
            carry_out=self._carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=on_broken,
            name="device",
        )
        self._host.start()

    def ask(self, message: ClientMessage) -> None:
        """Submit a request, without waiting for its answer."""
        self._host.post(AppAsked(RequestId(next(self._requests)), message))

    async def move(self, url: str) -> None:
        """Abort the connection, and resume the session at another gateway without a wait."""
        self._url, self._jitter.is_off = url, True
        await self._connector.drop()

    async def vanish(self) -> None:
        """Abort the connection for good, without a goodbye."""
        self._host.close()
        await self._connector.abandon()

    def _receive(self, event: SessionEvent) -> None:
        if isinstance(event, ConnectionOpened | ConnectFailed):
            # The machine ignores a connection to any gateway but the one that it has asked for.
            event = msgspec.structs.replace(event, url=self.machine.inspect().url)
        self._host.post(event)
        if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
            self._on_event(self.machine.status(event.message.user) or event.message)
        elif isinstance(event, ServerSent) and isinstance(event.message, Doubt | Statuses):
            for status in self.machine.statuses.values():
                self._on_event(status)

    def _carry_out(self, effect: SessionEffect) -> None:
        match effect:
            case OpenConnection():
                self._jitter.is_off = False
                self._connector.open(self._url)
            case CloseConnection(code=code, reason=reason, fallback=fallback):
                self._connector.close(code, reason, fallback=fallback)
            case Say(message=message):
                self._connector.send(message)
            case Tell(event=event):
                self._on_event(event)
            case _:
                pass  # The load is an open loop, and a device has no permits.


class Gateways(Protocol):
    """The way into our running service."""

    def url(self, site: int, user: int = 0) -> str:
        """Return the URL of the gateway that serves a user at a site."""
        ...

    def token(self, name: str) -> str:
        """Return a token that every site accepts until the end of the run."""
        ...


class OurUsers:
    """A device for each user, and a watcher at each site."""

    version = ""
    may_start_wrong = False
    reports_service = False

    def __init__(self, knobs: Knobs, gateways: Gateways, stage: Stage) -> None:
        self._knobs, self._gateways, self._stage = knobs, gateways, stage
        self._schedule, self._recorder = stage.schedule, stage.recorder
        #: The latest device of each user, and the watcher of each site.
        self._devices: dict[int, Device] = {}
        self._watchers: dict[int, Device] = {}
        #: {(site with a client cut, URL of one of its gateways): the relay in front of it}.
        self._relays: dict[tuple[int, str], ClientRelay] = {}

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Connect the watchers, and disconnect all devices on exit."""
        async with contextlib.AsyncExitStack() as stack:
            for site, url in self._gateways_behind_cuts():
                self._relays[site, url] = await stack.enter_async_context(ClientRelay(url))
            stack.push_async_callback(self._disconnect)
            self._watch()
            yield

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Begin and end the cuts of devices."""
        cut = {fault.site for fault in faults if fault.kind is SiteFaultKind.CLIENT_CUT}
        for (site, _), relay in self._relays.items():
            relay.set_cut(is_cut=site in cut)

    async def finish(self) -> int:
        """Return the connections that those cuts have hit."""
        return sum(relay.hits for relay in self._relays.values())

    async def do(self, action: Action) -> None:
        """Carry out an action."""
        user = action.user
        match action.verb:
            case Verb.SIGN_IN:
                if user in self._devices:
                    await self._devices[user].vanish()
                self._sign_in(user, action.site)
            case Verb.SIGN_OFF:
                self._devices[user].ask(Bye())
            case Verb.CRASH:
                await self._devices[user].vanish()
            case Verb.SET:
                self._devices[user].ask(Set(status=action.status.name.lower()))
            case Verb.MOVE:
                await self._devices[user].move(self._url(user, action.site))
            case never:
                assert_never(never)

    def _sign_in(self, user: int, site: int) -> None:
        self._devices[user] = Device(
            self._url(user, site),
            self._gateways.token(user_name(user)),
            knobs=self._knobs,
            seed=f"{self._schedule.seed}/{user_name(user)}",
            on_broken=self._stage.fail,
        )

    def _url(self, user: int, site: int) -> str:
        url = self._gateways.url(site, user)
        relay = self._relays.get((site, url))
        return url if relay is None else relay.url

    def _on_watcher_event(self, site: int, event: Presence | StatusFrame) -> None:
        match event:
            case StatusFrame():
                self._recorder.note(self._stage.now_ms(), site, event)
            case StatusHappened():
                pass  # Its frame follows.
            case SessionEnded(reason=reason):
                what = f"a gateway ended the session of {watcher_name(site)} ({reason})"
                self._stage.fail(Unavailable(what=what, where=""))
            case _:
                # The client marks its statuses itself when its connection changes.
                self._recorder.note_all(
                    self._stage.now_ms(), site, self._watchers[site].machine.statuses
                )

    def _gateways_behind_cuts(self) -> set[tuple[int, str]]:
        return {
            (fault.site, self._gateways.url(fault.site, user))
            for fault in self._schedule.faults
            if fault.kind is SiteFaultKind.CLIENT_CUT and fault.site is not None
            for user in range(len(self._schedule.initial))
        }

    def _watch(self) -> None:
        for site in self._schedule.watched_sites:
            watcher = self._watchers[site] = Device(
                self._gateways.url(site),
                self._gateways.token(watcher_name(site)),
                knobs=self._knobs,
                seed=f"{self._schedule.seed}/{watcher_name(site)}",
                on_broken=self._stage.fail,
                on_event=partial(self._on_watcher_event, site),
            )
            for users in in_parts(self._recorder.users):
                watcher.ask(Sub(users=users))

    async def _disconnect(self) -> None:
        devices = [*self._watchers.values(), *self._devices.values()]
        await asyncio.gather(*(device.vanish() for device in devices))
