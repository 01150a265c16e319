"""Simulates the users of a run, each with a behaviour and its own random generator.

Their actions are also the ground truth for the checkers. Each device increases ``n`` in its meta
with every change, which exposes a reader that goes back in time.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Final

from presence_actors.core.instants import Instant
from presence_actors.core.session import Phase
from presence_actors.core.vocabulary import Bye, Intent, Patch, Set, Sub, Unset
from presence_actors.sim.history import Device, Gone, History
from presence_actors.sim.plan import Behaviour, Persona, Plan
from presence_actors.sim.world import World

__all__ = ["ROOMS", "Workload"]

ROOMS: Final = ("room:a", "room:b", "room:big")
_STATUSES: Final = ("online", "away", "dnd")
_BURST: Final = 6
_STAY_MS_MAX: Final = 30_000
_BACK_MS_MIN: Final = 500
#: The delay between a fugitive's connection loss and its `bye` at another gateway.
_FLIGHT_MS_MIN: Final = 100
_FLIGHT_MS_MAX: Final = 4_000

Action = Callable[[Device, Random], None]


class Workload:
    """Drives all devices from their arrival until `quiesce`."""

    def __init__(self, world: World, plan: Plan, history: History) -> None:
        self._world = world
        self._plan = plan
        self._history = history
        self._numbers = count(1)
        self._quiet = False
        self._actions: dict[Behaviour, list[tuple[int, Action]]] = {
            Behaviour.STEADY: [(6, self._change), (1, self._set_status)],
            Behaviour.CHURNER: [
                (3, self._join),
                (2, self._leave),
                (3, self._drop),
                (2, self._sleep),
                (2, self._vanish),
                (2, self._bye),
                (2, self._change),
            ],
            Behaviour.HOPPER: [(4, self._hop), (2, self._drop), (2, self._change)],
            Behaviour.CHOOSER: [(4, self._set_intent), (1, self._drop), (1, self._change)],
            Behaviour.SPAMMER: [(4, self._burst), (1, self._drop)],
            Behaviour.CROWD: [(1, self._bye), (1, self._vanish)],
            Behaviour.MEMBER: [(3, self._change), (1, self._drop)],
            Behaviour.FUGITIVE: [(3, self._flee), (1, self._change)],
            Behaviour.TWIN: [(2, self._set_intent), (2, self._set_status), (2, self._change)],
            Behaviour.CELEBRITY: [(4, self._set_status), (1, self._set_intent), (1, self._change)],
            Behaviour.FAN: [(1, self._drop)],
            Behaviour.WATCHER: [(1, self._drop)],
        }

    def begin(self) -> None:
        """Schedule the arrival of each persona."""
        for persona in self._plan.people:
            random = Random(f"{self._plan.seed}/{persona.index}")
            self._later(persona.arrives_ms, self._arrival(persona, random))

    def quiesce(self) -> None:
        """Stop all arrivals and actions, and wake sleeping devices."""
        self._quiet = True
        for device in self._history.devices:
            if device.client.frozen and device.is_present:
                self._wake(device)

    def _later(self, span_ms: int, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._world.instant + span_ms), action)

    def _log(self, device: Device, what: str) -> None:
        self._history.log(self._world.elapsed_ms, f"{device.name} {what}")

    # Scheduling.

    def _arrival(self, persona: Persona, random: Random) -> Callable[[], None]:
        def arrive() -> None:
            if not self._quiet:
                self._arrive(persona, random)

        return arrive

    def _arrive(self, persona: Persona, random: Random) -> None:
        client = self._world.newcomer(
            persona.user, gateways=persona.gateways, device=persona.device
        )
        device = Device(persona, client, next(self._numbers), self._world.elapsed_ms)
        self._history.add(device)
        self._log(device, f"connects to {persona.gateways[0]} ({persona.behaviour})")
        if persona.watches or persona.behaviour is Behaviour.WATCHER:
            topics = persona.rooms if persona.behaviour is Behaviour.WATCHER else []
            self._ask(device, Sub(topics=topics, users=persona.watches))
        if persona.behaviour not in (Behaviour.WATCHER, Behaviour.FAN):
            for room in persona.rooms:
                self._ask(device, Set(topic=room, meta={"n": 0}))
        self._schedule_action(device, random)

    def _schedule_action(self, device: Device, random: Random) -> None:
        pace = device.persona.pace_ms
        span = int(random.expovariate(1 / pace)) + 1
        self._later(span, lambda: self._act(device, random))

    def _act(self, device: Device, random: Random) -> None:
        if self._quiet or not device.is_present:
            return
        device.settle(self._world.elapsed_ms)
        if device.gone_ms is None and not device.client.frozen:
            actions = self._actions[device.persona.behaviour]
            (action,) = random.choices(
                [action for _, action in actions], [weight for weight, _ in actions]
            )
            action(device, random)
        if device.gone_ms is None:
            self._schedule_action(device, random)
        else:
            self._come_back(device, random)

    def _come_back(self, device: Device, random: Random) -> None:
        back = self._arrival(device.persona, random)
        self._later(int(random.expovariate(1 / device.persona.pace_ms)) + _BACK_MS_MIN, back)

    def _ask(self, device: Device, message: Set | Patch | Unset | Sub | Intent | Bye) -> None:
        device.ask(message, self._world.elapsed_ms)

    # Actions.

    def _change(self, device: Device, random: Random) -> None:
        rooms = device.client.machine.rooms
        if rooms:
            room = random.choice(rooms)
            self._log(device, f"changes its meta in {room}")
            self._ask(device, Patch(topic=room, meta={"n": self._next_n(device)}))

    def _next_n(self, device: Device) -> int:
        return len(device.ops) + 1

    def _set_status(self, device: Device, random: Random) -> None:
        status = random.choice(_STATUSES)
        self._log(device, f"is {status}")
        self._ask(device, Set(status=status))

    def _burst(self, device: Device, random: Random) -> None:
        self._log(device, "changes many times")
        for _ in range(_BURST):
            self._ask(device, Set(status=random.choice(_STATUSES)))
            for room in device.client.machine.rooms:
                self._ask(device, Patch(topic=room, meta={"n": self._next_n(device)}))

    def _join(self, device: Device, random: Random) -> None:
        room = random.choice(ROOMS)
        self._log(device, f"joins {room}")
        self._ask(device, Set(topic=room, meta={"n": self._next_n(device)}))

    def _leave(self, device: Device, random: Random) -> None:
        rooms = device.client.machine.rooms
        if rooms:
            room = random.choice(rooms)
            self._log(device, f"leaves {room}")
            self._ask(device, Unset(topic=room))

    def _hop(self, device: Device, random: Random) -> None:
        self._leave(device, random)
        self._join(device, random)

    def _set_intent(self, device: Device, random: Random) -> None:
        status = random.choice(["", "dnd", "away", "invisible", "invisible"])
        span = random.choice([None, None, None, 5_000, 20_000])
        until = None if span is None else self._world.now.wall + span
        self._log(device, f"sets intent {status or 'none'}" + (f" for {span} ms" if span else ""))
        self._ask(device, Intent(status=status, until=until))

    def _drop(self, device: Device, random: Random) -> None:
        del random
        self._log(device, "loses the connection")
        device.down(self._world.elapsed_ms)
        self._world.drop(device.client)

    def _flee(self, device: Device, random: Random) -> None:
        """Reconnect, then leave, so the session ends at another gateway than it began at."""
        self._drop(device, random)

        def leave() -> None:
            device.settle(self._world.elapsed_ms)
            if device.is_up and not self._quiet:
                self._bye(device, random)
                self._come_back(device, random)

        self._later(random.randrange(_FLIGHT_MS_MIN, _FLIGHT_MS_MAX), leave)

    def _sleep(self, device: Device, random: Random) -> None:
        self._log(device, "falls asleep")
        device.client.freeze()
        device.down(self._world.elapsed_ms)
        self._later(random.randrange(500, _STAY_MS_MAX), lambda: self._wake(device))

    def _wake(self, device: Device) -> None:
        if device.client.frozen and device.is_present:
            self._log(device, "wakes up")
            device.client.thaw()
            device.wake(self._world.elapsed_ms)

    def _vanish(self, device: Device, random: Random) -> None:
        del random
        self._log(device, "vanishes")
        device.client.vanish()
        device.go(Gone.VANISHED, self._world.elapsed_ms)

    def _bye(self, device: Device, random: Random) -> None:
        del random
        self._log(device, "says goodbye")
        connected = device.client.machine.phase is Phase.STANDING
        # Record first: `bye` ends the session at once, which would count as `Gone.ENDED`.
        device.go(Gone.BYE if connected else Gone.VANISHED, self._world.elapsed_ms)
        device.client.ask(Bye())
