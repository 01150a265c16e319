"""Simulates sockets, event streams and HTTP queries, which show all they get to the oracle.

They talk to the gateway machines directly, so that every frame can be judged.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from random import Random
from typing import Final

from presence_actors.core.effects import (
    Answer,
    CloseClient,
    Mark,
    TopicAnswer,
)
from presence_actors.core.entries import checksum_of, entry_ref
from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientSent,
    GatewayEvent,
    PermitShown,
    QueryReceived,
    TokenRenewed,
)
from presence_actors.core.grants import Action
from presence_actors.core.ids import ConnectionId, RequestId, SessionId, UserId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import (
    Broadcast,
    ClientMessage,
    CloseCode,
    Count,
    Diff,
    Entry,
    Err,
    ErrorCode,
    Hello,
    KeyRange,
    Listen,
    Quality,
    Set,
    Snap,
    StatusFrame,
    Sub,
    Talk,
    Unset,
    ViewFrame,
    Welcome,
)
from presence_actors.lab.sim.cluster.machines import Machines, Output
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.permissions.oracle import (
    NAMESPACE,
    ROOMS,
    USERS,
    Access,
    Credential,
    Issuer,
    Oracle,
)
from presence_actors.lab.sim.plan import Persona

_RANGES: Final = (KeyRange(end="c"), KeyRange(start="b", end="team:d"), KeyRange(start="t"))
#: The shares of subscriptions that ask for counts, and for a range of users.
_COUNTS: Final = 0.2
_RANGED: Final = 0.2


@dataclass(slots=True)
class Room:
    """What a watcher asks of a room, and what it shows."""

    counts: bool = False
    keys: KeyRange | None = None
    #: The entries by ref, or None if the watcher has none, not even an empty room.
    entries: dict[str, Entry] | None = None
    count: Count | None = None
    cursor: str | None = None
    #: Set by a snapshot. Cleared when the watcher stops following the changes.
    is_live: bool = False

    def forget(self) -> None:
        """Drop all that was received."""
        self.entries = None
        self.count = None
        self.cursor = None
        self.is_live = False


@dataclass(slots=True)
class _Link:
    """An open connection."""

    id: ConnectionId
    gateway: Process
    access: Access
    since_ms: int
    is_welcome: bool = False
    #: The topics that have been requested, and not refused since.
    asked: dict[str, None] = field(default_factory=dict)


class Watcher:
    """One device with its credentials and its local state."""

    def __init__(
        self, persona: Persona, world: Machines, oracle: Oracle, log: Callable[[str], None]
    ) -> None:
        self.persona = persona
        self.name = f"{persona.user}/{persona.index}"
        self.random = Random(f"{world.seed}/watcher {persona.index}")
        self.issuer = Issuer(persona.user, persona.index, self.random, persona.visible_in)
        oracle.issuers[self.name] = self.issuer
        self.token = self.issuer.token(world.now.wall, lasts=False)
        #: All permits of the device. It shows the unexpired ones on each connection and query.
        self.permits: list[Credential] = []
        self.rooms = {room: Room() for room in ROOMS}
        self.statuses: dict[str, StatusFrame] = {}
        #: Set when the gateway refuses the token. Cleared by `log_in`.
        self.is_rejected = False
        self._world = world
        self._oracle = oracle
        self._log = log

    def log(self, what: str) -> None:
        """Add an action or an event of this device to the time line."""
        self._log(f"{self.name} {what}")

    def log_in(self, token: Credential) -> None:
        """Use a new token from now on."""
        self.token, self.is_rejected = token, False
        self.log(f"gets {token}")

    def add_permit(self, permit: Credential) -> None:
        """Use a permit from now on."""
        self.permits.append(permit)
        self.log(f"gets {permit}")

    def _unexpired(self) -> list[Credential]:
        return [one for one in self.permits if one.expires > self._world.now.wall]

    def _soon(self, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._world.instant + 1), action)

    def _take_changes(self, access: Access, diff: Diff) -> bool:
        """Judge and apply a diff. Return whether the local state has the diff's checksum."""
        room = self.rooms[diff.topic]
        entries = room.entries = room.entries or {}
        self._oracle.judge_entries(access, diff.topic, [*diff.joins, *diff.updates])
        self._oracle.judge_leaves(access, diff.leaves, entries)
        self._oracle.coverage["resumed diffs"] += diff.resumed
        for leave in diff.leaves:
            entries.pop(leave.ref, None)
        entries.update((entry.ref, entry) for entry in (*diff.joins, *diff.updates))
        room.cursor = diff.cursor or room.cursor
        return diff.check in (None, checksum_of(entries))

    def _take_snapshot(self, access: Access, snap: Snap) -> None:
        self._oracle.judge_entries(access, snap.topic, snap.state)
        room = self.rooms[snap.topic]
        room.entries, room.cursor = {entry.ref: entry for entry in snap.state}, snap.cursor

    def _take_status(self, access: Access, status: StatusFrame) -> None:
        self._oracle.judge_status(access, status)
        self.statuses[status.user] = status

    def _forget(self, topic: str) -> None:
        if topic in self.rooms:
            self.rooms[topic].forget()
        else:
            self.statuses.pop(topic.removeprefix("user:"), None)


class Poller(Watcher):
    """Watches by HTTP queries, which wait for changes since a cursor."""

    def __init__(
        self, persona: Persona, world: Machines, oracle: Oracle, log: Callable[[str], None]
    ) -> None:
        super().__init__(persona, world, oracle, log)
        #: {topic: its last query}. The answers to earlier ones are lost.
        self._queries: dict[str, int] = {}
        self._cursors: dict[str, str | None] = {}

    def query(self, topic: str, gateway: Process, *, wait_ms: int) -> None:
        """Query a room or a user."""
        access = Access(self.name, self.persona.user, gateway, [self.token], [*self.permits])
        self._world.listeners.pop(self._queries.get(topic, 0), None)
        request = RequestId(self._world.listen(partial(self._receive, access, topic)))
        self._queries[topic] = request
        room = self.rooms.get(topic)
        event = QueryReceived(
            request,
            NAMESPACE,
            topics=[] if room is None else [topic],
            users=[UserId(topic.removeprefix("user:"))] if room is None else [],
            cursor=self._cursors.get(topic) if room is None else room.cursor,
            wait_ms=wait_ms,
            identity=self.token.as_identity(),
            permits=tuple(one.as_permit() for one in self._unexpired()),
        )
        self._world.submit(gateway, event)

    def _receive(self, access: Access, topic: str, answer: Output) -> None:
        if not isinstance(answer, Answer):
            raise TypeError(answer)
        if answer.refusal is not None:
            self._forget(topic)
            self.is_rejected |= answer.refusal.code != ErrorCode.FORBIDDEN
            self._oracle.coverage["queries refused"] += 1
        self._cursors[topic] = answer.cursor
        for status in answer.users:
            self._take_status(access, status)
        for room in answer.topics:
            self._take_room(access, room)

    def _take_room(self, access: Access, answer: TopicAnswer) -> None:
        self._oracle.judge_unreachable(access, answer.topic, answer.unreachable)
        if answer.resumed:
            diff = Diff(
                topic=answer.topic,
                updates=answer.entries,
                leaves=answer.leaves,
                resumed=True,
                cursor=answer.cursor,
                check=answer.check,
            )
            if not self._take_changes(access, diff):
                self.rooms[answer.topic].cursor = None
        elif answer.entries or answer.quality != Quality.STARTING:
            snap = Snap(topic=answer.topic, state=answer.entries, cursor=answer.cursor)
            self._take_snapshot(access, snap)


class Subscriber(Watcher):
    """Watches all rooms and users over an event stream, or over a socket, which also writes."""

    def __init__(
        self, persona: Persona, world: Machines, oracle: Oracle, log: Callable[[str], None]
    ) -> None:
        super().__init__(persona, world, oracle, log)
        self.is_socket = persona.device == "socket"
        for room in self.rooms.values():
            room.counts = self.random.random() < _COUNTS
            if not room.counts and self.random.random() < _RANGED:
                room.keys = self.random.choice(_RANGES)
        self.link: _Link | None = None
        self.session: SessionId | None = None
        #: The rooms that the device wants to be in.
        self.joined = dict.fromkeys(ROOMS if self.is_socket else ())
        #: {room: the meta that the device has last written there}.
        self.metas: dict[str, dict[str, object]] = {}
        #: {the number of a broadcast that it has received: whether that named its sender}.
        self.broadcasts: dict[int, bool] = {}
        self._resume = 0
        self._mark: str | None = None
        self._ids = count(1)

    def ref_in(self, room: str) -> str:
        """Return the ref of this device's entry in a room."""
        return entry_ref((f"{NAMESPACE}/{room}", self.persona.user, self.session or ""))

    # Actions.

    def connect(self, gateway: Process) -> None:
        """Open a connection, and resume the session and the subscriptions."""
        access = Access(self.name, self.persona.user, gateway, [self.token], self.permits)
        connection = ConnectionId(self._world.listen(self._receive))
        link = _Link(connection, gateway, access, self._world.elapsed_ms)
        self.link = link
        self.log(f"connects to {gateway.name} with {self.token.id}")
        identity = self.token.as_identity()
        self.submit(ClientConnected(connection, identity, watches_only=not self.is_socket))
        if self.is_socket:
            self._resume = 0 if self.session is None else self._resume + 1
            self.send(Hello(session=self.session, resume=self._resume))
        else:
            self._begin(link)

    def disconnect(self, *, noticed_after_ms: int, is_goodbye: bool = False) -> None:
        """Close the connection. Until the gateway notices, its frames are lost."""
        link = self.link
        if link is not None:
            self.log("says goodbye" if is_goodbye else "loses its connection")
            self._unlink(link, ends_session=is_goodbye)
            event = ClientDisconnected(link.id, orderly=is_goodbye)
            noticed = Instant(self._world.instant + noticed_after_ms)
            self._world.at(noticed, partial(self._world.submit, link.gateway, event))

    def log_in(self, token: Credential) -> None:
        """Renew the token of an open socket. An event stream has to reconnect instead."""
        super().log_in(token)
        if self.link is not None and self.link.is_welcome and self.is_socket:
            self.link.access.tokens.append(token)
            self.submit(TokenRenewed(self.link.id, token.as_identity()))
        else:
            self.disconnect(noticed_after_ms=0)

    def add_permit(self, permit: Credential) -> None:
        """Show a permit, and keep it for later connections."""
        super().add_permit(permit)
        self._show(permit)

    def restate(self) -> None:
        """Ask for all that the device wants and lacks."""
        link = self.link
        if link is None or not link.is_welcome:
            return
        for topic in (*ROOMS, *(f"user:{user}" for user in USERS)):
            if topic not in link.asked:
                self._subscribe(topic)
        for room in ROOMS if self.is_socket else ():
            self.send(Listen(topic=room, id=next(self._ids)))
            self.write(room, self.metas.get(room, {}))

    def write(self, room: str, meta: dict[str, object]) -> None:
        """Join or leave a room, as `joined` says."""
        if self.link is None or not self.link.is_welcome:
            return
        if room in self.joined:
            self._oracle.note_join(self.link.access, room, self.ref_in(room))
            self.metas[room] = meta
            self.send(Set(id=next(self._ids), topic=room, meta=meta))
        else:
            self.send(Unset(id=next(self._ids), topic=room))

    def broadcast(self, room: str) -> int | None:
        """Send a broadcast, and return its number."""
        if self.link is None or not self.link.is_welcome:
            return None
        number = self._oracle.note_broadcast(self.link.access, room)
        self.send(Broadcast(topic=room, event="said", payload=str(number).encode(), echo=True))
        return number

    def send(self, message: ClientMessage | Talk) -> None:
        """Send a frame, if there is a connection."""
        if self.link is not None:
            self.submit(ClientSent(self.link.id, message))

    def submit(self, event: GatewayEvent) -> None:
        """Pass an event to the gateway, if there is a connection."""
        if self.link is not None:
            self._world.submit(self.link.gateway, event)

    def _begin(self, link: _Link) -> None:
        if link is self.link and not link.is_welcome:
            link.is_welcome = True
            for permit in self._unexpired():
                self._show(permit)
            self.restate()

    def _show(self, permit: Credential) -> None:
        if self.link is not None and self.link.is_welcome:
            self.submit(PermitShown(self.link.id, permit.as_permit()))

    def _subscribe(self, topic: str) -> None:
        if self.link is None:
            return
        self.link.asked[topic] = None
        room = self.rooms.get(topic)
        if room is None:
            self.send(Sub(id=topic, users=[topic.removeprefix("user:")]))
            return
        uses_mark = not self.is_socket and room.cursor is not None and room.keys is None
        cursor = self._mark if uses_mark else room.cursor
        self.send(Sub(id=topic, topics=[topic], cursor=cursor, counts=room.counts, keys=room.keys))

    def _unlink(self, link: _Link, *, ends_session: bool) -> None:
        del self._world.listeners[link.id]
        self.link = None
        if ends_session:
            self.session = None
        for room in self.rooms.values():
            room.is_live = False

    # Frames.

    def _receive(self, frame: Output) -> None:  # noqa: C901  # one arm per frame
        link, oracle = self.link, self._oracle
        if link is None:
            return
        if isinstance(frame, Diff):
            if not self._take_changes(link.access, frame):
                self.rooms[frame.topic].cursor = None
                self._soon(partial(self._subscribe, frame.topic))
        elif isinstance(frame, Snap):
            self._take_snapshot(link.access, frame)
            self.rooms[frame.topic].is_live = True
        elif isinstance(frame, StatusFrame):
            self._take_status(link.access, frame)
        elif isinstance(frame, Count):
            oracle.judge_count(link.access, frame)
            self.rooms[frame.topic].count = frame
        elif isinstance(frame, ViewFrame):
            oracle.judge_unreachable(link.access, frame.scope, frame.unreachable)
        elif isinstance(frame, Said):
            room, number = frame.topic.partition("/")[2], int(frame.payload)
            oracle.judge_broadcast(link.access, room, number, is_named=frame.is_named)
            self.broadcasts[number] = frame.is_named
        elif isinstance(frame, Mark):
            self._mark = frame.cursor
        elif isinstance(frame, Welcome):
            self.session = frame.session
            self._soon(partial(self._begin, link))
        elif isinstance(frame, Err):
            self._take_error(link, frame)
        elif isinstance(frame, CloseClient):
            self.log(f"is closed: {frame.reason}")
            self._unlink(link, ends_session=self.is_rejected or frame.code == CloseCode.KICKED)

    def _take_error(self, link: _Link, error: Err) -> None:
        if error.code in (ErrorCode.UNAUTHORIZED, ErrorCode.TOKEN_EXPIRED):
            self.is_rejected = True
            if error.code == ErrorCode.UNAUTHORIZED and link.since_ms < self._world.elapsed_ms:
                self._oracle.coverage["connections closed by a revocation"] += 1
        elif error.id is None and error.action in (Action.JOIN, Action.WATCH):
            self.log(f"may no longer {error.action} {error.topic}")
            self._oracle.coverage["permissions lost on a connection"] += 1
        # The id of a subscription is its topic.
        topic = error.topic if error.id is None and error.action == Action.WATCH else error.id
        if isinstance(topic, str):
            link.asked.pop(topic, None)
            self._forget(topic)
