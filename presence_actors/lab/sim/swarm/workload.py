"""Draws and simulates the users and the app server of a run, each with its own random generator.

The actions are also the ground truth for the checkers. Each device increases ``n`` in its meta
with every change, which exposes a reader that goes back in time.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from typing import Final

from presence_actors.core.commands import Choose, Command, Kick, Publish, Withdraw, http_session_id
from presence_actors.core.effects import Notify
from presence_actors.core.entries import entry_ref
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import (
    NodeId,
    NodeName,
    RequestId,
    SessionId,
    UserId,
    name_of,
    zone_of,
)
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    HTTP_LEASE_MS_MIN,
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_RETRY_MS_MIN,
)
from presence_actors.core.session import Phase
from presence_actors.core.vocabulary import Bye, Intent, Patch, Set, Sub, Unset, UserStatus
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.history import Call, CallOutcome, Device, Gone, History
from presence_actors.lab.sim.plan import AppServerPlan, Behaviour, Persona, RunPlan, is_gateway

__all__ = [
    "ROOMS",
    "WARM_UP_MS",
    "AppServer",
    "Workload",
    "draw_app_server",
    "draw_personas",
    "has_app_server",
]

# Users.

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

    def __init__(self, world: World, plan: RunPlan, history: History) -> None:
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
            self._world.after(persona.arrives_ms, self._arrival(persona, random))

    def quiesce(self) -> None:
        """Stop all arrivals and actions, and wake sleeping devices."""
        self._quiet = True
        for device in self._history.devices:
            if device.client.frozen and device.is_present:
                self._wake(device)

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
        self._world.after(span, lambda: self._act(device, random))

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
        self._world.after(int(random.expovariate(1 / device.persona.pace_ms)) + _BACK_MS_MIN, back)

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

        self._world.after(random.randrange(_FLIGHT_MS_MIN, _FLIGHT_MS_MAX), leave)

    def _sleep(self, device: Device, random: Random) -> None:
        self._log(device, "falls asleep")
        device.client.freeze()
        device.down(self._world.elapsed_ms)
        self._world.after(random.randrange(500, _STAY_MS_MAX), lambda: self._wake(device))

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


# The app server.

_ROUND_TRIP_MS: Final = 20
_POSTS_IN_LEASE: Final = 3
_REST_MS: Final = 15_000


@dataclass(slots=True, eq=False)
class HttpDevice:
    """A device with an HTTP session, from its first post to its last."""

    user: UserId
    session: SessionId
    room: str
    lease_ms: int
    posts_left: int
    #: Start times of the last post and of the last acknowledged post.
    posted_ms: int = -1
    acknowledged_ms: int = -1
    ended_ms: int | None = None
    generation: int = 0

    @property
    def ref(self) -> str:
        """The ref under which watchers see the device's room entry."""
        return entry_ref((f"default/{self.room}", self.user, self.session))


@dataclass(slots=True)
class AppServer:
    """Sends the commands of a run's app server and records the webhooks that it receives.

    The app server kicks users and single sessions, sets intents, posts heartbeats for HTTP devices,
    and receives status changes by webhook. During an outage it rejects webhooks, or its responses
    are lost. Its commands are part of the ground truth; an unanswered command has the outcome
    `info`.
    """

    world: World
    plan: RunPlan
    history: History
    #: {entry ref: HTTP device}, including devices that stopped posting.
    by_ref: dict[str, HttpDevice] = field(default_factory=dict)
    #: {user: (incarnation of the sending worker, newest accepted notification)}.
    latest_webhooks: dict[str, tuple[NodeId, Notify]] = field(default_factory=dict)
    #: When the last outage ended.
    up_since_ms: int = 0
    #: Start of the latest series of outages with gaps too short to guarantee a delivery attempt.
    _outages_began_ms: int = 0
    webhooks_received: int = 0
    _is_up: bool = True
    _is_mute: bool = False
    _quiet: bool = False
    _open: dict[RequestId, Call] = field(default_factory=dict)
    _posts: dict[RequestId, HttpDevice] = field(default_factory=dict)

    def begin(self) -> None:
        """Schedule the first command, the HTTP devices and the outages."""
        app = self.plan.app
        if app is None:
            return
        random = Random(f"{self.plan.seed}/acts")
        self.world.notified = self._receive_webhook
        self.world.after(app.begins_ms, partial(self._send_random_command, app, random))
        for number in range(app.http_devices):
            self.world.after(app.begins_ms, partial(self._add_device, app, number, 0, random))
        for at_ms, span_ms, mute in app.outages:
            self.world.after(at_ms, partial(self._go_down, mute=mute))
            self.world.after(at_ms + span_ms, self._come_up)

    def quiesce(self) -> None:
        """Stop sending commands, and accept all further webhooks."""
        self._quiet = True
        self._come_up()

    def settle(self, now_ms: int) -> None:
        """Record the command results that arrived since the last call."""
        for request, call in list(self._open.items()):
            result = self.world.acted.get(request)
            if result is None:
                continue
            del self._open[request]
            call.answered_ms = now_ms
            call.outcome = CallOutcome.OK if result.refusal is None else CallOutcome.FAILED
            device = self._posts.pop(request, None)
            if device is not None and call.outcome is CallOutcome.OK:
                device.acknowledged_ms = max(device.acknowledged_ms, call.invoked_ms)

    # Commands.

    def _ask(self, command: Command, random: Random) -> tuple[RequestId, Call]:
        gateway = random.choice(
            [*filter(self.world.is_listed, filter(is_gateway, self.plan.hosts))]
        )
        now_ms = self.world.elapsed_ms
        self.history.log(now_ms, f"app server asks {gateway}: {command}")
        request = self.world.act(gateway, command)
        message = command.intent if isinstance(command, Choose) else command
        call = Call(message, request, now_ms)
        self._open[request] = call
        return request, call

    def _send_random_command(self, app: AppServerPlan, random: Random) -> None:
        if self._quiet:
            return
        user = random.choice(app.users)
        kind = random.choice(["kick", "kick one", "choose", "choose"])
        devices = [device for device in self.history.of_user(user) if device.is_present]
        if kind == "choose":
            status = random.choice(["", "dnd", "away", "invisible"])
            span = random.choice([None, None, 5_000, 20_000])
            until = None if span is None else WallMs(self.world.now.wall + span)
            _, call = self._ask(Choose(UserId(user), Intent(status=status, until=until)), random)
            self.history.add_intent(user, call)
        elif kind == "kick" or not devices:
            _, call = self._ask(Kick(UserId(user)), random)
            self.history.add_kick(user, call, None)
        else:
            self._kick_one(random.choice(devices), random)
        self.world.after(
            int(random.expovariate(1 / app.pace_ms)) + 1,
            partial(self._send_random_command, app, random),
        )

    def _kick_one(self, device: Device, random: Random) -> None:
        user = UserId(device.persona.user)
        topics = [f"user:{user}", *device.client.machine.rooms]
        if device.session is None:
            return
        ref = entry_ref((f"default/{random.choice(topics)}", user, device.session))
        _, call = self._ask(Kick(user, ref=ref), random)
        self.history.add_kick(user, call, (device.number, device.session))

    # Devices without a socket.

    def _add_device(self, app: AppServerPlan, number: int, generation: int, random: Random) -> None:
        if self._quiet:
            return
        device = HttpDevice(
            UserId(f"meter{number}"),
            http_session_id(f"meter{number}-{generation}"),
            random.choice(app.rooms),
            app.lease_ms,
            posts_left=random.randrange(2, 20),
            generation=generation,
        )
        self.by_ref[device.ref] = device
        self._post(app, number, device, random)

    def _post(self, app: AppServerPlan, number: int, device: HttpDevice, random: Random) -> None:
        if self._quiet:
            device.ended_ms = self.world.elapsed_ms
            return
        if device.posts_left <= 0:
            if random.random() < 0.5:  # noqa: PLR2004
                self._ask(Withdraw(device.user, device.session), random)
            device.ended_ms = self.world.elapsed_ms
            rest_ms = device.lease_ms + random.randrange(_REST_MS)
            self.world.after(
                rest_ms, partial(self._add_device, app, number, device.generation + 1, random)
            )
            return
        device.posts_left -= 1
        device.posted_ms = self.world.elapsed_ms
        rooms: dict[str, dict[str, object]] = {device.room: {"left": device.posts_left}}
        command = Publish(device.user, device.session, "online", "meter", rooms, device.lease_ms)
        request, _ = self._ask(command, random)
        self._posts[request] = device
        self.world.after(
            device.lease_ms // _POSTS_IN_LEASE, partial(self._post, app, number, device, random)
        )

    # Webhooks.

    def _go_down(self, *, mute: bool) -> None:
        if not self._quiet:
            now_ms = self.world.elapsed_ms
            if self.is_healthy and now_ms - self.up_since_ms >= self.recovers_ms:
                self._outages_began_ms = now_ms
            self._is_up, self._is_mute = mute, mute
            outage = "loses its responses" if mute else "rejects webhooks"
            self.history.log(now_ms, f"app server {outage}")

    def _come_up(self) -> None:
        if not self.is_healthy:
            self.history.log(self.world.elapsed_ms, "app server recovers")
            self.up_since_ms = self.world.elapsed_ms
        self._is_up, self._is_mute = True, False

    def _receive_webhook(
        self, worker: NodeId, notify: Notify, answer: Callable[[NoticeAnswered], None]
    ) -> None:
        if self._is_up:
            self.webhooks_received += 1
            latest = self.latest_webhooks.get(notify.user)
            # A permanently partitioned worker reports a local view that the core cannot correct.
            counts = not self._quiet or name_of(worker) not in self.plan.lost
            if counts and (latest is None or latest[1].number < notify.number):
                self.latest_webhooks[notify.user] = worker, notify
        if not self._is_mute:
            answered = NoticeAnswered(notify.shard, notify.id, taken=self._is_up, reason="503")
            self.world.after(_ROUND_TRIP_MS, lambda: answer(answered))

    @property
    def is_healthy(self) -> bool:
        """Whether the app server accepts notifications and its responses arrive."""
        return self._is_up and not self._is_mute

    @property
    def recovers_ms(self) -> int:
        """The longest wait for the next delivery attempt after the last outage.

        This is the timeout for a lost response, plus a backoff of about the time spent retrying.
        """
        tried_ms = NOTIFICATION_RETRY_MS_MIN + max(0, self.up_since_ms - self._outages_began_ms)
        return NOTIFICATION_ANSWER_MS_MAX + tried_ms * 5 // 4

    def status_of(self, user: str) -> UserStatus:
        """Return a user's status according to the accepted webhooks."""
        latest = self.latest_webhooks.get(user)
        return UserStatus.OFFLINE if latest is None else latest[1].status


# Drawing the users and the app server of a plan.

#: The initial users arrive within this time, and faults begin after it.
WARM_UP_MS: Final = 8_000
_USERS: Final = tuple(f"user{number}" for number in range(9))
_TWIN: Final = "twin"
_CELEBRITY: Final = "celebrity"
#: The users that a watcher subscribes to.
_WATCHED: Final = (*_USERS, _TWIN, _CELEBRITY)
_BIG_ROOM: Final = "room:big"
#: The sizes of a flash crowd, a big room and a celebrity's audience, in plans that have them.
_CROWD: Final = 12
_MEMBERS: Final = 24
_FANS: Final = 12
#: A plan has an app server if its seed ends in one of these digits.
_WITH_APP_SERVER: Final = (6, 7, 9)
#: The longest single outage of an app server.
_OUTAGE_MS_MAX: Final = 12_000
_MUTE: Final = 0.3


def has_app_server(seed: int) -> bool:
    """Return whether a seed has an app server, as three in ten do.

    The digits avoid the regression seeds of plan version 2, which must run without one.
    """
    return seed % 10 in _WITH_APP_SERVER


def draw_app_server(plan: RunPlan) -> AppServerPlan:
    """Draw an app server from a separate generator, so that users and faults are unaffected."""
    random = Random(f"{plan.seed}/app server")
    outages: list[tuple[int, int, bool]] = []
    at_ms = WARM_UP_MS
    while (at_ms := at_ms + int(random.expovariate(1 / 60_000))) < plan.span_ms:
        outages.append((at_ms, random.randrange(500, _OUTAGE_MS_MAX), random.random() < _MUTE))
        at_ms += _OUTAGE_MS_MAX
    return AppServerPlan(
        begins_ms=WARM_UP_MS,
        pace_ms=random.choice([4_000, 10_000, 25_000]),
        users=list(_USERS),
        http_devices=random.choice([0, 1, 2]),
        rooms=list(ROOMS),
        lease_ms=random.randrange(HTTP_LEASE_MS_MIN, 2 * HTTP_LEASE_MS_MIN),
        debounce_ms=random.randrange(200, 1_500),
        outages=outages,
    )


def draw_personas(plan: RunPlan, random: Random) -> list[Persona]:
    """Draw a watcher per gateway, steady users, active users and, at random, large groups."""
    population = _Population(plan, random)
    population.add_watchers()
    population.add_steady()
    population.add_active()
    population.add_groups()
    return population.personas


class _Population:
    """Collects personas as they are drawn."""

    def __init__(self, plan: RunPlan, random: Random) -> None:
        self._random = random
        self._span_ms = plan.span_ms
        self._gateways = [name for name in plan.hosts if is_gateway(name)]
        self.personas: list[Persona] = []

    def _add(self, user: str, behaviour: Behaviour, **fields: object) -> None:
        random = self._random
        defaults: dict[str, object] = {
            "device": random.choice(["desktop", "mobile", "web"]),
            "gateways": self._in_one_zone(random.sample(self._gateways, len(self._gateways))),
            "arrives_ms": random.randrange(WARM_UP_MS),
            "rooms": random.sample(ROOMS, random.choice([1, 1, 2])),
            "pace_ms": random.choice([6_000, 12_000, 20_000]),
        }
        persona = Persona(
            index=len(self.personas),
            user=user,
            behaviour=behaviour,
            **{**defaults, **fields},  # type: ignore[arg-type]
        )
        self.personas.append(persona)

    def _in_one_zone(self, order: list[NodeName]) -> list[NodeName]:
        """Return the gateways in the zone of the first one. A client uses only one zone."""
        return [name for name in order if zone_of(name) == zone_of(order[0])]

    def add_watchers(self) -> None:
        """Add a watcher of all rooms and regular users at each gateway."""
        for gateway in self._gateways:
            others = [other for other in self._gateways if other != gateway]
            self._add(
                f"watcher-{gateway}",
                Behaviour.WATCHER,
                gateways=self._in_one_zone([gateway, *others]),
                rooms=list(ROOMS),
                watches=list(_WATCHED),
                arrives_ms=0,
                pace_ms=90_000,
            )

    def add_steady(self) -> None:
        """Add users that are always present, one of them with two devices."""
        for user in _USERS[:3]:
            self._add(user, Behaviour.STEADY)
        self._add(_USERS[2], self._random.choice([Behaviour.STEADY, Behaviour.SPAMMER]))

    def add_active(self) -> None:
        """Add the remaining users, with a mix of behaviours that varies by run."""
        random = self._random
        behaviours = [
            Behaviour.CHURNER,
            Behaviour.HOPPER,
            Behaviour.CHOOSER,
            Behaviour.SPAMMER,
            Behaviour.FUGITIVE,
        ]
        weights = [random.random() for _ in behaviours]
        for user in _USERS[3:]:
            (behaviour,) = random.choices(behaviours, weights)
            for _ in range(random.choice([1, 1, 2])):
                self._add(user, behaviour)

    def add_groups(self) -> None:
        """Add, each at random: twins, a flash crowd, a big room, and a celebrity with fans."""
        random = self._random
        if random.random() < 0.4:  # noqa: PLR2004
            order = random.sample(self._gateways, len(self._gateways))
            # Twins use different gateways if there are two, possibly in different zones.
            for first in (order, order[::-1]):
                self._add(
                    _TWIN, Behaviour.TWIN, gateways=self._in_one_zone(first), rooms=[_BIG_ROOM]
                )
        if random.random() < 0.3:  # noqa: PLR2004
            at = random.randrange(WARM_UP_MS, max(WARM_UP_MS + 1, self._span_ms))
            for number in range(_CROWD):
                arrives = at + number * 7
                self._add(f"crowd{number}", Behaviour.CROWD, rooms=[_BIG_ROOM], arrives_ms=arrives)
        if random.random() < 0.15:  # noqa: PLR2004
            for number in range(_MEMBERS):
                self._add(f"member{number}", Behaviour.MEMBER, rooms=[_BIG_ROOM], pace_ms=60_000)
        if random.random() < 0.15:  # noqa: PLR2004
            self._add(_CELEBRITY, Behaviour.CELEBRITY, pace_ms=2_000)
            for number in range(_FANS):
                self._add(f"fan{number}", Behaviour.FAN, watches=[_CELEBRITY], pace_ms=40_000)
