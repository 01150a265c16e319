"""Runs a session machine for the device of each live user, and for the watcher of each site.

A device reaches the servers through a load balancer that leads to the device's current site.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final, assert_never

from presence_actors.core.events import DeadlineReached, ServerSent, SessionEvent
from presence_actors.core.ids import NodeName
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import Bye, Set, StatusFrame, Sub
from presence_actors.experiments.ours import Recorder, gateway_of, watcher_name
from presence_actors.experiments.schedule import Action, Layout, Verb, user_name
from presence_actors.sim.world import Client, World

__all__ = ["Devices"]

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


class Devices:
    """Carries out the users' actions, and reports what the watchers show."""

    def __init__(self, world: World, layout: Layout, random: Random) -> None:
        self._world = world
        self._layout = layout
        self._jitter = _Jitter(random)
        #: {present user: the site and the client of the device}.
        self._devices: dict[int, tuple[int, Client]] = {}
        #: The connections that client cuts have hit.
        self.hits = 0

    def watch(self, site: int, recorder: Recorder, now_ms: Callable[[], int]) -> None:
        """Start the watcher of a site."""
        watcher = self._connect(watcher_name(site), gateway_of(self._layout, site))
        watcher.observer = partial(_observe, watcher, site, recorder, now_ms)
        watcher.ask(Sub(users=recorder.users))

    def sign_in(self, user: int, site: int) -> None:
        """Start a new session of a user."""
        gateway = gateway_of(self._layout, site, user)
        self._devices[user] = (site, self._connect(user_name(user), gateway))

    def act(self, action: Action) -> None:
        """Carry out one action."""
        user = action.user
        match action.verb:
            case Verb.SIGN_IN:
                self.sign_in(user, action.site)
            case Verb.SIGN_OFF:
                self._devices.pop(user)[1].ask(Bye())
            case Verb.CRASH:
                self._devices.pop(user)[1].vanish()
            case Verb.SET:
                self._devices[user][1].ask(Set(status=action.status.name.lower()))
            case Verb.MOVE:
                self._move(user, action.site)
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
        return [client for at, client in self._devices.values() if at == site]

    def _move(self, user: int, site: int) -> None:
        _, client = self._devices[user]
        self._devices[user] = (site, client)
        client.route = gateway_of(self._layout, site, user)
        # A move resumes at once. Otherwise the session would wait for up to a second.
        self._jitter.is_off = True
        self._world.tear(client, noticed_after_ms=1)
        self._jitter.is_off = False

    def _connect(self, name: str, gateway: NodeName) -> Client:
        machine = SessionMachine(
            [_BALANCER_URL],
            f"dev:{name}",
            device="desktop",
            knobs=self._world.config.knobs,
            rng=self._jitter,
        )
        client = Client(self._world, name, machine)
        client.route = gateway
        client.post(DeadlineReached())
        return client


def _observe(
    watcher: Client, site: int, recorder: Recorder, now_ms: Callable[[], int], event: SessionEvent
) -> None:
    if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
        recorder.note(now_ms(), site, watcher.machine.status(event.message.user) or event.message)
    else:
        # A session that loses its gateway adds `as_of` to every status by itself.
        recorder.note_all(now_ms(), site, watcher.machine.statuses)
