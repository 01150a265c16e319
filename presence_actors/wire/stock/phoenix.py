"""Translates between the frames of one Phoenix Channels connection and the gateway's messages.

The codec does no I/O but keeps state. A socket carries up to 100 channels, each with the `join_ref`
of its current incarnation, and every frame with a `ref` gets a reply.

A channel is a room: join maps to `Set` and `Sub`, track to `Set`, untrack to `Unset`, and leave to
`Unset` and `Unsub`. A join is answered once the machine has granted both requests. `presence_state`
follows on the next tick, like every snapshot, and later diffs apply to it. A client that may watch
a room but not join it gets a channel that only watches.

The client stores no session id, so it is a guest (core/gateway/sessions/guest_slots.py). It is
introduced to the machine at its first join, because that join's meta helps to distinguish its tabs.

docs/clients/phoenix.md lists what is supported.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from presence_actors.core.entries import Meta
from presence_actors.core.grants import Action
from presence_actors.core.ids import Namespace
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import (
    Diff,
    Err,
    ErrorCode,
    Ok,
    ServerMessage,
    Set,
    Snap,
    Sub,
    Unset,
    Unsub,
)
from presence_actors.wire.stock.channels import (
    Channel,
    Channels,
    Introduction,
    Turn,
    VerifyPermit,
    is_stale,
    join_ref_of,
    no_permits,
    permit_in,
)
from presence_actors.wire.stock.claims import Claims, checked_meta, fields_of
from presence_actors.wire.stock.frames import JOIN, NO_QUIRKS, Frame, Quirks, Version, decode_frame
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import ROOM, FrameRefused, room_topic

__all__ = ["PhoenixDialog"]

_CONTROL_TOPIC: Final = "phoenix"
_UNMATCHED: Final = "unmatched topic"


class PhoenixDialog:
    """Keeps the protocol state of one Phoenix connection.

    Args:
        version: The frame format.
        namespace: The namespace of the client's token.
        params: The query parameters of the socket URL.
        rooms: Room state shared by all connections of this gateway.
        quirks: How the client differs from the JavaScript one.
        verify_permit: Verifies the permits of this connection.

    Raises:
        FrameRefused: A parameter is invalid.
    """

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

    # Frames from the client.

    def receive(self, data: str | bytes) -> Turn:
        """Handle a text frame (str) or a binary frame (bytes).

        Raises:
            FrameRefused: The frame is too malformed to reply to.
        """
        frame = decode_frame(self._version, data)
        if frame.refusal is not None:
            return self._channels.refuse(frame, frame.refusal)
        return self._on_frame(frame)

    def _on_frame(self, frame: Frame) -> Turn:  # noqa: PLR0911  # one for each event
        if frame.topic == _CONTROL_TOPIC:
            return self._control(frame)
        if frame.event == JOIN:
            return self._join(frame)
        channel = self._channel_of(frame.topic)
        if frame.event == "phx_leave":
            return self._leave(frame, channel)
        if channel is None:
            return self._channels.refuse(frame, FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED))
        if is_stale(frame, channel):
            return Turn()
        match frame.event:
            case "track":
                return self._track(frame, channel)
            case "untrack":
                return self._untrack(frame, channel)
            case "permit":
                return self._channels.show_permit(frame, channel, self._verify_permit)
            case _:
                return self._channels.refuse(frame, f"unknown event {frame.event[:40]!r}", channel)

    def close_code(self, code: int) -> int:
        """Keep the code. After 1013, the Python client would wait beyond its grace period."""
        return code

    def closed(self) -> None:
        """Release all channels after the connection has closed."""
        self._channels.forget_all()

    def _control(self, frame: Frame) -> Turn:
        if frame.event == "heartbeat":
            return self._channels.accept(frame)
        return self._channels.refuse(frame, FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED))

    def _join(self, frame: Frame) -> Turn:
        channels = self._channels
        frame = msgspec.structs.replace(frame, join_ref=join_ref_of(frame))
        if not frame.topic.startswith(ROOM):
            return channels.refuse(frame, FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED))
        try:
            room = room_topic(frame.topic)
            params = fields_of(frame.payload, "the payload of a join")
            meta = checked_meta(params.get("meta", self._claims.meta))
            permit = permit_in(params, self._verify_permit)
        except FrameRefused as refused:
            return channels.refuse(frame, refused)
        old = channels.get(room)
        if old is None and channels.are_full:
            return channels.refuse(
                frame, FrameRefused(ErrorCode.TOO_MANY, "too many channels joined")
            )
        turn = Turn()
        if old is not None:
            turn.frames.append(channels.encode_close(old))
            channels.forget(old)
            # Otherwise a diff for the old channel could reach the new one before its state.
            turn.messages.append(Unsub(topics=[room]))
        channel = channels.open(frame.topic, room, frame.join_ref, frame.ref)
        channel.tracked = None if params.get("track") is False else meta
        channels.subscribe(channel)
        turn.introduction = self._introduction(room, meta)
        if permit is not None:
            turn.permits.append((permit, channels.ask("join_permit", channel, frame.ref)))
        if channel.tracked is not None:
            request = channels.ask("join", channel, frame.ref)
            turn.messages.append(Set(id=request, topic=room, meta=meta))
        elif old is not None and old.tracked is not None:
            turn.messages.append(Unset(topic=room))
        request = channels.ask("join", channel, frame.ref)
        turn.messages.append(Sub(id=request, topics=[room]))
        return turn

    def _leave(self, frame: Frame, channel: Channel | None) -> Turn:
        if channel is None:
            return self._channels.accept(frame)
        if is_stale(frame, channel):
            return Turn()
        turn = self._channels.accept(frame, channel)
        turn.frames.append(self._channels.encode_close(channel))
        turn.messages = self._channels.close(channel, left=True)
        return turn

    def _track(self, frame: Frame, channel: Channel) -> Turn:
        try:
            meta = checked_meta(frame.payload)
        except FrameRefused as refused:
            return self._channels.refuse(frame, refused, channel)
        channel.tracked = meta
        request = self._channels.ask("track", channel, frame.ref)
        return Turn(messages=[Set(id=request, topic=channel.room, meta=meta)])

    def _untrack(self, frame: Frame, channel: Channel) -> Turn:
        # Send `Unset` even if nothing is tracked: an earlier connection may have left an entry.
        channel.tracked = None
        request = self._channels.ask("untrack", channel, frame.ref)
        return Turn(messages=[Unset(id=request, topic=channel.room)])

    def _introduction(self, room: str, meta: Meta) -> Introduction | None:
        if self._introduced:
            return None
        self._introduced = True
        return Introduction(
            family=self._claims.family(),
            device=self._claims.device,
            topic=room,
            meta=meta,
        )

    # Messages from the machine.

    def on_message(self, message: ServerMessage) -> Turn:
        """Translate a message from the machine for this client."""
        match message:
            case Ok(id=int(request)):
                return self._channels.granted(request, joined={})
            case Err(id=int(request)):
                return self._channels.denied(request, message)
            case Err(code=ErrorCode.KICKED):
                return Turn(frames=self._channels.close_all())
            case Err():
                return self._lose_access(message)
            case Snap() | Diff():
                return self._channels.publish(message)
            case _:
                # Phoenix has no equivalent of welcome, view, goaway and the like.
                return Turn()

    def _lose_access(self, refusal: Err) -> Turn:
        """Push `forbidden` to the channels that have lost a permission."""

        def notice(channel: Channel) -> bytes:
            payload = {"action": refusal.action or Action.WATCH, "reason": refusal.message}
            return self._channels.encode_push(channel, "forbidden", payload)

        turn = self._channels.lose_access(refusal, notice)
        channel = self._channels.get(refusal.topic or "")
        if channel is not None and refusal.action is Action.JOIN:
            turn.frames.append(notice(channel))
        return turn

    def on_broadcast(self, _broadcast: Said) -> Turn:
        """Ignore a broadcast, since this protocol does not deliver them."""
        return Turn()

    def _channel_of(self, topic: str) -> Channel | None:
        channel = self._channels.get(topic)
        if channel is not None or topic.isascii() or not topic.startswith(ROOM):
            return channel
        try:
            return self._channels.get(room_topic(topic))
        except FrameRefused:
            return None
