"""Plays a schedule in real time on a testbed, and records what the watchers show.

Three tasks keep to the schedule side by side: the users' actions, the faults, and the samples of
the traffic. A failure of the player or of a process ends the run with an error. Otherwise the judge
would count its effects against the service.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from random import Random
from typing import Final, Self, assert_never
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
from presence_actors.lab.experiments.ours import Recorder, watcher_name
from presence_actors.lab.experiments.real.zones import Testbed
from presence_actors.lab.experiments.schedule import (
    PLAYING,
    TRAFFIC_STEP_MS,
    Action,
    History,
    Progress,
    Schedule,
    SiteFaultKind,
    Verb,
    user_name,
)
from presence_actors.runtime.host import MachineHost

__all__ = ["Player"]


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


#: A run fails if an action, a fault or the recording is later than this.
_LATE_MS_MAX: Final = 1_000
_CONNECT_SECONDS: Final = 60.0
#: The set-up ends with this pause, so that its traffic does not count as steady traffic.
_SETTLE_SECONDS: Final = 1.0
_TICK_MS: Final = 100


class Player:
    """Plays one schedule once."""

    def __init__(
        self, schedule: Schedule, knobs: Knobs, testbed: Testbed, progress: Progress
    ) -> None:
        self._schedule = schedule
        self._knobs = knobs
        self._testbed = testbed
        self._zones = testbed.zones
        self._progress = progress
        self._recorder = Recorder(schedule)
        self._traffic = [(0, 0)]
        #: The latest device of each user, and the watcher of each site.
        self._devices: dict[int, Device] = {}
        self._watchers: dict[int, Device] = {}
        #: {(site with a client cut, URL of one of its gateways): the relay in front of it}.
        self._relays: dict[tuple[int, str], ClientRelay] = {}
        #: Errors from callbacks, which the next tick raises.
        self._errors: list[Exception] = []
        #: Time 0, by the monotonic clock.
        self._began = time.monotonic()

    def play(self) -> History:
        """Connect the initial users, play the schedule, and disconnect. Needs the main thread.

        Raises:
            Unavailable: The run failed for a reason other than the schedule's faults.
        """
        try:
            self._zones.require_clocks()
            with self._sigterm_deferred():
                return asyncio.run(self._play())
        except Unavailable as error:
            raise Unavailable(what=f"the run has no result: {error}", where="") from error

    @contextlib.contextmanager
    def _sigterm_deferred(self) -> Iterator[None]:
        """End the run before SIGTERM takes effect. A handler must not raise inside a task."""
        terminated = Unavailable(what="it was terminated", where="")
        handler = signal.signal(signal.SIGTERM, lambda *_: self._errors.append(terminated))
        try:
            yield
        finally:
            signal.signal(signal.SIGTERM, handler)
            if terminated in self._errors:
                signal.raise_signal(signal.SIGTERM)

    async def _play(self) -> History:
        async with contextlib.AsyncExitStack() as stack:
            for site, url in self._gateways_behind_cuts():
                self._relays[site, url] = await stack.enter_async_context(ClientRelay(url))
            stack.push_async_callback(self._disconnect)
            await self._connect()
            await self._wait_for_initial_state()
            await asyncio.sleep(_SETTLE_SECONDS)
            await self._wait_for_initial_state()
            self._began = time.monotonic()
            self._recorder.start()
            await self._run_tasks()
            beliefs = [one for one in self._recorder.beliefs if one.at_ms <= self._schedule.end_ms]
            hits = sum(relay.hits for relay in self._relays.values())
            hits += await asyncio.to_thread(self._testbed.fault_hits)
            return History(beliefs=beliefs, traffic=self._traffic, fault_hits=hits)

    async def _run_tasks(self) -> None:
        steps = self._tick(), self._act(), self._impair(), self._sample()
        tasks = [asyncio.create_task(step) for step in steps]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    # --- set-up ---------------------------------------------------------------------------------

    def _gateways_behind_cuts(self) -> set[tuple[int, str]]:
        return {
            (fault.site, self._zones.url(fault.site, user))
            for fault in self._schedule.faults
            if fault.kind is SiteFaultKind.CLIENT_CUT and fault.site is not None
            for user in range(len(self._schedule.initial))
        }

    async def _connect(self) -> None:
        for user, site in enumerate(self._schedule.initial):
            if site is not None:
                self._sign_in(user, site)
                await asyncio.sleep(0)
        for site in range(self._schedule.layout.sites):
            watcher = self._watchers[site] = Device(
                self._zones.url(site),
                self._zones.token(watcher_name(site)),
                knobs=self._knobs,
                seed=f"{self._schedule.seed}/{watcher_name(site)}",
                on_broken=self._errors.append,
                on_event=partial(self._on_watcher_event, site),
            )
            for users in in_parts(self._recorder.users):
                watcher.ask(Sub(users=users))

    async def _wait_for_initial_state(self) -> None:
        deadline = time.monotonic() + _CONNECT_SECONDS
        while not self._recorder.shows_initial:
            self._raise_errors()
            if time.monotonic() > deadline:
                what = f"the sites did not show the initial users within {_CONNECT_SECONDS:g} s"
                raise Unavailable(what=what, where="")
            self._progress("connecting users", 0)
            await asyncio.sleep(_TICK_MS / 1_000)

    async def _disconnect(self) -> None:
        devices = [*self._watchers.values(), *self._devices.values()]
        await asyncio.gather(*(device.vanish() for device in devices))

    # --- the tasks ------------------------------------------------------------------------------

    async def _tick(self) -> None:
        """Report the progress, and notice a stall of the recording between two actions."""
        end_ms = self._schedule.end_ms
        for at_ms in (*range(0, end_ms, _TICK_MS), end_ms):
            await self._sleep_until(at_ms)
            self._require_on_time(at_ms)
            self._raise_errors()
            self._progress(PLAYING, at_ms / end_ms)

    async def _act(self) -> None:
        for action in self._schedule.actions:
            await self._sleep_until(action.at_ms)
            await self._do(action)
            self._require_on_time(action.at_ms)

    async def _impair(self) -> None:
        faults = self._schedule.faults
        times = {at for one in faults for at in (one.start_ms, one.end_ms) if at is not None}
        for at_ms in sorted(times):
            await self._sleep_until(at_ms)
            active = [
                fault
                for fault in faults
                if fault.start_ms <= at_ms and (fault.end_ms is None or at_ms < fault.end_ms)
            ]
            cut = {fault.site for fault in active if fault.kind is SiteFaultKind.CLIENT_CUT}
            for (site, _), relay in self._relays.items():
                relay.set_cut(is_cut=site in cut)
            await asyncio.to_thread(self._testbed.set_faults, active)
            self._require_on_time(at_ms)

    async def _sample(self) -> None:
        """Sample the traffic, which also notices a dead process. A slow sample skips its steps."""
        sent_before = await asyncio.to_thread(self._zones.bytes_between_sites)
        at_ms, end_ms = 0, self._schedule.end_ms
        while at_ms < end_ms:
            await self._sleep_until((at_ms // TRAFFIC_STEP_MS + 1) * TRAFFIC_STEP_MS)
            sent = await asyncio.to_thread(self._zones.bytes_between_sites)
            at_ms = min(self._now_ms(), end_ms)
            self._traffic.append((at_ms, sent - sent_before))

    # --- devices --------------------------------------------------------------------------------

    async def _do(self, action: Action) -> None:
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
            self._zones.token(user_name(user)),
            knobs=self._knobs,
            seed=f"{self._schedule.seed}/{user_name(user)}",
            on_broken=self._errors.append,
        )

    def _url(self, user: int, site: int) -> str:
        url = self._zones.url(site, user)
        relay = self._relays.get((site, url))
        return url if relay is None else relay.url

    def _on_watcher_event(self, site: int, event: Presence | StatusFrame) -> None:
        match event:
            case StatusFrame():
                self._recorder.note(self._now_ms(), site, event)
            case StatusHappened():
                pass  # Its frame follows.
            case SessionEnded(reason=reason):
                what = f"a gateway ended the session of {watcher_name(site)} ({reason})"
                self._errors.append(Unavailable(what=what, where=""))
            case _:
                # The client marks its statuses itself when its connection changes.
                self._recorder.note_all(self._now_ms(), site, self._watchers[site].machine.statuses)

    def _raise_errors(self) -> None:
        if self._errors:
            raise self._errors[0]

    # --- time -----------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return round((time.monotonic() - self._began) * 1_000)

    async def _sleep_until(self, at_ms: int) -> None:
        await asyncio.sleep(self._began + at_ms / 1_000 - time.monotonic())

    def _require_on_time(self, at_ms: int) -> None:
        late_ms = self._now_ms() - at_ms
        if late_ms > _LATE_MS_MAX:
            raise Unavailable(
                what=f"it fell {late_ms / 1_000:.1f} s behind its schedule at {at_ms / 1_000:.1f} "
                "s; free this machine's processors, or use fewer users, actions or sites",
                where="",
            )
