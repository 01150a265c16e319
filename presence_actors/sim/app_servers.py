"""Simulates an app server: HTTP commands, devices without a socket, and a webhook receiver.

The app server kicks users and single sessions, sets intents, posts heartbeats for HTTP devices, and
receives status changes by webhook. During an outage it rejects webhooks, or its responses are lost.
Its commands are part of the ground truth; an unanswered command has the outcome `info`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.client_entries import entry_ref
from presence_actors.core.commands import Choose, Command, Kick, Publish, Withdraw, http_session_id
from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, RequestId, SessionId, UserId, name_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import NOTIFICATION_ANSWER_MS_MAX, NOTIFICATION_RETRY_MS_MIN
from presence_actors.core.vocabulary import Intent, UserStatus
from presence_actors.sim.history import Call, CallOutcome, Device, History
from presence_actors.sim.plan import AppServer, Plan, is_gateway
from presence_actors.sim.world import World

__all__ = ["AppServers", "HttpDevice"]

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
class AppServers:
    """Sends the commands of a run's app server and records the webhooks that it receives."""

    world: World
    plan: Plan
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
        self._later(app.begins_ms, partial(self._send_random_command, app, random))
        for number in range(app.http_devices):
            self._later(app.begins_ms, partial(self._add_device, app, number, 0, random))
        for at_ms, span_ms, mute in app.outages:
            self._later(at_ms, partial(self._go_down, mute=mute))
            self._later(at_ms + span_ms, self._come_up)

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

    def _later(self, span_ms: int, action: Callable[[], None]) -> None:
        self.world.at(Instant(self.world.instant + span_ms), action)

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

    def _send_random_command(self, app: AppServer, random: Random) -> None:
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
        self._later(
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

    def _add_device(self, app: AppServer, number: int, generation: int, random: Random) -> None:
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

    def _post(self, app: AppServer, number: int, device: HttpDevice, random: Random) -> None:
        if self._quiet:
            device.ended_ms = self.world.elapsed_ms
            return
        if device.posts_left <= 0:
            if random.random() < 0.5:  # noqa: PLR2004
                self._ask(Withdraw(device.user, device.session), random)
            device.ended_ms = self.world.elapsed_ms
            rest_ms = device.lease_ms + random.randrange(_REST_MS)
            self._later(
                rest_ms, partial(self._add_device, app, number, device.generation + 1, random)
            )
            return
        device.posts_left -= 1
        device.posted_ms = self.world.elapsed_ms
        rooms: dict[str, dict[str, object]] = {device.room: {"left": device.posts_left}}
        command = Publish(device.user, device.session, "online", "meter", rooms, device.lease_ms)
        request, _ = self._ask(command, random)
        self._posts[request] = device
        self._later(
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
            self._later(_ROUND_TRIP_MS, lambda: answer(answered))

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
