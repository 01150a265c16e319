"""Translates one Supabase Realtime connection: Phoenix channels with Supabase's own events.

::

    phx_join      params.config: presence, broadcast, postgres_changes
    presence      track (Set), untrack (Unset)
    broadcast     sent to all listeners in the room (Broadcast)
    access_token  a newer token or a permit; the project's key or null signs the user out
    permit        a newer permit

A joined channel receives broadcasts, and also presence unless it opts out. The client appears in
the room only once it tracks. The topic `realtime:lobby` is the room `room:lobby` of other
protocols.

The machine checks the permissions of every channel. A private channel is also refused to a token
without permissions, which would open any other channel.

A client's presence key is the user of its token. The `key` in its config only identifies the device
on a reconnect (core/gateway/sessions/guest_slots.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Protocol, TypeGuard, cast

import msgspec

from presence_actors.core.grants import Action, Permit
from presence_actors.core.ids import Namespace
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import (
    Broadcast,
    CloseCode,
    Diff,
    Err,
    ErrorCode,
    Identity,
    Listen,
    Ok,
    ServerMessage,
    Set,
    Snap,
    Sub,
    Unset,
)
from presence_actors.wire.permit_claims import is_legacy_key, is_permit
from presence_actors.wire.stock.broadcasts import (
    PREFIX,
    BroadcastCache,
    channel_room,
    checked_broadcast,
    goes_binary,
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
from presence_actors.wire.stock.frames import (
    BROADCAST,
    JOIN,
    NO_QUIRKS,
    BroadcastPayload,
    Frame,
    Quirks,
    Version,
    decode_frame,
    push_frame,
)
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused

__all__ = ["SupabaseDialog", "Verify", "is_key", "room_of"]

_KEY_PREFIXES: Final = ("sb_publishable_", "sb_secret_")
_CONTROL_TOPIC: Final = "phoenix"
_UNMATCHED: Final = "unmatched topic"
_GRANTED: Final[dict[str, list[object]]] = {"postgres_changes": []}
_RETRY_CODES: Final = (CloseCode.IDLE, CloseCode.TOO_SLOW, CloseCode.TOO_MANY)
_SIGNED_OUT: Final = "the user has signed out: send an access_token"
_EXPIRED: Final = "the token has expired: join with a newer one"
_NO_USER: Final = "the apikey does not identify a user: join with an access_token"
#: The golden frames contain this text, so it must not change.
_NO_CHANGES: Final = "postgres_changes are not spoken here: this gateway has no database"
_NO_REPLAY: Final = "replay is not supported: broadcasts are not stored"
_NO_REPLICATION: Final = "replication_ready is not supported: this gateway has no database"
_NO_PERMISSION: Final = "a private channel needs a token with the claim rooms, or a permit for it"


class Verify(Protocol):
    """Verifies tokens."""

    def __call__(self, token: str) -> Identity:
        """Return the token's identity, or raise `FrameRefused`."""
        ...


def room_of(topic: str) -> str:
    """Return the room for a channel's topic.

    >>> room_of("realtime:lobby")
    'room:lobby'

    Raises:
        FrameRefused: The topic does not name a room.
    """
    if not topic.startswith(PREFIX):
        raise FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED)
    return channel_room(topic.removeprefix(PREFIX))


def is_key(token: str) -> bool:
    """Return whether the token is a project's API key, which identifies no user."""
    return token.startswith(_KEY_PREFIXES) or is_legacy_key(token)


class _Config(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a join."""

    wants_presence: bool
    key: str
    wants_acks: bool
    wants_echoes: bool
    is_private: bool
    token: str | None


class SupabaseDialog:
    """Keeps the protocol state of one Supabase connection.

    Args:
        version: The frame format.
        identity: The identity from the URL's token; None if that has expired or names no user.
        params: The query parameters of the socket URL.
        rooms: Room state shared by all Supabase and Phoenix connections of this gateway.
        broadcasts: Encoded broadcasts shared by all connections of this gateway.
        verify: Verifies tokens that the client sends later.
        quirks: How the client differs from the JavaScript one.
        verify_permit: Verifies the permits of this connection.

    Raises:
        FrameRefused: A parameter is invalid.
    """

    def __init__(  # keyword-only
        self,
        *,
        version: Version,
        identity: Identity | None,
        params: Mapping[str, str],
        rooms: Rooms,
        broadcasts: BroadcastCache,
        verify: Verify,
        quirks: Quirks = NO_QUIRKS,
        verify_permit: VerifyPermit = no_permits,
    ) -> None:
        self._verify_permit = verify_permit
        self._version = version
        self._identity = identity
        self._key_user = None if identity is None else identity.user
        #: The URL's token, and the newest login token. They are equal unless a user has signed in.
        self._apikey = self._token = params.get("apikey", "")
        self._claims = Claims.of(params)
        self._broadcasts = broadcasts
        self._verify = verify
        self._quirks = quirks
        #: Identifies the client across connections. Set by the first join.
        self._family: str | None = None
        self._introduced = False
        self._channels = Channels(
            version=version,
            namespace=Namespace("") if identity is None else identity.namespace,
            rooms=rooms,
            quirks=quirks,
        )

    # Frames from the client.

    def receive(self, data: str | bytes) -> Turn:
        """Handle a text frame (str) or a binary frame (bytes).

        Raises:
            FrameRefused: The frame is too malformed to reply to.
        """
        frame = decode_frame(self._version, data)
        if frame.refusal is not None:
            return self._channels.refuse(frame, frame.refusal)
        if not self._signs_out(frame):
            return self._on_frame(frame)
        self._identity, self._token, self._introduced = None, self._apikey, False
        emptied = self._channels.empty_all()
        turn = self._on_frame(frame)
        return msgspec.structs.replace(turn, frames=emptied + turn.frames, signed_out=True)

    def _signs_out(self, frame: Frame) -> bool:
        """Return whether a client that has signed in sends a key or null in place of its token."""
        if frame.event not in (JOIN, "access_token") or self._token == self._apikey:
            return False
        token = frame.payload.get("access_token", "") if isinstance(frame.payload, dict) else ""
        if token is None:
            return frame.event != JOIN
        if token == self._apikey:
            # A user's own older token is no sign-out.
            return self._identity is not None and self._identity.user != self._key_user
        return isinstance(token, str) and is_key(token)

    def _on_frame(self, frame: Frame) -> Turn:
        if frame.topic == _CONTROL_TOPIC:
            if frame.event == "heartbeat":
                return self._heartbeat(frame)
            return self._channels.refuse(frame, FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED))
        if frame.event == JOIN:
            return self._join(frame)
        channel = self._channel_of(frame.topic)
        if channel is None and isinstance(frame.payload, BroadcastPayload):
            channel = self._channels.joined_with(frame.join_ref)
            frame = frame if channel is None else _repair_broadcast(frame, frame.payload, channel)
        if frame.event == "phx_leave":
            return self._leave(frame, channel)
        if channel is None:
            return self._channels.refuse(frame, FrameRefused(ErrorCode.NOT_JOINED, _UNMATCHED))
        if is_stale(frame, channel):
            return Turn()
        try:
            return self._push(frame, channel)
        except FrameRefused as refused:
            return self._channels.refuse(frame, refused, channel)

    def close_code(self, code: int) -> int:
        """Return 1013 where the client should retry. The Swift client gives up from 4000 on."""
        return CloseCode.BUSY if code in _RETRY_CODES else code

    def closed(self) -> None:
        """Release all channels after the connection has closed."""
        self._channels.forget_all()

    def _heartbeat(self, frame: Frame) -> Turn:
        # Supabase's Python client sends no ref but still expects a reply, also without a ref.
        return self._channels.accept(frame)

    def _push(self, frame: Frame, channel: Channel) -> Turn:
        if self._identity is None and frame.event != "access_token":
            raise FrameRefused(ErrorCode.UNAUTHORIZED, _SIGNED_OUT)
        match frame.event:
            case "presence":
                return self._presence(frame, channel)
            case "broadcast":
                return self._broadcast(frame, channel)
            case "access_token":
                return self._access_token(frame, channel)
            case "permit":
                return self._channels.show_permit(frame, channel, self._verify_permit)
            case _:
                return self._channels.refuse(frame, f"unknown event {frame.event[:40]!r}", channel)

    def _join(self, frame: Frame) -> Turn:
        channels = self._channels
        frame = msgspec.structs.replace(frame, join_ref=join_ref_of(frame))
        turn = Turn()
        try:
            room = room_of(frame.topic)
            config = _config(frame.payload)
            old = channels.get(room)
            if old is None and channels.are_full:
                return channels.refuse(
                    frame, FrameRefused(ErrorCode.TOO_MANY, "too many channels joined")
                )
            permit = permit_in(fields_of(frame.payload, "a join"), self._verify_permit)
            permits = [*filter(None, [permit, self._permit_of(config.token)])]
            needs_grants = config.is_private and not any(
                one.grants.allows(Action.WATCH, room) for one in permits
            )
            identity = self._identify(config.token, needs_grants=needs_grants)
        except FrameRefused as refused:
            return channels.refuse(frame, refused)
        if old is not None:
            if self._version is not Version.V1:
                # Omitted in version 1, where a client could apply it to the channel just joined.
                turn.frames.append(channels.encode_close(old))
            turn.messages += channels.close(old)
        self._adopt_identity(identity, turn)
        channel = channels.open(frame.topic, room, frame.join_ref, frame.ref)
        channel.wants_acks, channel.wants_echoes = config.wants_acks, config.wants_echoes
        channel.needs_grants = needs_grants
        turn.introduction = self._introduction(room, config.key)
        turn.permits = [(one, channels.ask("join_permit", channel, frame.ref)) for one in permits]
        channel.is_listening = True
        turn.messages.append(Listen(id=channels.ask("join", channel, frame.ref), topic=room))
        if config.wants_presence:
            channels.subscribe(channel)
            turn.messages.append(Sub(id=channels.ask("join", channel, frame.ref), topics=[room]))
        return turn

    def _leave(self, frame: Frame, channel: Channel | None) -> Turn:
        if channel is None:
            return self._channels.accept(frame)
        if is_stale(frame, channel):
            return Turn()
        turn = self._channels.accept(frame, channel)
        if not self._quirks.misreads_close or self._version is not Version.V1:
            # The Swift and Kotlin clients wait for `phx_close`. The Python client would apply it to
            # a rejoined channel, because version 1 has no `join_ref` in this frame.
            turn.frames.append(self._channels.encode_close(channel))
        turn.messages = self._channels.close(channel, left=True)
        return turn

    def _presence(self, frame: Frame, channel: Channel) -> Turn:
        fields = fields_of(frame.payload, "the payload of presence")
        channels = self._channels
        match str(fields.get("event")).lower():
            case "track":
                meta = checked_meta(fields.get("payload", {}))
                turn = Turn()
                if not channel.is_subscribed:
                    channels.subscribe(channel)
                    turn.messages.append(Sub(topics=[channel.room]))
                channel.tracked = meta
                request = channels.ask("track", channel, frame.ref)
                turn.messages.append(Set(id=request, topic=channel.room, meta=meta))
                return turn
            case "untrack":
                # Sent even if nothing is tracked: an earlier connection may have left an entry.
                channel.tracked = None
                request = channels.ask("untrack", channel, frame.ref)
                return Turn(messages=[Unset(id=request, topic=channel.room)])
            case _:
                return channels.refuse(frame, "a presence event must be track or untrack", channel)

    def _broadcast(self, frame: Frame, channel: Channel) -> Turn:
        broadcast = checked_broadcast(frame.payload, topic=channel.topic)
        request: int | None = None
        if channel.wants_acks and frame.ref is not None:
            request = self._channels.ask("broadcast", channel, frame.ref)
        message = Broadcast(
            topic=channel.room,
            event=broadcast.event,
            payload=broadcast.payload,
            binary=broadcast.binary,
            whole=broadcast.whole,
            echo=channel.wants_echoes,
            id=request,
        )
        return Turn(messages=[message])

    def _access_token(self, frame: Frame, channel: Channel) -> Turn:
        """Apply a newer token or permit, without a reply. A bad one closes the channel."""
        token = _token(fields_of(frame.payload, "the payload of access_token"))
        turn = Turn()
        try:
            permit = self._permit_of(token)
            self._adopt_identity(self._identify(token, needs_grants=channel.needs_grants), turn)
        except FrameRefused as refused:
            if self._identity is None and not (self._is_new_login(token) or channel.needs_grants):
                return turn  # The channel waits for the next user.
            if refused.code is ErrorCode.UNAVAILABLE:
                # The client rejoins with the new token.
                turn = self._channels.force_rejoin(channel, refused.message)
            else:
                notice = self._system_error(channel, refused.message)
                turn.frames += [notice, self._channels.encode_close(channel)]
                turn.messages += self._channels.close(channel)
            turn.refused = refused.code
        else:
            turn.introduction = self._introduction(channel.room)
            turn.permits = [] if permit is None else [(permit, None)]
        return turn

    def _permit_of(self, token: str | None) -> Permit | None:
        """Return the verified permit if an access token is one. Raise `FrameRefused` if invalid."""
        return self._verify_permit(token) if token is not None and is_permit(token) else None

    def _is_new_login(self, token: str | None) -> TypeGuard[str]:
        return not (token is None or token == self._token or is_key(token) or is_permit(token))

    def _identify(self, token: str | None, *, needs_grants: bool) -> Identity | None:
        """Return the identity that an access token leads to, or None if it stays the same.

        Raises:
            FrameRefused: The token is invalid, is for another namespace or lacks permissions that
                are needed, or the connection would be left without an identity.
        """
        if self._is_new_login(token):
            identity = self._verify(token)
        elif needs_grants and is_key(token or ""):
            raise FrameRefused(ErrorCode.FORBIDDEN, _NO_PERMISSION)
        elif self._identity is not None:
            if needs_grants and self._identity.grants is None:
                raise FrameRefused(ErrorCode.FORBIDDEN, _NO_PERMISSION)
            return None
        elif self._key_user is not None:
            # After a sign-out, the URL's token applies again.
            identity, token = self._verify(self._apikey), self._apikey
        elif is_key(self._apikey):
            raise FrameRefused(ErrorCode.UNAUTHORIZED, _NO_USER)
        else:
            raise FrameRefused(ErrorCode.TOKEN_EXPIRED, _EXPIRED)
        if needs_grants and identity.grants is None:
            raise FrameRefused(ErrorCode.FORBIDDEN, _NO_PERMISSION)
        if self._family is not None and identity.namespace != self._channels.namespace:
            raise FrameRefused(
                ErrorCode.FORBIDDEN,
                f"this connection is in namespace {self._channels.namespace!r}: open another one",
            )
        self._token = token
        return identity

    def _adopt_identity(self, identity: Identity | None, turn: Turn) -> None:
        """Adopt the identity of a newer token. Another user gets the channels, but no meta."""
        if identity is None:
            return
        turn.identity = identity
        if self._identity is None or identity.user != self._identity.user:
            self._introduced = False
            # The previous user's session ends, along with its entries and subscriptions.
            turn.messages = self._channels.restore_all()
        self._identity, self._channels.namespace = identity, identity.namespace

    def _introduction(self, room: str, key: str = "") -> Introduction | None:
        if self._introduced:
            return None
        self._introduced = True
        self._family = self._family or self._claims.family(key)
        is_shared = self._identity is not None and self._identity.user == self._key_user
        return Introduction(
            family=self._family,
            device=self._claims.device,
            topic=room,
            meta={},
            is_shared=is_shared,
        )

    # Messages from the machine.

    def on_message(self, message: ServerMessage) -> Turn:
        """Translate a message from the machine for this client."""
        match message:
            case Ok(id=int(request)):
                return self._channels.granted(request, joined=_GRANTED)
            case Err(id=int(request)):
                return self._channels.denied(request, message)
            case Err(code=ErrorCode.KICKED):
                return Turn(frames=self._channels.close_all())
            case Err(code=ErrorCode.TOKEN_EXPIRED):
                return Turn(reconnect=_EXPIRED)
            case Err(message=reason):
                return self._channels.lose_access(
                    message, lambda channel: self._system_error(channel, reason)
                )
            case Snap() | Diff():
                return self._channels.publish(message)
            case _:
                # This protocol has no equivalent of welcome, view, goaway and the like.
                return Turn()

    def on_broadcast(self, broadcast: Said) -> Turn:
        """Translate a broadcast for this client, if it has joined the room."""
        channel = self._channels.get(broadcast.topic.partition("/")[2])
        if channel is None or channel.missing:
            return Turn()
        encoded = self._broadcasts.frame(
            broadcast, version=self._version, topic=channel.topic, quirks=self._quirks
        )
        if encoded is None:
            return Turn()
        if goes_binary(broadcast, self._quirks):
            return Turn(frames=[encoded], binary=True)
        return Turn(frames=[push_frame(self._version, channel.join_ref, encoded)])

    # Helpers.

    def _channel_of(self, topic: str) -> Channel | None:
        try:
            return self._channels.get(room_of(topic))
        except FrameRefused:
            return None

    def _system_error(self, channel: Channel, message: str) -> bytes:
        fields = {"extension": "system", "status": "error", "message": message}
        payload = {**fields, "channel": channel.topic.removeprefix(PREFIX)}
        return self._channels.encode_push(channel, "system", payload)


def _repair_broadcast(frame: Frame, broadcast: BroadcastPayload, channel: Channel) -> Frame:
    """Restore the topic and event of a broadcast written with one byte per character.

    realtime-js before 2.111 writes such frames, but counts an emoji as two bytes. The event then
    starts too early, and its end is padded with zeros.
    """
    event = (frame.topic + broadcast.event)[len(channel.topic) :].rstrip("\0")
    broadcast = msgspec.structs.replace(broadcast, event=event)
    return msgspec.structs.replace(frame, topic=channel.topic, payload=broadcast)


def _config(payload: object) -> _Config:
    params = fields_of(payload, "the payload of a join")
    config = _part(params, "config")
    presence, broadcast = _part(config, "presence"), _part(config, BROADCAST)
    if config.get("postgres_changes"):
        raise FrameRefused(ErrorCode.BAD_FRAME, _NO_CHANGES)
    if broadcast.get("replay"):
        raise FrameRefused(ErrorCode.BAD_FRAME, _NO_REPLAY)
    if _flag(broadcast.get("replication_ready"), default=False):
        raise FrameRefused(ErrorCode.BAD_FRAME, _NO_REPLICATION)
    key = presence.get("key")
    return _Config(
        # Clients that predate this option expect presence.
        wants_presence=_flag(presence.get("enabled"), default=True),
        key=key if isinstance(key, str) else "",
        wants_acks=_flag(broadcast.get("ack"), default=False),
        wants_echoes=_flag(broadcast.get("self"), default=False),
        is_private=_flag(config.get("private"), default=False),
        token=_token(params),
    )


def _part(fields: dict[str, object], name: str) -> dict[str, object]:
    value = fields.get(name)
    return cast("dict[str, object]", value) if isinstance(value, dict) else {}


def _flag(value: object, *, default: bool) -> bool:
    """Parse a boolean option, which some clients send as a string."""
    if isinstance(value, str):
        return value.lower() == "true"
    return value if isinstance(value, bool) else default


def _token(fields: dict[str, object]) -> str | None:
    token = fields.get("access_token")
    return token if isinstance(token, str) and token else None
