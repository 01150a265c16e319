"""The dialog with a client of Supabase Realtime: Phoenix channels with Supabase's own events.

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

from collections.abc import Callable, Mapping
from typing import ClassVar, Final, TypeGuard, cast

import msgspec

from presence_actors.core.grants import Action, Permit
from presence_actors.core.ids import Namespace
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import (
    Broadcast,
    CloseCode,
    Err,
    ErrorCode,
    Identity,
    Listen,
    Sub,
)
from presence_actors.wire.permit_claims import is_legacy_key, is_permit
from presence_actors.wire.stock.broadcasts import (
    PREFIX,
    BroadcastCache,
    channel_room,
    checked_broadcast,
    goes_binary,
)
from presence_actors.wire.stock.channels import Channel, Introduction, Turn
from presence_actors.wire.stock.claims import fields_of
from presence_actors.wire.stock.dialog import (
    ChannelDialog,
    VerifyPermit,
    no_permits,
    without_prefix,
)
from presence_actors.wire.stock.frames import (
    BROADCAST,
    JOIN,
    NO_QUIRKS,
    BroadcastPayload,
    Frame,
    Quirks,
    Version,
    push_frame,
)
from presence_actors.wire.stock.presence import Rooms
from presence_actors.wire.validation import FrameRefused

_KEY_PREFIXES: Final = ("sb_publishable_", "sb_secret_")
_RETRY_CODES: Final = (CloseCode.IDLE, CloseCode.TOO_SLOW, CloseCode.TOO_MANY)
_SIGNED_OUT: Final = "the user has signed out: send an access_token"
_EXPIRED: Final = "the token has expired: join with a newer one"
_NO_USER: Final = "the apikey does not identify a user: join with an access_token"
#: The golden frames contain this text, so it must not change.
_NO_CHANGES: Final = "postgres_changes are not spoken here: this gateway has no database"
_NO_REPLAY: Final = "replay is not supported: broadcasts are not stored"
_NO_REPLICATION: Final = "replication_ready is not supported: this gateway has no database"
_NO_PERMISSION: Final = "a private channel needs a token with the claim rooms, or a permit for it"


def room_of(topic: str) -> str:
    """Return the room for a channel's topic.

    >>> room_of("realtime:lobby")
    'room:lobby'

    Raises:
        FrameRefused: The topic does not name a room.
    """
    if not topic.startswith(PREFIX):
        raise without_prefix(topic, PREFIX)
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


class SupabaseDialog(ChannelDialog):
    """Keeps the protocol state of one Supabase connection.

    Args:
        identity: The identity from the URL's token; None if that has expired or names no user.
        broadcasts: Encoded broadcasts shared by all connections of this gateway.
        verify: Returns the identity of a later token, or raises `FrameRefused`.
    """

    _JOINED: ClassVar[Mapping[str, object]] = {"postgres_changes": []}

    def __init__(  # keyword-only
        self,
        *,
        version: Version,
        identity: Identity | None,
        params: Mapping[str, str],
        rooms: Rooms,
        broadcasts: BroadcastCache,
        verify: Callable[[str], Identity],
        quirks: Quirks = NO_QUIRKS,
        verify_permit: VerifyPermit = no_permits,
    ) -> None:
        super().__init__(
            version=version,
            namespace=Namespace("") if identity is None else identity.namespace,
            params=params,
            rooms=rooms,
            quirks=quirks,
            verify_permit=verify_permit,
        )
        self._identity = identity
        self._key_user = None if identity is None else identity.user
        #: The URL's token, and the newest login token. They are equal unless a user has signed in.
        self._apikey = self._token = params.get("apikey", "")
        self._broadcasts = broadcasts
        self._verify = verify
        self._quirks = quirks
        #: Identifies the client across connections. Set by the first join.
        self._family: str | None = None

    # Frames from the client.

    def _on_frame(self, frame: Frame) -> Turn:
        if not self._signs_out(frame):
            return super()._on_frame(frame)
        self._identity, self._token, self._introduced = None, self._apikey, False
        emptied = self._channels.empty_all()
        turn = super()._on_frame(frame)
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

    def _route(self, frame: Frame) -> tuple[Frame, Channel | None]:
        try:
            channel = self._channels.get(room_of(frame.topic))
        except FrameRefused:
            channel = None
        if channel is None and isinstance(frame.payload, BroadcastPayload):
            channel = self._channels.joined_with(frame.join_ref)
            frame = frame if channel is None else _repair_broadcast(frame, frame.payload, channel)
        return frame, channel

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
            case _:
                return super()._push(frame, channel)

    def _join(self, frame: Frame) -> Turn:
        room = room_of(frame.topic)
        config = _config(frame.payload)
        old = self._replaced_by_join(room)
        permit = self._permit_in(fields_of(frame.payload, "a join"))
        permits = [*filter(None, [permit, self._permit_of(config.token)])]
        needs_grants = config.is_private and not any(
            one.grants.allows(Action.WATCH, room) for one in permits
        )
        identity = self._identify(config.token, needs_grants=needs_grants)

        channels = self._channels
        turn = Turn()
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

    def _closes_after_leave(self) -> bool:
        # The Swift and Kotlin clients wait for `phx_close`. The Python client would apply it to a
        # rejoined channel, because version 1 has no `join_ref` in this frame.
        return not self._quirks.misreads_close or self._version is not Version.V1

    def _presence(self, frame: Frame, channel: Channel) -> Turn:
        fields = fields_of(frame.payload, "the payload of presence")
        match str(fields.get("event")).lower():
            case "track":
                turn = self._track(frame, channel, fields.get("payload", {}))
                if not channel.is_subscribed:
                    self._channels.subscribe(channel)
                    turn.messages.insert(0, Sub(topics=[channel.room]))
                return turn
            case "untrack":
                return self._untrack(frame, channel)
            case _:
                raise FrameRefused(ErrorCode.BAD_FRAME, "a presence event must be track or untrack")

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
            turn.refused = refused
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

    def close_code(self, code: int) -> int:
        """Return 1013 where the client should retry. The Swift client gives up from 4000 on."""
        return CloseCode.BUSY if code in _RETRY_CODES else code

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

    def _lose_access(self, refusal: Err) -> Turn:
        if refusal.code is ErrorCode.TOKEN_EXPIRED:
            return Turn(reconnect=_EXPIRED)
        return self._channels.lose_access(
            refusal, lambda channel: self._system_error(channel, refusal.message)
        )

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
