"""Encodes the machine's messages for their recipients, and queues the frames."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from presence_actors.core.effects import Deliver, PassOn
from presence_actors.core.ids import ConnectionId
from presence_actors.core.vocabulary import (
    CloseCode,
    Err,
    Pong,
    ServerMessage,
    Snap,
    StatusFrame,
    Welcome,
)
from presence_actors.edge.driver.client import Client
from presence_actors.edge.driver.connection import Adapter
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.driver.refusals import Refusals
from presence_actors.edge.driver.slow_reader_detection import SlowReaderDetector
from presence_actors.edge.driver.write_queue import WriteQueue
from presence_actors.wire.dialog_output import Turn

__all__ = ["Delivery"]


class Delivery:
    """Writes to the connections of a driver.

    Args:
        clients: The driver's connections.
        limits: Returns the current limits, which the server may lower.
        counts: The driver's counters.
        write_queue: Sends the queued frames.
        slow_readers: Measures backlogs.
        apply_turn: Carries out what a dialog makes of a message.
        disconnect: Closes a connection with a code and a reason.
    """

    def __init__(
        self,
        clients: Mapping[ConnectionId, Client],
        *,
        limits: Callable[[], EdgeLimits],
        counts: Counter[str],
        write_queue: WriteQueue,
        slow_readers: SlowReaderDetector,
        apply_turn: Callable[[Client, Turn], None],
        disconnect: Callable[[Client, int, str], None],
    ) -> None:
        self._clients = clients
        self._limits = limits
        self._counts = counts
        self._write_queue = write_queue
        self._slow_readers = slow_readers
        self._apply_turn = apply_turn
        self._disconnect = disconnect
        self.refusals = Refusals()

    def deliver(self, effect: Deliver) -> None:
        """Deliver a message of the machine."""
        if type(effect.message) is StatusFrame and len(effect.connections) == 1:
            # A list in single frames: all but the first only join the buffer.
            client = self._clients.get(effect.connections[0])
            if client and client.dirty and not client.closing and (adapter := client.adapter):
                client.conn.write(adapter.encode(effect.message), binary=adapter.binary)
                return
        if isinstance(effect.message, Err):
            for client in filter(None, map(self._clients.get, effect.connections)):
                self.write(client, effect.message)
        else:
            self._fan_out(effect)

    def _fan_out(self, effect: Deliver) -> None:
        """Deliver a message, encoded once per protocol. This is the hot path of a fan-out."""
        clients = self._clients
        encoded: dict[Adapter, bytes] = {}
        message, enqueue = effect.message, self._write_queue.add
        if isinstance(message, Snap):
            recipients = (clients.get(connection) for connection in effect.connections)
            self._slow_readers.excuse(recipients, self._limits())
        last, data, binary = None, b"", False
        for client in map(clients.get, effect.connections):
            if client is None or client.closing:
                continue
            adapter = client.adapter
            if adapter is None:
                self.write(client, message)
                continue
            if adapter is not last:
                cached = encoded.get(adapter)
                if cached is None:
                    cached = encoded[adapter] = adapter.encode(message)
                data, binary, last = cached, adapter.binary, adapter
            if client.dirty:
                client.conn.write(data, binary=binary)
            elif client.backlog_min is None and not client.conn.is_backed_up:
                enqueue(client)
                client.conn.write(data, binary=binary)
            else:
                self.buffer(client, data, binary=binary)
        # Clients time out on these two. A part of a large snapshot goes while the next is encoded.
        is_urgent = type(message) is Pong or (
            type(message) is Welcome and self._write_queue.is_long
        )
        if is_urgent or (isinstance(message, Snap) and not message.last):
            for connection in effect.connections:
                if connection in clients:
                    clients[connection].conn.flush()

    def deliver_broadcast(self, effect: PassOn) -> None:
        """Deliver a broadcast. Slow readers miss it, since it is not worth a backlog."""
        lag_bytes_max = self._limits().lag_bytes_max
        for connection in effect.connections:
            client = self._clients.get(connection)
            if client is None or client.closing or client.dialog is None:
                continue
            if client.conn.unsent_bytes > lag_bytes_max:
                self._counts["broadcasts_missed"] += 1
            else:
                self._apply_turn(client, client.dialog.on_broadcast(effect.said))

    def write(self, client: Client, message: ServerMessage) -> None:
        """Send a message to one client, in the client's protocol."""
        if client.closing:
            return
        if isinstance(message, Err):
            self.refusals.note(message.code)
        if client.dialog is not None:
            self._apply_turn(client, client.dialog.on_message(message))
        else:
            adapter = client.shared
            self.buffer(client, adapter.encode(message), binary=adapter.binary)

    def write_turn(self, client: Client, turn: Turn) -> None:
        """Send the frames of a dialog's turn."""
        if turn.refused is not None:
            self.refusals.note(turn.refused)
        for frame in turn.frames:
            self.buffer(client, frame, binary=turn.binary)

    def buffer(self, client: Client, data: bytes, *, binary: bool = False) -> None:
        """Queue an encoded frame, or disconnect a client whose backlog is too long."""
        if not client.dirty:
            # Check once per flush: one batch, such as a large snapshot, may exceed the limit.
            has_backlog = client.conn.is_backed_up or client.backlog_min is not None
            if has_backlog and self._slow_readers.is_too_slow(client, self._limits()):
                self._counts["too_slow"] += 1
                self._disconnect(client, CloseCode.TOO_SLOW, "too slow to read")
                return
            self._write_queue.add(client)
        client.conn.write(data, binary=binary)
