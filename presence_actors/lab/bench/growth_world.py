"""A simulated cluster with the day's clients, which meters its state machines and codecs.

It runs as a program, also with the package of another installation. So it imports nothing from this
folder, and only what release 0.5.0 has. Its commands are those of `raw/load/day.cjs`, in
virtual time.
"""

import gc
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any, Final

import msgspec

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core import vocabulary as frames
from presence_actors.core.effects import Deliver, Send
from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientSent,
    GatewayEvent,
    MessagesReceived,
    WorkerEvent,
)
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, UserId
from presence_actors.core.messages import PeerMessage
from presence_actors.lab.sim.cluster.network import Frame
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import World
from presence_actors.wire.native import NativeAdapter, decode_client, decode_server

_START_MS: Final = 4_000
#: Until all that an event causes has arrived.
_SETTLE_MS: Final = 300
_ROUND_TRIP_MS: Final = 2
#: The load of an input. It keeps each node working in batches.
_INPUT_MS: Final = 1_000
#: The clients send no heartbeats.
_LEASE_MS: Final = 600_000

_decoded: Final = cache(decode_server)


class _Cluster(World):
    """Bills each node for its machines and codecs, and for nothing of the simulator."""

    def __init__(self, config: ClusterConfig) -> None:
        #: {the number of a node: its CPU time}.
        self.spent_ns: Counter[str] = Counter()
        #: In the order of their starts.
        self.online: dict[ConnectionId, _Client] = {}
        self._encode = NativeAdapter().encode
        super().__init__(config)

    def bill[T](self, seat: NodeName, work: Callable[..., T], *arguments: object) -> T:
        began = time.thread_time_ns()
        result = work(*arguments)
        spent_ns = time.thread_time_ns() - began
        self.spent_ns[seat.partition("/")[2][1:]] += spent_ns
        return result

    def read_in_batch(self, gateway: Process, read: Callable[[], None]) -> None:
        if gateway.ticker.schedule.holds(read, self.now):
            self._rewake(gateway.ticker)
        else:
            read()

    def _encode_all(self, delivered: list[Deliver]) -> list[bytes]:
        return [self._encode(one.message) for one in delivered]

    def _post(self, process: Process, event: GatewayEvent | WorkerEvent) -> None:
        name, ticker = process.name, process.ticker
        handle: Callable[..., Iterable[object]] = process.machine.handle
        effects = self.bill(name, handle, event, self.now_at(name))
        delivered = [one for one in effects if isinstance(one, Deliver)]
        texts = self.bill(name, self._encode_all, delivered) if delivered else []
        for effect, text in zip(delivered, texts, strict=True):
            for client in filter(None, map(self.online.get, effect.connections)):
                client.inbox.append(text)
                if isinstance(effect.message, frames.Welcome):
                    self.after(_ROUND_TRIP_MS, client.join)
        for sent in effects:
            if isinstance(sent, Send):
                self._send(process, sent.to, sent.messages)
        if not ticker.is_ticking:
            ticker.note_input(process, self.instant, _INPUT_MS)
            self._rewake(ticker)

    def _send(self, sender: Process, to: NodeName, messages: list[PeerMessage]) -> None:
        if any(seat.name == to for seat in sender.ticker.seats):
            self._post(self.processes[to], MessagesReceived(sender.node, messages))
            return
        frame = self.bill(sender.name, partial(Frame, messages, sample=True, prove=False))

        def arrive() -> None:
            self._post(self.processes[to], MessagesReceived(sender.node, self.bill(to, frame.read)))

        for arrival in self.network.arrivals(sender.name, to, self.instant, frame):
            self.at(arrival, arrive)


class _Client:
    """One session. It keeps its frames, and reads them only at the end."""

    def __init__(
        self, world: _Cluster, number: int, session: dict[str, Any], caps: list[str]
    ) -> None:
        self._world, self._id, self._session = world, ConnectionId(number), session
        self._gateway = world.processes[NodeName(f"a/g{session['server']}")]
        self._caps, self._status = caps, "online"
        #: The requests that wait for the welcome; None after it.
        self._early: list[dict[str, object]] | None = []
        self.inbox: list[bytes] = []

    def start(self) -> None:
        self._world.online[self._id] = self
        identity = frames.Identity(Namespace("default"), UserId(f"u{self._session['user']}"))
        self._world.submit(self._gateway, ClientConnected(self._id, identity))
        self._send({"type": "hello", "status": self._status, "caps": self._caps})

    def join(self) -> None:
        early, self._early, rooms = self._early or [], None, self._session["rooms"]
        for room in rooms:
            self._ask(type="set", topic=room, meta={})
        users = [f"u{one}" for one in self._session["friends"]]
        self._ask(type="sub", id=1, topics=rooms, users=users)
        for request in early:
            self._send(request)

    def change(self) -> None:
        self._status = "away" if self._status == "online" else "online"
        self._ask(type="set", status=self._status)

    def bye(self) -> None:
        self._ask(type="bye")

    def _ask(self, **request: object) -> None:
        if self._early is None:
            self._send(request)
        else:
            self._early.append(request)

    def _send(self, request: dict[str, object]) -> None:
        world, gateway, text = self._world, self._gateway, msgspec.json.encode(request)

        def read() -> None:
            message = world.bill(gateway.name, decode_client, text)
            assert message is not None
            world.submit(gateway, ClientSent(self._id, message))
            if request["type"] == "bye":
                world.submit(gateway, ClientDisconnected(self._id, orderly=True))
                del world.online[self._id]
                self.inbox.clear()

        world.read_in_batch(gateway, read)

    def beliefs(self) -> list[list[tuple[str, str]]]:
        """Return the users and statuses of the friend list, and then of each room."""
        friends: dict[str, tuple[str, str]] = {}
        rooms: dict[str, dict[str, tuple[str, str]]] = {one: {} for one in self._session["rooms"]}
        for frame in map(_decoded, self.inbox):
            if isinstance(frame, frames.Statuses | frames.StatusFrame):
                for one in frame.frames() if isinstance(frame, frames.Statuses) else [frame]:
                    friends[one.user] = one.user, one.status if one.certain else "marked"
            elif isinstance(frame, frames.Snap):
                rooms[frame.topic] = {one.ref: (one.key, one.status) for one in frame.state}
            elif isinstance(frame, frames.Diff):
                room = rooms[frame.topic]
                room |= {one.ref: (one.key, one.status) for one in (*frame.joins, *frame.updates)}
                for leave in frame.leaves:
                    del room[leave.ref]
            else:
                assert isinstance(frame, frames.Welcome | frames.Ok), frame
        return [list(one.values()) for one in (friends, *rooms.values())]


class Commands:
    """Each method is a command."""

    def prepare(self, nodes: int, linger_ms: int, caps: list[str]) -> None:
        """Start the cluster."""
        knobs = Knobs(client_lease_ms=_LEASE_MS, interest_linger_ms=linger_ms)
        self._world = _Cluster(ClusterConfig(nodes=nodes, knobs=knobs))
        self._caps, self._clients = caps, list[_Client]()
        self._world.run(_START_MS)

    def add(self, sessions: list[dict[str, Any]]) -> None:
        """Add sessions that later commands start."""
        for session in sessions:
            self._clients.append(_Client(self._world, len(self._clients) + 1, session, self._caps))

    def connect(self, first: int, count: int, _seconds: float) -> int:
        """Start sessions. Return 0, since `beliefs` shows any that are late."""
        each_ms = 2 * self._world.config.nodes
        for place, client in enumerate(self._clients[first : first + count]):
            self._world.after(place // each_ms, client.start)
        self._world.run(count // each_ms + _SETTLE_MS)
        return 0

    def play(self, period: dict[str, Any]) -> None:
        """Play a period. What it leaves undone falls into the next."""
        for event in period["events"]:
            action = getattr(self._clients[event["session"]], event["action"])
            self._world.after(int(1_000 * event["at_s"]), action)
        self._world.run(round(1_000 * period["seconds"]))

    def spent(self) -> list[int]:
        """Return the CPU nanoseconds of each node since the last call."""
        spent_ns, self._world.spent_ns = self._world.spent_ns, Counter()
        return list(spent_ns.values())

    def beliefs(self) -> list[list[list[tuple[str, str]]]]:
        """Return what each online client believes, once all has arrived."""
        self._world.run(_SETTLE_MS)
        return [client.beliefs() for client in self._world.online.values()]


if __name__ == "__main__":
    gc.disable()  # A collection would bill a node for the clients, and for the other nodes.
    commands = Commands()
    for line in sys.stdin.buffer:
        command, *values = msgspec.json.decode(line)
        sys.stdout.buffer.write(msgspec.json.encode(getattr(commands, command)(*values)) + b"\n")
        sys.stdout.buffer.flush()
