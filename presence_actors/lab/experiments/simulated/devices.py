"""Runs the live users and the watchers of a simulated experiment."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final, assert_never

from presence_actors.core.events import DeadlineReached
from presence_actors.core.ids import (
    NodeName,
)
from presence_actors.core.session import Phase, SessionMachine
from presence_actors.core.session.interface import (
    OpenConnection,
    ServerSent,
    SessionEffect,
    SessionEvent,
)
from presence_actors.core.vocabulary import Bye, Goaway, Set, StatusFrame, Sub
from presence_actors.lab.experiments.ours import (
    Recorder,
    Route,
    gateway_of,
    watcher_name,
)
from presence_actors.lab.experiments.schedule import (
    Action,
    DeviceKey,
    Schedule,
    Verb,
    user_name,
)
from presence_actors.lab.sim.cluster.world import Client, World

_BALANCER_URL: Final = "ws://balancer/ws"


class _Jitter:
    """The randomness of the sessions. While it is off, every jittered wait is the shortest."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.is_off = False

    def random(self) -> float:
        return 0.0 if self.is_off else self._random.random()

    def getrandbits(self, k: int, /) -> int:
        return self._random.getrandbits(k)


class _Device(Client):
    """A client behind a load balancer, which leads it along its route."""

    def __init__(
        self, world: World, name: str, machine: SessionMachine, lead: Callable[[], NodeName]
    ) -> None:
        super().__init__(world, name, machine)
        self._lead = lead

    def _carry_out(self, effect: SessionEffect) -> None:
        if isinstance(effect, OpenConnection):
            self.route = self._lead()
        super()._carry_out(effect)


class Devices:
    """Carries out the users' actions, and records what watchers show and who is served."""

    def __init__(
        self, world: World, schedule: Schedule, recorder: Recorder, now_ms: Callable[[], int]
    ) -> None:
        self._world, self._schedule, self._recorder, self._now_ms = (
            world,
            schedule,
            recorder,
            now_ms,
        )
        self._jitter = _Jitter(Random(f"{schedule.seed}/devices"))
        #: Those that are present, and of them those that a gateway serves.
        self._devices: dict[DeviceKey, tuple[Route, Client]] = {}
        self._served: set[Client] = set()
        self._watchers: dict[int, Client] = {}
        #: The connections that client cuts have hit.
        self.hits = 0

    def watch(self, site: int) -> None:
        """Start the watcher of a site."""
        gateway = gateway_of(self._schedule.layout, site)
        watcher = self._watchers[site] = self._connect(watcher_name(site), lambda: gateway)
        watcher.observer = partial(self._observe_watcher, watcher, site)
        watcher.ask(Sub(users=self._recorder.users))
        self._recorder.open(site)

    def end_watcher(self, site: int) -> None:
        """End the watcher of a site that is lost."""
        self._recorder.close(self._now_ms(), site)
        self._watchers.pop(site).vanish()

    def act(self, action: Action) -> None:
        """Carry out one action."""
        key = action.key
        match action.verb:
            case Verb.SIGN_IN:
                self._sign_in(key, Route(self._schedule, action.site))
            case Verb.SIGN_OFF:
                self._leave(key).ask(Bye())
            case Verb.CRASH:
                self._leave(key).vanish()
            case Verb.SET:
                self._devices[key][1].ask(Set(status=action.status.name.lower()))
            case Verb.MOVE:
                self._move(key, action.site)
            case _:
                assert_never(action.verb)

    def unplug(self, site: int) -> None:
        """Take down the network of the devices at a site."""
        for client in self._at(site):
            self.hits += 1
            client.unplug()

    def plug_in(self, site: int) -> None:
        """Restore the network of the devices at a site."""
        for client in self._at(site):
            client.plug_in()

    def _at(self, site: int) -> list[Client]:
        return [client for route, client in self._devices.values() if route.site == site]

    def _sign_in(self, key: DeviceKey, route: Route) -> None:
        user, layout = key[0], self._schedule.layout
        client = self._connect(user_name(user), lambda: gateway_of(layout, route.dial(), user))
        client.observer = partial(self._observe_device, key, route, client)
        self._devices[key] = route, client

    def _leave(self, key: DeviceKey) -> Client:
        _, client = self._devices.pop(key)
        client.observer = None
        self._served.discard(client)
        return client

    def _move(self, key: DeviceKey, site: int) -> None:
        route, client = self._devices[key]
        route.move(site)
        # A move resumes at once. Otherwise the session would wait for up to a second.
        self._jitter.is_off = True
        self._world.tear(client, noticed_after_ms=1)
        self._jitter.is_off = False

    def _connect(self, name: str, lead: Callable[[], NodeName]) -> Client:
        machine = SessionMachine(
            [_BALANCER_URL],
            f"dev:{name}",
            device="desktop",
            knobs=self._world.config.knobs,
            rng=self._jitter,
        )
        client = _Device(self._world, name, machine, lead)
        client.post(DeadlineReached())
        return client

    def _observe_device(
        self, key: DeviceKey, route: Route, client: Client, event: SessionEvent
    ) -> None:
        if isinstance(event, ServerSent) and isinstance(event.message, Goaway):
            route.note_sent_away()
        is_served = client.machine.phase is Phase.STANDING
        if is_served != (client in self._served):
            self._served ^= {client}
            self._recorder.note_served(self._now_ms(), key, route.site, is_served=is_served)

    def _observe_watcher(self, watcher: Client, site: int, event: SessionEvent) -> None:
        if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
            frame = watcher.machine.status(event.message.user) or event.message
            self._recorder.note(self._now_ms(), site, frame)
        else:
            # A session that loses its gateway adds `as_of` to every status by itself.
            self._recorder.note_all(self._now_ms(), site, watcher.machine.statuses)
