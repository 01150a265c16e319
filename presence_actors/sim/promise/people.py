"""Users who sign in, roam, vanish and hide, whatever happens to the machines meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from presence_actors.core.events import SessionEvent
from presence_actors.core.session import Phase
from presence_actors.core.vocabulary import Bye, Intent, Set
from presence_actors.sim.client import Client
from presence_actors.sim.plan import Behaviour, Persona
from presence_actors.sim.process import Process
from presence_actors.sim.promise.machines import Machines
from presence_actors.sim.promise.record import NEVER, Device, Hiding, Record, Stay

__all__ = ["Person", "gateway_of"]

#: A request reaches a gateway in less than this, so the next action does not undo it.
_PAUSE_MS_MIN: Final = 100


def gateway_of(world: Machines, client: Client) -> Process | None:
    """Return the gateway with which a client has an established session, if it is alive."""
    if client.closed or client.link is None or client.machine.phase is not Phase.STANDING:
        return None
    gateway = world.gateway_of(client.link[1])
    return gateway if gateway.alive and client.link[1] in gateway.clients else None


class Person:
    """Uses one device, in one session after the other.

    Args:
        world: The cluster.
        persona: The user, and the pattern of actions.
        record: Gets what the device does.
        may_unhide: Says whether an `invisible` can be ended now, without a risk that this is lost.
        log: Adds a line to the time line.
    """

    def __init__(
        self,
        world: Machines,
        persona: Persona,
        record: Record,
        *,
        may_unhide: Callable[[Hiding, Device], bool],
        log: Callable[[str], None],
    ) -> None:
        self._world, self._persona, self._record = world, persona, record
        self._may_unhide = may_unhide
        self._log: Callable[[str], None] = lambda what: log(
            f"{persona.user}/{persona.index} {what}"
        )
        self._random = Random(f"{world.seed}/{persona.index}")
        self._client: Client | None = None
        self._device = Device(persona.user)
        self._gateway: Process | None = None
        #: Set once the person is to do nothing more.
        self.rests = False
        world.after(persona.arrives_ms, self._act)

    def note_connection(self, _event: SessionEvent | None = None) -> None:
        """Record that the device has got or lost its gateway, if so."""
        client, now, stays = self._client, self._world.elapsed_ms, self._device.stays
        gateway = None if client is None else gateway_of(self._world, client)
        if gateway is self._gateway:
            return
        if self._gateway is not None:
            stays[-1].end, stays[-1].has_died = now, not self._gateway.alive
        if gateway is not None and client is not None:
            client.route = None
            stays.append(Stay(self._world.place_of(gateway), now))
            self._log(f"is at {gateway.name} on machine {stays[-1].machine}")
        self._gateway = gateway

    def _act(self) -> None:
        if self.rests:
            return
        persona, random = self._persona, self._random
        if self._client is None:
            self._sign_in()
        elif persona.behaviour is Behaviour.CHURNER:
            self._go(self._client, says_bye=random.random() < 0.75)  # noqa: PLR2004
        elif persona.behaviour is Behaviour.HOPPER:
            random.choice([self._roam, self._roam, self._join])(self._client)
        elif persona.behaviour is Behaviour.CHOOSER:
            random.choice([self._choose, self._choose, self._roam, self._join])(self._client)
        elif persona.behaviour is Behaviour.FUGITIVE:
            self._flee(self._client)
        self._world.after(_PAUSE_MS_MIN + int(random.expovariate(1 / persona.pace_ms)), self._act)

    def _sign_in(self) -> None:
        persona = self._persona
        gateways = self._random.sample(persona.gateways, len(persona.gateways))
        self._device = Device(persona.user)
        self._record.devices.append(self._device)
        self._client = self._world.newcomer(persona.user, gateways=gateways, device=persona.device)
        self._client.observer = self.note_connection
        self._join(self._client)
        if persona.behaviour is Behaviour.FUGITIVE and not self._hidings():
            self._client.ask(Intent(status="away"))

    def _join(self, client: Client) -> None:
        for room in self._persona.rooms[len(self._device.rooms) :][:1]:
            self._log(f"joins {room}")
            self._device.rooms[room] = self._world.elapsed_ms
            client.ask(Set(topic=room, meta={}))

    def _go(self, client: Client, *, says_bye: bool) -> None:
        self._log("signs off" if says_bye else "vanishes")
        if says_bye and self._gateway is not None:
            self._device.stays[-1].has_left = True
            client.ask(Bye())
        elif self._random.random() < 0.5:  # noqa: PLR2004
            client.vanish()
        else:
            client.unplug()
            client.closed = True
        self._client = None
        self.note_connection()

    def _roam(self, client: Client) -> None:
        client.route = self._random.choice(self._persona.gateways)
        self._log(f"roams to {client.route}")
        self._world.tear(client, noticed_after_ms=self._random.choice([1, 1, 30_000]))
        # A load balancer leads to the next gateway if this one is down.
        self._world.after(2_000, lambda: setattr(client, "route", None))

    def _flee(self, client: Client) -> None:
        """During a fault, turn invisible, move on at once, and join a room there."""
        faults = self._record.faults
        is_faulty = bool(faults) and faults[-1][1] == NEVER
        if is_faulty != bool(self._hidings()):
            self._choose(client)
        if is_faulty:
            self._world.after(self._random.randrange(2_000), lambda: self._roam(client))
            self._world.after(3_000, lambda: self._join(client))

    def _hidings(self) -> list[Hiding]:
        user = self._persona.user
        return [h for h in self._record.hidings if h.device.user == user and h.end == NEVER]

    def _choose(self, client: Client) -> None:
        now, hidings = self._world.elapsed_ms, self._hidings()
        if not hidings:
            self._log("turns invisible")
            self._record.hidings.append(Hiding(self._device, now))
            client.ask(Intent(status="invisible"))
        elif self._gateway is not None and self._may_unhide(hidings[0], self._device):
            self._log("ends invisible")
            hidings[0].end = now
            client.ask(Intent(status=self._random.choice(["", "away"])))
