"""The devices and watchers of our own service, for the player."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from itertools import count
from random import Random
from typing import Final, NamedTuple, Protocol, assert_never

import msgspec

from presence_actors.client.connector import Connector
from presence_actors.config import Knobs
from presence_actors.core.events import DeadlineReached
from presence_actors.core.ids import RequestId
from presence_actors.core.session import Phase, SessionMachine
from presence_actors.core.session.interface import (
    AppAsked,
    CloseConnection,
    ConnectFailed,
    ConnectionOpened,
    OpenConnection,
    Presence,
    Say,
    ServerSent,
    SessionEffect,
    SessionEnded,
    SessionEvent,
    StatusHappened,
    Tell,
)
from presence_actors.core.session.requests import in_parts
from presence_actors.core.vocabulary import (
    Bye,
    ClientMessage,
    Doubt,
    Goaway,
    Set,
    Statuses,
    StatusFrame,
    Sub,
)
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.ours import Route, watcher_name
from presence_actors.lab.experiments.real.client_relay import ClientRelay
from presence_actors.lab.experiments.real.outages import Outages
from presence_actors.lab.experiments.real.player import Stage
from presence_actors.lab.experiments.schedule import (
    Action,
    DeviceKey,
    SiteFault,
    SiteFaultKind,
    Verb,
    user_name,
)
from presence_actors.runtime.host import MachineHost

#: A device that searches for a site gives each this long to accept its connection.
_SEARCH_DIAL_SECONDS: Final = 1.0
#: The close code of a connection that a session abandons.
_GIVEN_UP: Final = 4000
#: The only gateway that a session is told of.
_BALANCER_URL: Final = "ws://balancer/ws"


class _Jitter(Random):
    """Draws the waits of a session."""

    #: Makes every wait as short as possible. Set by a move, and cleared when the device dials.
    is_off = False

    def random(self) -> float:
        return 0.0 if self.is_off else super().random()


class _Dial(NamedTuple):
    """Where a new connection goes."""

    url: str
    is_search: bool = False


class Device:
    """One session, which connects at once. End it with `vanish`, also after a goodbye.

    The Python client would choose among the gateways of a zone by itself, and cannot change its
    zone.

    Args:
        lead: Chooses the gateway of each new connection.
        token: The user's token.
        knobs: The client's settings.
        seed: Decides the jitter of heartbeats and reconnects.
        on_broken: Receives an unexpected error of the session machine.
        on_event: Receives the events for the application, and each status frame. A frame that only
            adds or removes `as_of` changes what the session shows, and causes no event.
        on_served: Is told when a gateway has accepted the session, and when the session loses it.
        on_turned_away: Receives each `goaway`, and each connection that could not be opened.
    """

    def __init__(
        self,
        lead: Callable[[], _Dial],
        token: str,
        *,
        knobs: Knobs,
        seed: str,
        on_broken: Callable[[Exception], None],
        on_event: Callable[[Presence | StatusFrame], None] = lambda _event: None,
        on_served: Callable[[bool], None] = lambda _is_served: None,
        on_turned_away: Callable[[Goaway | ConnectFailed], None] = lambda _cause: None,
    ) -> None:
        self._lead = lead
        self._on_event, self._on_served, self._on_turned_away = on_event, on_served, on_turned_away
        self._is_served = False
        self._dial_timer: asyncio.TimerHandle | None = None
        self._jitter = _Jitter(seed)
        self._requests = count(1)
        self.machine = SessionMachine(
            [_BALANCER_URL], token, device="desktop", knobs=knobs, rng=self._jitter
        )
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

    async def move(self) -> None:
        """Abort the connection, and resume the session on a new one without a wait."""
        self._jitter.is_off = True
        self._give_up_dial()
        await self._connector.drop()

    async def vanish(self) -> None:
        """Abort the connection for good, without a goodbye."""
        self._cancel_dial_timer()
        self._host.close()
        await self._connector.abandon()

    def _dial(self) -> None:
        self._jitter.is_off = False
        self._cancel_dial_timer()
        url, is_search = self._lead()
        self._connector.open(url)
        if is_search:
            loop = asyncio.get_running_loop()
            self._dial_timer = loop.call_later(_SEARCH_DIAL_SECONDS, self._give_up_dial)

    def _cancel_dial_timer(self) -> None:
        if self._dial_timer is not None:
            self._dial_timer.cancel()

    def _give_up_dial(self) -> None:
        if self.machine.phase is Phase.CONNECTING:
            self._connector.close(_GIVEN_UP, "")
            self._host.post(ConnectFailed(self.machine.inspect().url, "the device gave up"))

    def _report_service(self) -> None:
        if self._is_served != (self.machine.phase is Phase.STANDING):
            self._is_served = not self._is_served
            self._on_served(self._is_served)

    def _receive(self, event: SessionEvent) -> None:
        cause = event.message if isinstance(event, ServerSent) else event
        # During a move, it would be about the site that the device has left.
        if isinstance(cause, Goaway | ConnectFailed) and not self._jitter.is_off:
            self._on_turned_away(cause)
        if isinstance(event, ConnectionOpened | ConnectFailed):
            # The machine ignores a connection to any gateway but the one that it has asked for.
            event = msgspec.structs.replace(event, url=self.machine.inspect().url)
        self._host.post(event)
        self._report_service()
        if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
            self._on_event(self.machine.status(event.message.user) or event.message)
        elif isinstance(event, ServerSent) and isinstance(event.message, Doubt | Statuses):
            for status in self.machine.statuses.values():
                self._on_event(status)

    def _carry_out(self, effect: SessionEffect) -> None:
        self._report_service()
        match effect:
            case OpenConnection():
                self._dial()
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
    """The users' devices, and a watcher at each site."""

    version = ""
    may_start_wrong = False
    reports_service = True

    def __init__(self, knobs: Knobs, gateways: Gateways, stage: Stage) -> None:
        self._knobs, self._gateways, self._stage = knobs, gateways, stage
        self._schedule, self._recorder = stage.schedule, stage.recorder
        #: The latest session of each device, and of each site's watcher.
        self._devices: dict[DeviceKey, Device] = {}
        self._watchers: dict[int, Device] = {}
        self._routes: dict[DeviceKey, Route] = {}
        self._outages = Outages()
        self._has_met_fault = False
        self._ending_watchers: list[asyncio.Task[None]] = []
        #: {(site with a client cut, URL of one of its gateways): the relay in front of it}.
        self._relays: dict[tuple[int, str], ClientRelay] = {}

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Connect the watchers, and disconnect all devices on exit."""
        async with contextlib.AsyncExitStack() as stack:
            for site, url in self._gateways_behind_cuts():
                self._relays[site, url] = await stack.enter_async_context(ClientRelay(url))
            stack.push_async_callback(self._disconnect)
            for site in self._schedule.watched_sites:
                self._watch(site)
            yield

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Begin and end the cuts of devices, and the watchers of sites that are lost."""
        self._has_met_fault = True
        lost, returned = self._outages.update(faults)
        for site in lost & self._watchers.keys():
            self._recorder.close(self._stage.now_ms(), site)
            self._ending_watchers.append(asyncio.create_task(self._watchers[site].vanish()))
        for site in returned & self._watchers.keys():
            self._watch(site)
        cut = {fault.site for fault in faults if fault.kind is SiteFaultKind.CLIENT_CUT}
        for (site, _), relay in self._relays.items():
            relay.set_cut(is_cut=site in cut)

    async def finish(self) -> int:
        """Return the connections that those cuts have hit."""
        return sum(relay.hits for relay in self._relays.values())

    async def do(self, action: Action) -> None:
        """Carry out an action."""
        key = action.key
        match action.verb:
            case Verb.SIGN_IN:
                if key in self._devices:
                    await self._devices[key].vanish()
                self._sign_in(key, action.site)
            case Verb.SIGN_OFF:
                self._devices[key].ask(Bye())
            case Verb.CRASH:
                await self._devices[key].vanish()
            case Verb.SET:
                self._devices[key].ask(Set(status=action.status.name.lower()))
            case Verb.MOVE:
                self._routes[key].move(action.site)
                await self._devices[key].move()
            case never:
                assert_never(never)

    def _sign_in(self, key: DeviceKey, site: int) -> None:
        user, device = key
        route = self._routes[key] = Route(self._schedule, site)
        self._devices[key] = Device(
            partial(self._lead, user, route),
            self._gateways.token(user_name(user)),
            knobs=self._knobs,
            seed=f"{self._schedule.seed}/{user_name(user)}" + "/second" * device,
            on_broken=self._stage.fail,
            on_served=partial(self._on_served, key, route),
            on_turned_away=partial(self._on_turned_away, route),
        )

    def _lead(self, user: int, route: Route) -> _Dial:
        before, site = route.site, route.dial()
        return _Dial(self._url(user, site), is_search=site != before)

    def _on_served(self, key: DeviceKey, route: Route, is_served: bool) -> None:  # noqa: FBT001  # a callback
        self._recorder.note_served(self._stage.now_ms(), key, route.site, is_served=is_served)

    def _on_turned_away(self, route: Route, cause: Goaway | ConnectFailed) -> None:
        """A running site refuses if its gateway has lapsed, or its node is on another machine.

        The schedule decides when a device leaves a stopped site. And before the first fault, a
        refusal only slows the rush of the initial devices.
        """
        is_refusal = self._has_met_fault and route.site not in self._outages.stopped
        if is_refusal or isinstance(cause, Goaway):
            route.note_sent_away()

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

    def _watch(self, site: int) -> None:
        watcher = self._watchers[site] = Device(
            partial(_Dial, self._gateways.url(site)),
            self._gateways.token(watcher_name(site)),
            knobs=self._knobs,
            seed=f"{self._schedule.seed}/{watcher_name(site)}",
            on_broken=self._stage.fail,
            on_event=partial(self._on_watcher_event, site),
        )
        for users in in_parts(self._recorder.users):
            watcher.ask(Sub(users=users))
        self._recorder.open(site)

    async def _disconnect(self) -> None:
        devices = [*self._watchers.values(), *self._devices.values()]
        await asyncio.gather(*self._ending_watchers, *(device.vanish() for device in devices))
