"""Drives a session machine in the simulated world and records its events."""

from collections.abc import Callable
from itertools import count
from typing import Final, Protocol

from presence_actors.core.entries import Meta
from presence_actors.core.events import DeadlineReached
from presence_actors.core.grants import Names
from presence_actors.core.ids import ConnectionId, NodeName, RequestId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.session import SessionMachine
from presence_actors.core.session.interface import (
    AppAsked,
    CloseConnection,
    ConnectionLost,
    FetchPermit,
    OpenConnection,
    Presence,
    Resolve,
    Say,
    SessionEffect,
    SessionEvent,
    Tell,
)
from presence_actors.core.vocabulary import Bye, ClientMessage, Err, Ok
from presence_actors.wire.native import encode_client

#: The close code of a connection that broke.
LOST: Final = 1006


class ClientWorld(Protocol):
    """The part of `World` that a client uses."""

    events_handled: int
    check_every: int
    instant: Instant

    @property
    def now(self) -> Now:
        """The virtual time."""
        ...

    @property
    def elapsed_ms(self) -> int:
        """Virtual milliseconds since the start."""
        ...

    def at(self, instant: Instant, action: Callable[[], None]) -> None:
        """Schedule `action` for `instant`."""
        ...

    def dial(self, client: Client, url: str) -> None:
        """Open a connection for the client."""
        ...

    def hang_up(self, client: Client, *, fallback: bool = False) -> None:
        """Close the client's side of its newest connection, or of its fallback."""
        ...

    def say(self, client: Client, frame: str, *, bye: bool) -> None:
        """Send a frame from the client to its gateway."""
        ...


class Client:
    """Drives one session machine and records the events emitted to the application."""

    def __init__(self, world: ClientWorld, name: str, machine: SessionMachine) -> None:
        self._world = world
        self.name = name
        self.machine = machine
        #: [(virtual milliseconds, event emitted to the application)].
        self.told: list[tuple[int, Presence]] = []
        self.answers: dict[RequestId, Ok | Err] = {}
        #: When each answer arrived, in virtual milliseconds.
        self.answered_ms: dict[RequestId, int] = {}
        self.frozen = False
        #: The claims in the token of each new connection.
        self.profile: Meta | None = None
        self.keeps: Names | None = None
        self.visible_in: Names | None = None
        #: Whether the client's network lets it connect to gateways.
        self.reachable = True
        #: If set, a load balancer leads each new connection to this gateway, whatever its URL.
        self.route: NodeName | None = None
        #: Called with each event that the machine has handled.
        self.observer: Callable[[SessionEvent], None] | None = None
        #: Input that arrived while the client was frozen, in order.
        self._frozen_input: list[Callable[[], None]] = []
        self.closed = False
        self._requests = count(1)
        self._wake_at: Instant | None = None
        #: Events handled since the machine was last checked.
        self._unchecked = 0
        #: The gateway and id of the newest connection, if any.
        self.link: tuple[NodeName, ConnectionId] | None = None
        #: When the newest connection was opened, in virtual milliseconds.
        self.opened_ms = 0
        #: The previous connection, while it is still open.
        self.fallback: tuple[NodeName, ConnectionId] | None = None
        #: The number of the latest connection attempt, and whether it is in progress.
        self.dial = 0
        self.is_dialling = False
        #: Traffic queued while the client is unplugged, in order; None while it is plugged in.
        self._unplugged: list[Callable[[], None]] | None = None

    def ask(self, message: ClientMessage) -> RequestId:
        """Submit an application request. The answer appears in `answers`."""
        request = RequestId(next(self._requests))
        self.post(AppAsked(request, message))
        return request

    def post(self, event: SessionEvent) -> None:
        """Pass an event to the session machine and execute the effects."""
        if self.closed:
            return
        self._world.events_handled += 1
        for effect in self.machine.handle(event, self._world.now):
            self._carry_out(effect)
        if self.observer is not None:
            self.observer(event)
        self._unchecked += 1
        if self._unchecked >= self._world.check_every:
            self._unchecked = 0
            self.machine.check()
        self._rewake()

    def _rewake(self) -> None:
        deadline = self.machine.deadline()
        if deadline is None or self.closed:
            return
        wake_at, instant = self._wake_at, self._world.instant
        if wake_at is None or deadline < wake_at or wake_at <= instant:
            self._wake_at = max(instant, deadline)
            self._world.at(self._wake_at, self._wake)

    def _wake(self) -> None:
        deadline = self.machine.deadline()
        if self.closed or deadline is None or self.frozen:
            return
        if deadline <= self._world.instant:
            self._wake_at = None
            self.post(DeadlineReached())
        else:
            self._rewake()

    def _carry_out(self, effect: SessionEffect) -> None:
        match effect:
            case OpenConnection(url=url):
                self._world.dial(self, url)
            case CloseConnection(fallback=fallback):
                self._world.hang_up(self, fallback=fallback)
            case Say(message=message):
                self._world.say(self, encode_client(message), bye=isinstance(message, Bye))
            case Resolve(request=request, answer=answer):
                self.answers[request] = answer
                self.answered_ms[request] = self._world.elapsed_ms
            case Tell(event=event):
                self.told.append((self._world.elapsed_ms, event))
            case FetchPermit():
                raise NotImplementedError("a simulated client offers no renewable permit")

    def freeze(self) -> None:
        """Suspend the device: the connection stays open, input is queued, and nothing is sent."""
        self.frozen = True

    def thaw(self) -> None:
        """Resume the device and handle the queued input."""
        self.frozen = False
        waiting, self._frozen_input = self._frozen_input, []
        for action in waiting:
            action()
        self._wake_at = None
        self._rewake()

    def meet(self, action: Callable[[], None]) -> None:
        """Run an input action immediately, or queue it while the client is frozen."""
        if self.frozen:
            self._frozen_input.append(action)
        else:
            action()

    def tear(self) -> ConnectionId | None:
        """Break the client's side of its connection. Return the connection id, if any."""
        if self.link is None:
            return None
        (_, connection), self.link = self.link, None
        self.meet(lambda: self.post(ConnectionLost(LOST, "the wire is torn")))
        return connection

    def lose(self, connection: ConnectionId, code: int, reason: str) -> None:
        """Report a lost connection to the machine, unless the client already closed it."""
        if self.closed or not self.has(connection):
            return
        is_fallback = self.fallback is not None and self.fallback[1] == connection
        if not is_fallback:
            self.link = self.fallback
        self.fallback = None
        self.post(ConnectionLost(code, reason, fallback=is_fallback))

    def open(self, link: tuple[NodeName, ConnectionId]) -> None:
        """Record a new connection. The previous one, if any, becomes the fallback."""
        self.fallback = self.link
        self.link, self.opened_ms = link, self._world.elapsed_ms

    def close(self, *, fallback: bool) -> ConnectionId | None:
        """Close the newest connection or attempt, or the fallback. Return its id, if any."""
        if self.is_dialling and not fallback:
            self.dial += 1
            self.is_dialling = False
            return None
        link = self.fallback if fallback else self.link
        if not fallback:
            self.link = self.fallback
        self.fallback = None
        return None if link is None else link[1]

    def has(self, connection: ConnectionId) -> bool:
        """Return whether the client's side of a connection is open."""
        return connection in [link[1] for link in (self.link, self.fallback) if link is not None]

    def unplug(self) -> None:
        """Take the client's network down. Connections stay open but carry nothing."""
        self.reachable, self._unplugged = False, []

    def plug_in(self) -> None:
        """Restore the client's network and deliver the queued traffic."""
        waiting, self.reachable, self._unplugged = self._unplugged or [], True, None
        for action in waiting:
            action()

    def carry(self, action: Callable[[], None]) -> None:
        """Run a network action immediately, or queue it while the client is unplugged."""
        if self._unplugged is None:
            action()
        else:
            self._unplugged.append(action)

    def vanish(self) -> None:
        """Terminate the client without sending `bye`."""
        self._world.hang_up(self, fallback=True)
        self._world.hang_up(self)
        self.closed = True
