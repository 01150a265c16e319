"""Lets each device act at random: watch, write, reconnect, and have its app server change rules.

A device draws from its own generator, so a run with fewer devices keeps the actions of the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.commands import (
    Choose,
    Command,
    Hide,
    Kick,
    Revoke,
    RevokeToken,
    ShareLastSeen,
)
from presence_actors.core.events import ClientCaughtUp, ClientLagging
from presence_actors.core.ids import UserId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.vocabulary import Intent, Ping
from presence_actors.sim.permissions.app_server import AppServer
from presence_actors.sim.permissions.credentials import ROOM_NAMES, ROOMS, USER_NAMES, USERS
from presence_actors.sim.permissions.oracle import Oracle
from presence_actors.sim.permissions.watchers import Poller, Subscriber, Watcher
from presence_actors.sim.permissions.world import TappedWorld
from presence_actors.sim.plan import Plan
from presence_actors.sim.process import Process

__all__ = ["TOPICS", "Workload"]

TOPICS: Final = (*ROOMS, *(f"user:{user}" for user in USERS))

#: {action: its weight}. Each run scales the weights at random, so that some actions dominate.
_WEIGHTS: Final = {
    "block": 5,
    "unblock": 4,
    "last seen": 2,
    "intent": 3,
    "revoke": 3,
    "token": 2,
    "permit": 4,
    "ask again": 3,
    "move": 8,
    "write": 14,
    "say": 10,
    "drop": 4,
    "goodbye": 2,
    "lag": 1,
}
#: A brief lag costs a snapshot, and does not reduce the client to counts.
_LAG_MS: Final = 300
_CALM_PACE_MS: Final = 3_000
_WAITS_MS: Final = (0, 0, 2_000, 12_000)


class Workload:
    """Drives the devices of a plan."""

    def __init__(
        self, plan: Plan, world: TappedWorld, oracle: Oracle, log: Callable[[str], None]
    ) -> None:
        self._world = world
        self.app = AppServer(world, oracle)
        self.watchers: list[Watcher] = [
            (Poller if one.device == "poller" else Subscriber)(one, world, oracle, log)
            for one in plan.people
        ]
        random = Random(f"{plan.seed}/actions")
        self._weights = [weight * random.uniform(0.2, 1.8) for weight in _WEIGHTS.values()]
        #: Set for the calm, in which devices only reconnect and ask again for what they lack.
        self.is_calm = False

    def begin(self) -> None:
        """Schedule the arrival of each device."""
        for watcher in self.watchers:
            self._after(watcher.persona.arrives_ms, partial(self._act, watcher))

    def _after(self, span_ms: int, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._world.instant + span_ms), action)

    def _act(self, watcher: Watcher) -> None:
        random = watcher.random
        pause_ms = _CALM_PACE_MS if self.is_calm else random.randint(1, 2 * watcher.persona.pace_ms)
        self._after(pause_ms, partial(self._act, watcher))
        # A rejected device tries its old token again, sooner or later at another gateway.
        if watcher.is_rejected and (self.is_calm or random.getrandbits(1)):
            watcher.log_in(watcher.issuer.token(self._world.now.wall, lasts=self.is_calm))
        if isinstance(watcher, Subscriber):
            self._stay_connected(watcher)
        elif isinstance(watcher, Poller):
            for topic in TOPICS if self.is_calm else random.sample(TOPICS, 2):
                wait_ms = 0 if self.is_calm else random.choice(_WAITS_MS)
                watcher.query(topic, self._gateway(watcher), wait_ms=wait_ms)
        if self.is_calm:
            return
        (action,) = random.choices(list(_WEIGHTS), self._weights)
        command = self._command(watcher, action)
        if command is not None:
            gateway = self._gateway(watcher)
            watcher.log(f"has {gateway.name} execute {command}")
            self.app.send(command, gateway)
        elif action == "token":
            watcher.log_in(watcher.issuer.token(self._world.now.wall, lasts=False))
        elif action == "permit":
            watcher.add_permit(watcher.issuer.permit(self._world.now.wall, watcher.token))
        if isinstance(watcher, Subscriber):
            self._use_connection(watcher, action)

    def _gateway(self, watcher: Watcher) -> Process:
        return self._world.processes[watcher.random.choice(watcher.persona.gateways)]

    def _stay_connected(self, watcher: Subscriber) -> None:
        if watcher.link is not None and not watcher.link.gateway.alive:
            watcher.disconnect(noticed_after_ms=0)
        if watcher.link is None:
            watcher.connect(self._gateway(watcher))
        elif self.is_calm:
            watcher.restate()
        elif watcher.is_socket:
            watcher.send(Ping(quiet=True))

    def _command(self, watcher: Watcher, action: str) -> Command | None:
        random, user = watcher.random, UserId(watcher.persona.user)
        others = [UserId(one) for one in USERS if one != user]
        if action == "block":
            return Hide(user, random.sample(others, random.choice([1, 1, 2])))
        if action == "unblock":
            return Hide(user, random.sample(others, random.randint(1, 3)), hidden=False)
        if action == "last seen":
            return ShareLastSeen(user, shared=bool(random.getrandbits(1)))
        if action == "intent":
            status = random.choice(["invisible", "", "dnd"])
            return Choose(user, Intent(status=status, text=str(self._world.elapsed_ms)))
        return self._revocation(watcher) if action == "revoke" else None

    def _revocation(self, watcher: Watcher) -> Command:
        random, user = watcher.random, UserId(watcher.persona.user)
        permit = random.choice(watcher.permits or [watcher.token])
        earlier = WallMs(self._world.now.wall - random.randrange(30_000))
        choices: list[Command] = [
            Revoke(user),
            Revoke(random.choice([user, None]), before=earlier),
            Revoke(user, room=f"room:{random.choice(ROOM_NAMES)}"),
            Revoke(user, watched=[*map(UserId, random.sample(USER_NAMES, 2))]),
            RevokeToken(watcher.token.id, watcher.token.expires),
            RevokeToken(permit.id, permit.expires),
            Kick(user, revoke=True),
        ]
        return random.choice(choices)

    def _use_connection(self, watcher: Subscriber, action: str) -> None:
        random, link = watcher.random, watcher.link
        room = random.choice(ROOMS)
        if link is None:
            return
        if action in ("ask again", "token", "permit"):
            watcher.restate()
        elif action == "drop":
            watcher.disconnect(noticed_after_ms=random.choice([0, 0, 2_000]))
        elif action == "lag":
            for one in watcher.rooms.values():
                one.is_live = False
            watcher.submit(ClientLagging(link.id))
            self._after(_LAG_MS, partial(self._world.submit, link.gateway, ClientCaughtUp(link.id)))
        elif not watcher.is_socket:
            return
        elif action == "goodbye":
            watcher.disconnect(noticed_after_ms=0, is_goodbye=True)
        elif action == "say":
            watcher.broadcast(room)
        elif action in ("move", "write"):
            if action == "move" and room in watcher.joined:
                del watcher.joined[room]
            else:
                watcher.joined[room] = None
            watcher.log(f"{'writes in' if room in watcher.joined else 'leaves'} {room}")
            watcher.write(room, {"at": self._world.elapsed_ms})
