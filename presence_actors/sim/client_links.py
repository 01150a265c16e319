"""Carries the connections between simulated clients and gateways, through the real codecs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientRefused,
    ClientSent,
    ConnectFailed,
    ConnectionOpened,
    GatewayEvent,
    ServerSent,
    WorkerEvent,
)
from presence_actors.core.ids import ConnectionId, Namespace, NodeName, UserId
from presence_actors.core.instants import Now
from presence_actors.core.vocabulary import Identity, ServerMessage
from presence_actors.sim.client import Client
from presence_actors.sim.link_faults import NetworkControls
from presence_actors.sim.process import Process, Ticker
from presence_actors.sim.trace import Trace
from presence_actors.wire.native import decode_client, decode_server, encode_server
from presence_actors.wire.refusals import FrameRefused

__all__ = ["LOST", "ClientLinks"]

#: The close code of a connection that broke.
LOST: Final = 1006
_LATENCY_MS: Final = 1


class ClientLinks(NetworkControls, ABC):
    """Provides the methods of `World` that open, use and break the connections of clients."""

    def __init__(self) -> None:
        self.processes: dict[NodeName, Process] = {}
        self._trace = Trace()
        self._connections = count(1)
        #: {connection: the gateway incarnation that accepted it}, including dead incarnations.
        self._serving: dict[ConnectionId, Process] = {}

    @property
    @abstractmethod
    def elapsed_ms(self) -> int:
        """Virtual milliseconds since the start."""

    @abstractmethod
    def now_at(self, name: NodeName) -> Now:
        """Return the time according to a process's clocks."""

    @abstractmethod
    def after(self, span_ms: int, action: Callable[[], None]) -> None:
        """Schedule `action` for `span_ms` from now."""

    @abstractmethod
    def _post(self, process: Process, event: GatewayEvent | WorkerEvent) -> None: ...

    @abstractmethod
    def _rewake(self, ticker: Ticker) -> None: ...

    def url_of(self, name: NodeName) -> str:
        """Return the simulated URL of a gateway."""
        return f"ws://{name.replace('/', '-')}/ws"

    def dial(self, client: Client, url: str) -> None:
        """Open a connection for the client."""
        attempt = client.dial = client.dial + 1
        client.is_dialling = True

        def arrive() -> None:
            if client.dial != attempt or client.closed:
                return
            client.is_dialling = False
            process = self.gateway_for(client, url)
            if process is None or not process.alive or not client.reachable:
                client.post(ConnectFailed(url, "connection refused"))
                return
            connection = ConnectionId(next(self._connections))
            process.clients[connection] = client
            client.open((process.name, connection))
            self._serving[connection] = process
            identity = Identity(Namespace("default"), UserId(client.name))
            self._post(process, ClientConnected(connection, identity))
            client.post(ConnectionOpened(url))

        self.after(_LATENCY_MS, arrive)

    def gateway_for(self, client: Client, url: str) -> Process | None:
        """Return the incarnation at which a client's new connection arrives."""
        named = (name for name in self.processes if self.url_of(name) == url)
        return self.processes.get(client.route or next(named, NodeName("")))

    def gateway_of(self, connection: ConnectionId) -> Process:
        """Return the incarnation that accepted a client's connection."""
        return self._serving[connection]

    def drop(self, client: Client) -> None:
        """Break the client's connection on both sides."""
        if client.link is not None:
            _, connection = client.link
            self._lose(client, connection, LOST, "the connection broke")
            self._disconnect(connection)

    def _disconnect(self, connection: ConnectionId) -> None:
        process = self._serving[connection]
        process.ticker.catch_up()
        if process.clients.pop(connection, None) is not None:
            self._post(process, ClientDisconnected(connection))

    def tear(self, client: Client, *, noticed_after_ms: int) -> None:
        """Break the client's connection, losing frames in flight. The gateway notices later."""
        connection = client.tear()
        if connection is not None:
            process = self._serving[connection]
            process.clients.pop(connection, None)
            self.after(
                noticed_after_ms, lambda: self._post(process, ClientDisconnected(connection))
            )

    def hang_up(self, client: Client, *, fallback: bool = False) -> None:
        """Close the client's side of its newest connection, or of its fallback."""
        connection = client.close(fallback=fallback)
        if connection is not None:
            arrive = partial(self._disconnect, connection)
            self.after(_LATENCY_MS, partial(client.carry, arrive))

    def say(self, client: Client, frame: str, *, bye: bool) -> None:
        """Send a frame from the client to its gateway. A busy gateway reads it with a batch."""
        if client.link is None:
            return
        _, connection = client.link
        process = self._serving[connection]

        def arrive() -> None:
            ticker, now = process.ticker, self.now_at(process.name)
            if process.inbox is None and ticker.schedule.holds(read, now):
                self._rewake(ticker)
            else:
                read()

        def read() -> None:
            if connection not in process.clients:
                return
            try:
                message = decode_client(frame)
            except FrameRefused:
                self._post(process, ClientRefused(connection))
                return
            if message is not None:
                self._post(process, ClientSent(connection, message))
            if bye:
                process.clients.pop(connection, None)
                self._post(process, ClientDisconnected(connection, orderly=True))

        self.after(_LATENCY_MS, partial(client.carry, arrive))

    def _deliver(
        self, process: Process, connections: list[ConnectionId], message: ServerMessage
    ) -> None:
        recipients = [(client, one) for one in connections if (client := process.clients.get(one))]
        if not recipients:
            return
        frame = encode_server(message)
        decoded = decode_server(frame)
        if decoded is not None:
            # One action serves all clients: with equal latency, nothing could run in between.
            self.after(_LATENCY_MS, lambda: self._arrive(recipients, frame, decoded))

    def _arrive(
        self, recipients: list[tuple[Client, ConnectionId]], frame: str, message: ServerMessage
    ) -> None:
        for client, connection in recipients:
            deliver = partial(self._deliver_frame, client, connection, frame, message)
            client.carry(partial(client.meet, deliver))

    def _deliver_frame(
        self, client: Client, connection: ConnectionId, frame: str, message: ServerMessage
    ) -> None:
        if client.has(connection) and not client.closed:
            self._trace.note(self.elapsed_ms, client.name, frame)
            is_fallback = client.link is None or client.link[1] != connection
            client.post(ServerSent(message, fallback=is_fallback))

    def _lose(self, client: Client, connection: ConnectionId, code: int, reason: str) -> None:
        lose = partial(client.meet, partial(client.lose, connection, code, reason))
        self.after(_LATENCY_MS, partial(client.carry, lose))
