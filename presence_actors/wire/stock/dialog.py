"""Translates between the frames of one connection and the gateway's messages.

A dialog does no I/O but keeps state. A socket carries up to 100 channels, each with the `join_ref`
of its current incarnation, and every frame with a `ref` gets a reply.

`ChannelDialog` has what Phoenix and Supabase share: heartbeats, leaves, permits and the machine's
answers. Each subclass adds its topics, its join and its own pushes.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import ClassVar, Final

import msgspec

from presence_actors.core.grants import Permit
from presence_actors.core.ids import Namespace
from presence_actors.core.vocabulary import (
    Diff,
    Err,
    ErrorCode,
    Ok,
    ServerMessage,
    Set,
    Snap,
    Unset,
)
from presence_actors.wire.stock.channels import Channel, Channels, Turn, is_stale, join_ref_of
from presence_actors.wire.stock.claims import Claims, checked_meta, fields_of
from presence_actors.wire.stock.frames import JOIN, NO_QUIRKS, Frame, Quirks, Version, decode_frame
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused

_CONTROL_TOPIC: Final = "phoenix"
_QUOTED_CHARACTERS: Final = 80

#: Returns the permit with this text, or raises `FrameRefused`.
VerifyPermit = Callable[[str], Permit]


def no_permits(_text: str) -> Permit:
    """Refuse every permit. This is the default of a dialog."""
    raise FrameRefused(ErrorCode.FORBIDDEN, "this connection takes no permits")


def without_prefix(topic: str, prefix: str) -> FrameRefused:
    """Return the refusal of a join whose topic is no room."""
    error = f"unmatched topic {topic[:_QUOTED_CHARACTERS]!r}; begin it with {prefix!r}"
    return FrameRefused(ErrorCode.BAD_FRAME, error)


def _unmatched_topic() -> FrameRefused:
    """Return the refusal of a topic that the client has not joined."""
    return FrameRefused(ErrorCode.NOT_JOINED, "unmatched topic")


class ChannelDialog(ABC):
    """Keeps the protocol state of one connection.

    Args:
        version: The frame format.
        namespace: The namespace of the client's token.
        params: The query parameters of the socket URL.
        rooms: Room state shared by all Phoenix and Supabase connections of this gateway.
        quirks: How the client differs from the JavaScript one.
        verify_permit: Verifies the permits of this connection.

    Raises:
        FrameRefused: A parameter is invalid.
    """

    #: The response to a completed join.
    _JOINED: ClassVar[Mapping[str, object]] = {}

    def __init__(
        self,
        *,
        version: Version,
        namespace: Namespace,
        params: Mapping[str, str],
        rooms: Rooms,
        quirks: Quirks = NO_QUIRKS,
        verify_permit: VerifyPermit = no_permits,
    ) -> None:
        self._verify_permit = verify_permit
        self._version = version
        self._claims = Claims.of(params)
        self._introduced = False
        self._channels = Channels(version=version, namespace=namespace, rooms=rooms, quirks=quirks)

    def receive(self, data: str | bytes) -> Turn:
        """Handle a text frame (str) or a binary frame (bytes).

        Raises:
            FrameRefused: The frame is too malformed to reply to.
        """
        frame = decode_frame(self._version, data)
        if frame.refusal is not None:
            return self._channels.refuse(frame, FrameRefused(ErrorCode.BAD_FRAME, frame.refusal))
        return self._on_frame(frame)

    def on_message(self, message: ServerMessage) -> Turn:
        """Translate a message from the machine for this client."""
        match message:
            case Ok(id=int(request)):
                return self._channels.granted(request, joined=self._JOINED)
            case Err(id=int(request)):
                return self._channels.denied(request, message)
            case Err(code=ErrorCode.KICKED):
                return Turn(frames=self._channels.close_all())
            case Err():
                return self._lose_access(message)
            case Snap() | Diff():
                return self._channels.publish(message)
            case _:
                # These protocols have no equivalent of welcome, view, goaway and the like.
                return Turn()

    def closed(self) -> None:
        """Release all channels after the connection has closed."""
        self._channels.forget_all()

    # What a protocol defines.

    @abstractmethod
    def _join(self, frame: Frame) -> Turn:
        """Open a channel, or raise `FrameRefused` before any change."""

    @abstractmethod
    def _route(self, frame: Frame) -> tuple[Frame, Channel | None]:
        """Return the frame as the client meant it, and its channel if that is joined."""

    @abstractmethod
    def _lose_access(self, refusal: Err) -> Turn:
        """Tell the client that a token or a permission has ended."""

    def _push(self, frame: Frame, channel: Channel) -> Turn:
        """Handle a push, or raise `FrameRefused`. A subclass handles its own events first."""
        if frame.event != "permit":
            raise FrameRefused(ErrorCode.BAD_FRAME, f"unknown event {frame.event[:40]!r}")
        permit = self._permit_in(fields_of(frame.payload, "the payload of permit"))
        if permit is None:
            raise FrameRefused(ErrorCode.BAD_FRAME, "the payload of permit needs the field permit")
        return Turn(permits=[(permit, self._channels.ask("permit", channel, frame.ref))])

    def _closes_after_leave(self) -> bool:
        """Return whether `phx_close` follows the reply to a leave."""
        return True

    # What the protocols share.

    def _on_frame(self, frame: Frame) -> Turn:
        channel: Channel | None = None
        try:
            if frame.topic == _CONTROL_TOPIC:
                if frame.event != "heartbeat":
                    raise _unmatched_topic()
                # Supabase's Python client sends no ref, but still expects a reply.
                return self._channels.accept(frame)
            if frame.event == JOIN:
                frame = msgspec.structs.replace(frame, join_ref=join_ref_of(frame))
                return self._join(frame)
            frame, channel = self._route(frame)
            if channel is not None and is_stale(frame, channel):
                return Turn()
            if frame.event == "phx_leave":
                return self._leave(frame, channel)
            if channel is None:
                raise _unmatched_topic()
            return self._push(frame, channel)
        except FrameRefused as refused:
            return self._channels.refuse(frame, refused, channel)

    def _replaced_by_join(self, room: str) -> Channel | None:
        """Return the channel that a join replaces, if any. Refuse a join beyond the limit."""
        old = self._channels.get(room)
        if old is None and self._channels.are_full:
            raise FrameRefused(ErrorCode.TOO_MANY, "too many channels joined")
        return old

    def _leave(self, frame: Frame, channel: Channel | None) -> Turn:
        turn = self._channels.accept(frame, channel)
        if channel is not None:
            if self._closes_after_leave():
                turn.frames.append(self._channels.encode_close(channel))
            turn.messages = self._channels.close(channel, left=True)
        return turn

    def _track(self, frame: Frame, channel: Channel, meta: object) -> Turn:
        channel.tracked = checked_meta(meta)
        request = self._channels.ask("track", channel, frame.ref)
        return Turn(messages=[Set(id=request, topic=channel.room, meta=channel.tracked)])

    def _untrack(self, frame: Frame, channel: Channel) -> Turn:
        # Send `Unset` even if nothing is tracked: an earlier connection may have left an entry.
        channel.tracked = None
        request = self._channels.ask("untrack", channel, frame.ref)
        return Turn(messages=[Unset(id=request, topic=channel.room)])

    def _permit_in(self, fields: dict[str, object]) -> Permit | None:
        """Return the verified `permit` of a payload, if any. Raise `FrameRefused` if invalid."""
        text = fields.get("permit")
        if text is None:
            return None
        if not isinstance(text, str):
            raise FrameRefused(ErrorCode.BAD_FRAME, "a permit must be a string")
        return self._verify_permit(text)
