"""Lets each guest act at random: watch, write, reconnect, and have its app server change rules.

A device draws from its own generator, so a run with fewer devices keeps the actions of the rest.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from crdt import Key
from presence_actors.core.commands import (
    Choose,
    Command,
    Hide,
    Kick,
    Revoke,
    RevokeToken,
    ShareLastSeen,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.events import ActRequested, ClientCaughtUp, ClientLagging
from presence_actors.core.ids import RequestId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.shared import rules
from presence_actors.core.vocabulary import Intent, Ping
from presence_actors.lab.sim.cluster.machines import Machines, Output
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.permissions.completeness import missing_broadcasts, wrong_views
from presence_actors.lab.sim.permissions.oracle import (
    NAMESPACE,
    PROMISED_MS,
    ROOM_NAMES,
    ROOMS,
    USER_NAMES,
    USERS,
    Oracle,
    StoredRules,
    block_key,
    privacy_key,
)
from presence_actors.lab.sim.permissions.watchers import Poller, Subscriber, Watcher
from presence_actors.lab.sim.plan import Persona, RunPlan, is_gateway
from presence_actors.lab.sim.verdict import Violation

# The app server.

_STORED: Final = "P5"


@dataclass(slots=True)
class _Call:
    command: Command
    sent_ms: int
    sent_at: WallMs
    answered_ms: int | None = None


class AppServer:
    """Submits commands over HTTP.

    The oracle takes the rules from the replicas. These checks tie the replicas to the workload.
    """

    def __init__(self, world: Machines, oracle: Oracle) -> None:
        self._world = world
        self._oracle = oracle
        #: {switch: the calls that lift it}.
        self._lifts: dict[Key, list[_Call]] = {}

    def send(self, command: Command, gateway: Process) -> None:
        """Submit a command to a gateway."""
        world = self._world
        keys, is_on = _switches(command)
        call = _Call(command, world.elapsed_ms, world.now.wall)
        for key in () if is_on else keys:
            self._lifts.setdefault(key, []).append(call)
        request = RequestId(world.listen(partial(self._receive, call)))
        world.submit(gateway, ActRequested(request, NAMESPACE, command))

    def check_lifts(self) -> None:
        """Report a switch that is off although no command has lifted it."""
        for key in self._oracle.stored.lifted:
            is_enforced = key[2].startswith((rules.HIDES, rules.LAST_SEEN_PRIVATE))
            if is_enforced and key not in self._lifts:
                self._oracle.report(_STORED, f"no command has lifted {key}")

    def _receive(self, call: _Call, result: Output) -> None:
        call.answered_ms = self._world.elapsed_ms
        if not isinstance(result, CommandResult) or result.refusal is not None:
            return
        self._oracle.coverage["commands acknowledged"] += 1
        stored = self._oracle.stored
        keys, is_on = _switches(call.command)
        missing = [key for key in keys if is_on and not self._is_switched_on(key, call)]
        for key, up_to in _revocations(call):
            if key not in stored.strictest or stored.strictest[key].epoch < up_to:
                missing.append(key)
        if missing:
            self._oracle.report(_STORED, f"{call.command} is acknowledged without {missing}")

    def _is_switched_on(self, key: Key, call: _Call) -> bool:
        """Return whether a replica has stored the switch, or a concurrent lift has replaced it."""
        return self._oracle.stored.restricted_ms.get(key, 0) >= call.sent_ms or any(
            lift.answered_ms is None or lift.answered_ms >= call.sent_ms
            for lift in self._lifts.get(key, ())
        )


def _switches(command: Command) -> tuple[list[Key], bool]:
    """Return the switches that a command sets, and whether it switches them on."""
    if isinstance(command, Hide):
        return [block_key(command.user, watcher) for watcher in command.watchers], command.hidden
    if isinstance(command, ShareLastSeen):
        return [privacy_key(command.user)], not command.shared
    return [], False


def _revocations(call: _Call) -> Iterator[tuple[Key, WallMs]]:
    """Yield the key of each revocation that a command asks for, and the least time it covers."""
    command = call.command
    if isinstance(command, RevokeToken) and command.expires > call.sent_at:
        key = rules.rule_key(NAMESPACE, rules.ALL, rules.REVOKED_ID + command.token_id)
        yield key, call.sent_at
    if isinstance(command, Kick) and command.revoke:
        yield rules.rule_key(NAMESPACE, command.user, rules.REVOKED), call.sent_at
    if isinstance(command, Revoke):
        topics = filter(None, [command.room, *(f"user:{user}" for user in command.watched)])
        for kind in [rules.REVOKED_ROOM + topic for topic in topics] or [rules.REVOKED]:
            key = rules.rule_key(NAMESPACE, command.user or rules.ALL, kind)
            yield key, command.before or call.sent_at


# The devices.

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


def _draw_guests(plan: RunPlan) -> list[Persona]:
    """With every third seed, some credentials of each device keep its user visible in two rooms."""
    random, rooms = Random(f"{plan.seed}/guests"), 2 if plan.seed % 3 == 1 else 0
    devices = [(user, "socket") for user in USERS]
    devices += [(random.choice(USERS), kind) for kind in ("socket", "stream", "poller")]
    random.shuffle(devices)
    return [
        Persona(
            index=index,
            user=user,
            device=kind,
            gateways=random.sample(plan.gateways, random.randint(1, len(plan.gateways))),
            arrives_ms=random.randrange(3_000),
            pace_ms=random.choice([400, 800, 1_500]),
            visible_in=random.sample(ROOMS, rooms),
        )
        for index, (user, kind) in enumerate(devices[: plan.guests])
    ]


class Guests:
    """Drives the guests of a plan, and has the oracle judge them."""

    def __init__(self, world: Machines, plan: RunPlan, log: Callable[[str], None]) -> None:
        self._world = world
        self.oracle = oracle = Oracle(world, StoredRules(world))
        world.before_output = oracle.stored.read
        self._app = AppServer(world, oracle)
        self._watchers: list[Watcher] = [
            (Poller if persona.device == "poller" else Subscriber)(persona, world, oracle, log)
            for persona in _draw_guests(plan)
        ]
        random = Random(f"{plan.seed}/actions")
        self._weights = [weight * random.uniform(0.2, 1.8) for weight in _WEIGHTS.values()]
        #: Set for the calm, in which devices only reconnect and ask again for what they lack.
        self.is_calm = False
        for watcher in self._watchers:
            world.after(watcher.persona.arrives_ms, partial(self._act, watcher))

    def check_step(self, *, is_faulty: bool) -> Violation | None:
        """Check for what a gateway has failed to send: a close, or the leave of a hidden user."""
        oracle = self.oracle
        oracle.stored.observe(is_faulty=is_faulty)
        self._app.check_lifts()
        for watcher in self._watchers:
            link = watcher.link if isinstance(watcher, Subscriber) else None
            if link is None or not link.gateway.alive:
                continue
            if self._world.elapsed_ms - link.since_ms > PROMISED_MS:
                oracle.judge_open(link.access)
            for name, room in watcher.rooms.items():
                if room.is_live and room.entries:
                    oracle.judge_shown(link.access, name, room.entries.values())
        return oracle.violation

    def check_calm(self) -> Violation | None:
        """Check that every guest gets exactly what it may. That takes half a second."""
        for check in (wrong_views, missing_broadcasts):
            if wrong := [*check(self.oracle, self._watchers)]:
                return Violation(invariant="P6", at_ms=self._world.elapsed_ms, what=wrong)
        return self.oracle.violation

    def _act(self, watcher: Watcher) -> None:
        random = watcher.random
        pause_ms = _CALM_PACE_MS if self.is_calm else random.randint(1, 2 * watcher.persona.pace_ms)
        self._world.after(pause_ms, partial(self._act, watcher))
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
            self._app.send(command, gateway)
        elif action == "token":
            watcher.log_in(watcher.issuer.token(self._world.now.wall, lasts=False))
        elif action == "permit":
            watcher.add_permit(watcher.issuer.permit(self._world.now.wall, watcher.token))
        if isinstance(watcher, Subscriber):
            self._use_connection(watcher, action)

    def _gateway(self, watcher: Watcher) -> Process:
        """Return a gateway that the device knows, or else any that runs, or else a dead one."""
        live = [seat for seat in self._world.running if is_gateway(seat.name)]
        known = [seat for seat in live if seat.name in watcher.persona.gateways]
        return watcher.random.choice(
            known or live or [self._world.processes[watcher.persona.gateways[0]]]
        )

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
            self._world.after(
                _LAG_MS, partial(self._world.submit, link.gateway, ClientCaughtUp(link.id))
            )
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
