"""The interfaces of connections and client protocols, independent of the socket library."""

from __future__ import annotations

from typing import Final, Protocol

from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import ClientMessage, ServerMessage
from presence_actors.wire.dialog_output import Turn

__all__ = ["Adapter", "Conn", "Dialog", "FlushOnlyConn"]


class Conn(Protocol):
    """One client's WebSocket. No method blocks.

    `write` buffers frames and `flush` sends them together, so ten frames in one iteration of the
    event loop cost one system call.
    """

    def write(self, data: bytes, *, binary: bool = False) -> None:
        """Buffer a UTF-8 text frame or a binary frame."""
        ...

    def flush(self) -> None:
        """Send the buffered frames, unless the connection is closing."""
        ...

    @property
    def descriptor(self) -> int:
        """The file descriptor for sending the result of `take`; negative if there is none."""
        ...

    def take(self) -> bytes | None:
        """Remove and return the buffered frames, ready to be sent directly to `descriptor`.

        Return None if they are long or must go through the transport; then call `flush`. The caller
        must send in this iteration of the event loop, and pass any remainder to `send_rest`.
        """
        ...

    def send_rest(self, data: bytes) -> None:
        """Send the bytes that a direct send left over."""
        ...

    def close(self, code: int, reason: str) -> None:
        """Flush and start the closing handshake. Abort if the client does not answer in time."""
        ...

    def abort(self) -> None:
        """Drop the connection and discard unsent data."""
        ...

    @property
    def is_backed_up(self) -> bool:
        """Whether any data is unsent. Read before each frame, so it must be cheap."""
        ...

    @property
    def unsent_bytes(self) -> int:
        """The backlog: bytes that were flushed and still wait for the client to read."""
        ...


class FlushOnlyConn:
    """Base class for connections without direct sends: all data goes through `flush`."""

    __slots__ = ()

    descriptor: Final = -1

    def take(self) -> None:
        """Return None, so that the caller uses `flush`."""

    def send_rest(self, data: bytes) -> None:
        """Raise, because `take` never returns data."""
        raise NotImplementedError(f"{len(data)} bytes left over, but take() returns no data")


class Adapter(Protocol):
    """One client protocol: a pure translation to and from the vocabulary."""

    @property
    def binary(self) -> bool:
        """Whether `encode` returns binary frames rather than text."""
        ...

    @property
    def heartbeat(self) -> str | bytes:
        """The heartbeat frame, which the driver recognises without decoding it."""
        ...

    def decode(self, frame: str | bytes) -> ClientMessage | None:
        """Decode a frame. Return None if it can be ignored; raise `FrameRefused` if invalid.

        A text frame is a string, a binary frame is bytes.
        """
        ...

    def encode(self, message: ServerMessage) -> bytes:
        """Return the payload of the message's frame, with text as UTF-8."""
        ...


class Dialog(Protocol):
    """One connection of a stateful protocol, in which frames and messages are not one to one."""

    def receive(self, data: str | bytes) -> Turn:
        """Handle a text or binary frame from the client. Raise `FrameRefused` if it is invalid."""
        ...

    def on_message(self, message: ServerMessage) -> Turn:
        """Handle a message from the machine."""
        ...

    def on_broadcast(self, said: Said) -> Turn:
        """Handle a broadcast in a room."""
        ...

    def close_code(self, code: int) -> int:
        """Return the code that this client gets for a `CloseCode`."""
        ...

    def closed(self) -> None:
        """Record that the connection has closed."""
        ...
