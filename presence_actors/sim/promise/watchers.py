"""One watcher for each interface. Each records what it is told on a screen."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import msgspec

from presence_actors.core.effects import Answer, Notify
from presence_actors.core.events import (
    ClientConnected,
    ClientSent,
    GatewayEvent,
    GuestConnected,
    NoticeAnswered,
    QueryReceived,
    SessionEvent,
)
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, UserId
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.vocabulary import (
    Identity,
    Ping,
    Quality,
    ServerMessage,
    Sub,
)
from presence_actors.sim.plan import is_gateway
from presence_actors.sim.process import Process
from presence_actors.sim.promise.machines import Machines
from presence_actors.sim.promise.people import gateway_of
from presence_actors.sim.promise.plans import ROOMS
from presence_actors.sim.promise.record import STATUS, Interface, Look, Record, Screen, look_of
from presence_actors.sim.promise.screens import StockMembers, show_client, show_frame
from presence_actors.wire.dialog_output import Turn
from presence_actors.wire.phoenix import PhoenixDialog
from presence_actors.wire.phoenix_frames import Version
from presence_actors.wire.phoenix_presence import Rooms

__all__ = ["Native", "Poller", "Receiver", "Stock", "Stream", "Watcher"]

_NAMESPACE: Final = Namespace("default")
#: By then the cluster has started, and its zones have met.
_BEGIN_MS: Final = (5_000, 8_000)
_RECONNECT_MS: Final = 1_000
_POLL_MS_MAX: Final = 4_000
_HEARTBEAT_MS: Final = 25_000
#: The share of webhooks that the receiver refuses.
_REFUSED: Final = 0.1


class Watcher:
    """Watches all users and rooms, preferably at one gateway."""

    interface = Interface.NATIVE

    def __init__(
        self, world: Machines, record: Record, users: Sequence[str], gateway: NodeName
    ) -> None:
        self._world, self._record, self._users, self._preferred = world, record, users, gateway
        self._name = f"the {self.interface} watcher of {gateway}"
        self._identity = Identity(
            _NAMESPACE, UserId(f"{self.interface}-{gateway}".replace("/", ""))
        )
        self._random = Random(f"{world.seed}/{self._name}")
        self._screen = self._new_screen()
        world.after(self._random.randrange(*_BEGIN_MS), self._begin)

    def note_death(self) -> None:
        """Notice that the watcher's gateway has died, if so."""

    def _begin(self) -> None:
        """Begin to watch."""

    def _new_screen(self) -> Screen:
        self._record.screens.append(Screen(self._name, self.interface))
        return self._record.screens[-1]

    def _any_gateway(self) -> Process | None:
        """Return the oldest live incarnation of the preferred gateway, or else another gateway."""
        live = [one for one in self._world.running if is_gateway(one.name)]
        preferred = [one for one in live if one.name == self._preferred]
        return self._random.choice(preferred[:1] or live) if live else None


class Native(Watcher):
    """Our own client, which keeps its state when it reconnects."""

    def _begin(self) -> None:
        self._client = self._world.newcomer(
            self._identity.user, gateways=[self._preferred], device="web"
        )
        self._client.ask(Sub(topics=[*ROOMS], users=[*self._users]))
        self._client.observer = self._note

    def note_death(self) -> None:
        """Darken the screen, even if the client has yet to notice."""
        self._note(None)

    def _note(self, _event: SessionEvent | None) -> None:
        client = self._client
        if gateway_of(self._world, client) is None:
            self._screen.darken(self._world.elapsed_ms)
        else:
            show_client(self._screen, self._world.elapsed_ms, client.machine, self._users)


class _Tapped(Watcher):
    """A watcher that starts afresh with each connection."""

    _gateway: Process | None = None
    _connection = ConnectionId(0)

    def note_death(self) -> None:
        """Connect again if the gateway has died."""
        if self._gateway is not None and not self._gateway.alive:
            self._receive(self._screen, None)

    def _begin(self) -> None:
        self._gateway = self._any_gateway()
        if self._gateway is None:
            self._world.after(_RECONNECT_MS, self._begin)
        else:
            self._screen = self._new_screen()
            self._connection = self._world.tap(partial(self._receive, self._screen))
            self._open()

    def _receive(self, screen: Screen, message: ServerMessage | None) -> None:
        if screen.is_closed:
            return
        if message is not None:
            self._take(message)
            return
        screen.darken(self._world.elapsed_ms)
        screen.is_closed, self._gateway = True, None
        self._world.after(_RECONNECT_MS, self._begin)

    def _submit(self, event: GatewayEvent) -> None:
        if self._gateway is not None:
            self._world.submit(self._gateway, event)

    def _open(self) -> None:
        raise NotImplementedError

    def _take(self, message: ServerMessage) -> None:
        raise NotImplementedError


class Stream(_Tapped):
    """An event stream. Like a released client, it gets the mark in each status."""

    interface = Interface.STREAM

    def _open(self) -> None:
        self._state = PresenceState()
        self._state.add([*ROOMS], [*self._users])
        sub = Sub(topics=[*ROOMS], users=[*self._users])
        self._submit(ClientConnected(self._connection, self._identity, watches_only=True))
        self._submit(ClientSent(self._connection, sub))

    def _take(self, message: ServerMessage) -> None:
        show_frame(self._screen, self._world.elapsed_ms, self._state, message, self._users)


class Stock(_Tapped):
    """A Phoenix client, which has only rooms, and no marks."""

    interface = Interface.STOCK

    def _open(self) -> None:
        self._dialog = PhoenixDialog(
            version=Version.V2, namespace=_NAMESPACE, params={}, rooms=Rooms()
        )
        self._members = StockMembers(self._screen, self._users)
        for room in ROOMS:
            self._say([room, room, room, "phx_join", {"track": False}])
        self._beat(self._screen)

    def _beat(self, screen: Screen) -> None:
        if not screen.is_closed:
            self._submit(ClientSent(self._connection, Ping(quiet=True)))
            self._world.after(_HEARTBEAT_MS, partial(self._beat, screen))

    def _say(self, frame: list[object]) -> None:
        self._converse(self._dialog.receive(msgspec.json.encode(frame).decode()))

    def _take(self, message: ServerMessage) -> None:
        self._converse(self._dialog.on_message(message))

    def _converse(self, turn: Turn) -> None:
        if (one := turn.introduction) is not None:
            guest = (one.family, one.device, one.topic, one.meta)
            self._submit(GuestConnected(self._connection, self._identity, *guest))
        for message in turn.messages:
            self._submit(ClientSent(self._connection, message))
        for frame in turn.frames:
            self._members.take(self._world.elapsed_ms, frame)


class Poller(Watcher):
    """Asks any gateway over HTTP, for all statuses and one room."""

    interface = Interface.HTTP

    def _begin(self) -> None:
        if live := [one for one in self._world.running if is_gateway(one.name)]:
            request, users = self._world.tap_request(self._take), [*map(UserId, self._users)]
            query = QueryReceived(request, _NAMESPACE, [self._random.choice(ROOMS)], users)
            self._world.submit(self._random.choice(live), query)
        self._world.after(self._random.randrange(_POLL_MS_MAX), self._begin)

    def _take(self, answer: Answer) -> None:
        now, screen = self._world.elapsed_ms, self._screen
        screen.show(now, STATUS, {one.user: look_of(one.status, one.as_of) for one in answer.users})
        for room in answer.topics:
            listed, is_marked = {one.key for one in room.entries}, room.quality != Quality.COMPLETE
            screen.show_room(now, room.topic, self._users, listed, is_marked=is_marked)


class Receiver(Watcher):
    """A zone's webhook receiver as in the documents, which sometimes fails."""

    interface = Interface.WEBHOOK

    def take(self, notify: Notify, answer: Callable[[NoticeAnswered], None]) -> None:
        """Refuse a notification, or accept it and record it if it has a greater number."""
        is_taken = self._random.random() >= _REFUSED
        if is_taken and notify.user in self._users and notify.number > self._numbers[notify.user]:
            self._numbers[notify.user] = notify.number
            look = look_of(notify.status, notify.as_of)
            self._screen.show(self._world.elapsed_ms, STATUS, {notify.user: look})
        self._world.after(20, partial(answer, NoticeAnswered(notify.shard, notify.id, is_taken)))

    def _new_screen(self) -> Screen:
        self._numbers = dict.fromkeys(self._users, 0)
        screen = super()._new_screen()
        screen.show(0, STATUS, dict.fromkeys(self._users, Look.ABSENT))
        return screen
