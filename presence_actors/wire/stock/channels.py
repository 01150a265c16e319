"""Tracks the channels of one connection and their pending requests, and builds their frames.

A dialog decides what a frame means, and `Channels` carries it out. The result is a `Turn`: frames
for the client and messages for the machine.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal

import msgspec

from presence_actors.core.entries import Device, Meta
from presence_actors.core.grants import Action, Permit
from presence_actors.core.ids import Namespace
from presence_actors.core.limits import ROOMS_PER_SESSION_MAX
from presence_actors.core.vocabulary import (
    ClientMessage,
    Diff,
    Err,
    ErrorCode,
    Identity,
    Listen,
    Snap,
    Sub,
    Talk,
    Unlisten,
    Unset,
    Unsub,
)
from presence_actors.wire.stock.frames import (
    JOIN,
    NO_QUIRKS,
    Frame,
    Quirks,
    Ref,
    Version,
    close_frame,
    encode_json,
    error_frame,
    push_frame,
    reply_frame,
    tail,
)
from presence_actors.wire.stock.presence import STATE, Rooms, Subscriber
from presence_actors.wire.validation import FrameRefused

CHANNELS_MAX: Final = ROOMS_PER_SESSION_MAX

#: The response in a plain "ok" reply.
_EMPTY_RESPONSE: Final[object] = {}

Kind = Literal["join", "join_permit", "track", "untrack", "broadcast", "permit"]
#: The requests that make up a join. The join is answered after the last of them.
_JOINING: Final = ("join", "join_permit")


class Introduction(msgspec.Struct, frozen=True, kw_only=True):
    """The data from which the gateway derives a guest's session."""

    family: str
    device: Device
    topic: str
    meta: Meta
    #: Whether the user is that of an API key, which all visitors of an app may share.
    is_shared: bool = False


class Turn(msgspec.Struct, kw_only=True):
    """The result of one frame or message. The driver applies the fields in order."""

    #: Frames for the client.
    frames: list[bytes] = []
    #: Whether the frames are binary.
    binary: bool = False
    #: The reason to close the connection, so that the client reconnects and joins again.
    reconnect: str | None = None
    #: Whether the user has signed out. The session ends, and the connection awaits a token.
    signed_out: bool = False
    #: The client's identity, if it has presented a newer token.
    identity: Identity | None = None
    #: Precedes the first message of a connection, and the first after a change of user.
    introduction: Introduction | None = None
    #: Verified permits, each with the id of the request that gets the answer, if any.
    permits: list[tuple[Permit, int | None]] = []
    #: Messages for the machine.
    messages: list[ClientMessage | Talk] = []
    #: Why the dialog itself has refused the frame, for the gateway's counters and log.
    refused: FrameRefused | None = None


@dataclass(slots=True, eq=False)
class Channel:
    """One incarnation of a channel."""

    #: The topic as the client spells it, and the normalised room.
    topic: str
    room: str
    join_ref: Ref
    #: The ref of the join frame, for the reply.
    ref: Ref
    #: The number of grants that the join still needs.
    missing: int = 0
    #: The meta that the client tracks in the room, if any.
    tracked: Meta | None = None
    #: Why the machine refused the permit of the join.
    permit_refusal: str | None = None
    #: Set if the join may watch the room but not enter it.
    is_watch_only: bool = False
    #: Whether the channel is private and has no permit, so that it needs a token with permissions.
    needs_grants: bool = False
    #: Set while the channel receives presence.
    subscriber: Subscriber | None = None
    #: Whether the channel receives broadcasts.
    is_listening: bool = False
    #: Set once a state has been sent. A client cannot apply a diff before that.
    is_synced: bool = False
    #: Whether the channel's own broadcasts are acknowledged, and echoed back to it.
    wants_acks: bool = False
    wants_echoes: bool = False

    @property
    def is_subscribed(self) -> bool:
        """Whether the channel receives presence."""
        return self.subscriber is not None


@dataclass(slots=True)
class _Pending:
    """A request to the machine. Its result becomes a reply to the client."""

    kind: Kind
    channel: Channel
    ref: Ref


class Channels:
    """Tracks the channels of one connection.

    Args:
        version: The frame format.
        namespace: The namespace of the client's token.
        rooms: Room state shared by all connections of this gateway.
        quirks: How the client differs from the JavaScript one.
    """

    def __init__(
        self, *, version: Version, namespace: Namespace, rooms: Rooms, quirks: Quirks = NO_QUIRKS
    ) -> None:
        self.version = version
        self._quirks = quirks
        self.namespace = namespace
        self._rooms = rooms
        #: By room: all and only channels that are joined, or are being joined.
        self._channels: dict[str, Channel] = {}
        self._pending: dict[int, _Pending] = {}
        self._last_id = 0

    def get(self, room: str) -> Channel | None:
        """Return the channel of a room, if any."""
        return self._channels.get(room)

    def joined_with(self, join_ref: Ref) -> Channel | None:
        """Return the channel with this `join_ref`, if any."""
        found = (one for one in self._channels.values() if str(one.join_ref) == str(join_ref))
        return next(found, None)

    @property
    def are_full(self) -> bool:
        """Whether the channel limit is reached."""
        return len(self._channels) >= CHANNELS_MAX

    # Lifecycle.

    def open(self, topic: str, room: str, join_ref: Ref, ref: Ref) -> Channel:
        """Create a new incarnation of a channel."""
        channel = self._channels[room] = Channel(topic, room, join_ref, ref)
        return channel

    def subscribe(self, channel: Channel) -> None:
        """Subscribe the channel to the room's presence, starting with the next state."""
        channel.subscriber = self._rooms.open(self.namespace, channel.room)

    def close(self, channel: Channel, *, left: bool = False) -> list[ClientMessage | Talk]:
        """Remove the channel and return the messages that undo it in the machine.

        If the client has `left`, include `Unset` even if nothing is tracked: an earlier connection
        may have left an entry.
        """
        messages: list[ClientMessage | Talk] = []
        if left or channel.tracked is not None:
            messages.append(Unset(topic=channel.room))
        if channel.is_subscribed:
            messages.append(Unsub(topics=[channel.room]))
        if channel.is_listening:
            messages.append(Unlisten(topic=channel.room))
        self.forget(channel)
        return messages

    def forget(self, channel: Channel) -> None:
        """Remove the channel and its pending requests."""
        del self._channels[channel.room]
        if channel.subscriber is not None:
            self._rooms.release(channel.subscriber)
        self._pending = {
            request: pending
            for request, pending in self._pending.items()
            if pending.channel is not channel
        }

    def close_all(self) -> list[bytes]:
        """Remove all channels and return their `phx_close` frames. Clients do not rejoin these."""
        frames = [self.encode_close(channel) for channel in self._channels.values()]
        self.forget_all()
        return frames

    def end(self, channel: Channel, reason: str, notice: bytes) -> Turn:
        """Close a channel permanently. `notice` is the push that tells the client the reason."""
        # Answer a pending join. Otherwise the client would repeat the join after a timeout.
        is_joining = channel.missing > 0
        join = _Pending("join", channel, channel.ref)
        frames = self._reply(join, "error", {"reason": reason}) if is_joining else [notice]
        return Turn(frames=[*frames, self.encode_close(channel)], messages=self.close(channel))

    def force_rejoin(self, channel: Channel, reason: str) -> Turn:
        """End a channel in such a way that the client joins it again."""
        if self._quirks.stalls_on_error:
            return Turn(reconnect=reason)
        frame = error_frame(
            self.version, join_ref=channel.join_ref, topic=channel.topic, reason=reason
        )
        return Turn(frames=[frame], messages=self.close(channel))

    def lose_access(self, refusal: Err, notice: Callable[[Channel], bytes]) -> Turn:
        """Handle a revoked token or an ended permission.

        A channel that may no longer watch is closed. Otherwise a client with a revoked token would
        reconnect and join in a tight loop.
        """
        channel = self._channels.get(refusal.topic or "")
        if channel is not None and refusal.action is Action.JOIN:
            channel.tracked = None
        ended = [channel] if channel is not None and refusal.action is Action.WATCH else []
        turn = Turn()
        for one in (
            list(self._channels.values()) if refusal.code is ErrorCode.UNAUTHORIZED else ended
        ):
            closed = self.end(one, refusal.message, notice(one))
            turn.frames += closed.frames
            turn.messages += closed.messages
        return turn

    def forget_all(self) -> None:
        """Remove all channels."""
        for channel in list(self._channels.values()):
            self.forget(channel)

    def empty_all(self) -> list[bytes]:
        """Return the frames that empty the client's lists, which no diff will keep current."""
        rooms = [channel.room for channel in self._channels.values() if channel.is_synced]
        return [
            frame for room in rooms for frame in self.publish(Snap(topic=room, state=[])).frames
        ]

    def restore_all(self) -> list[ClientMessage | Talk]:
        """Return the messages that restore all channels for another user, without their metas."""
        messages: list[ClientMessage | Talk] = []
        for channel in self._channels.values():
            is_joining = self._cancel_join(channel)
            if channel.is_listening:
                request = self.ask("join", channel, channel.ref) if is_joining else None
                messages.append(Listen(id=request, topic=channel.room))
            if channel.is_subscribed:
                request = self.ask("join", channel, channel.ref) if is_joining else None
                messages.append(Sub(id=request, topics=[channel.room]))
            channel.tracked = None
        return messages

    def _cancel_join(self, channel: Channel) -> bool:
        """Drop the channel's pending join requests and return whether there were any."""
        requests = [
            request
            for request, pending in self._pending.items()
            if pending.channel is channel and pending.kind in _JOINING
        ]
        for request in requests:
            del self._pending[request]
        channel.missing = 0
        return bool(requests)

    # Pending requests.

    def ask(self, kind: Kind, channel: Channel, ref: Ref) -> int:
        """Allocate the id of a request. Its result becomes the reply to `ref`."""
        self._last_id += 1
        self._pending[self._last_id] = _Pending(kind, channel, ref)
        if kind in _JOINING:
            channel.missing += 1
        return self._last_id

    def granted(self, request: int, *, joined: object) -> Turn:
        """Handle a granted request. `joined` is the response to a completed join."""
        pending = self._pending.pop(request, None)
        if pending is None:
            return Turn()
        channel, response = pending.channel, _EMPTY_RESPONSE
        if pending.kind in _JOINING:
            channel.missing -= 1
            if channel.missing:
                return Turn()
            if channel.permit_refusal is not None:
                return self._refuse_join(pending, channel.permit_refusal)
            response = {"track": False} if channel.is_watch_only else joined
        return Turn(frames=self._reply(pending, "ok", response))

    def denied(self, request: int, refusal: Err) -> Turn:
        """Handle a refused request. A refused join removes the channel."""
        pending = self._pending.get(request)
        if pending is None:
            return Turn()
        channel = pending.channel
        if refusal.action is Action.JOIN:
            channel.tracked = None
        # The join's other requests are still to come, and they decide when to answer.
        if pending.kind == "join_permit":
            channel.permit_refusal = refusal.message
            return self.granted(request, joined=_EMPTY_RESPONSE)
        if pending.kind == "join" and refusal.action is Action.JOIN:
            channel.is_watch_only = True
            return self.granted(request, joined=_EMPTY_RESPONSE)
        del self._pending[request]
        if pending.kind == "join":
            return self._refuse_join(pending, channel.permit_refusal or refusal.message)
        if pending.kind == "untrack" and refusal.code is ErrorCode.NOT_JOINED:
            return Turn(frames=self._reply(pending, "ok", {}))
        return Turn(frames=self._reply(pending, "error", {"reason": refusal.message}))

    def _refuse_join(self, pending: _Pending, reason: str) -> Turn:
        frames = self._reply(pending, "error", {"reason": reason})
        return Turn(frames=frames, messages=self.close(pending.channel))

    # Frames.

    def publish(self, message: Snap | Diff) -> Turn:
        """Translate a room's snapshot or diff into pushes."""
        channel = self._channels.get(message.topic)
        if channel is None or channel.subscriber is None:
            return Turn()
        pushes = channel.subscriber.push(
            message, version=self.version, topic=channel.topic, quirks=self._quirks
        )
        if pushes and pushes[0][0] == STATE:
            channel.is_synced = True
        elif pushes and not channel.is_synced:
            # The client lacks the state for this diff. Make it rejoin to get one.
            return self.force_rejoin(channel, "out of step")
        return Turn(
            frames=[push_frame(self.version, channel.join_ref, shared) for _, shared in pushes]
        )

    def encode_push(self, channel: Channel, event: str, payload: object) -> bytes:
        """Return a push to one channel."""
        shared = tail(self.version, topic=channel.topic, event=event, payload=encode_json(payload))
        return push_frame(self.version, channel.join_ref, shared)

    def encode_close(self, channel: Channel) -> bytes:
        """Return the frame that closes a channel permanently."""
        return close_frame(self.version, join_ref=channel.join_ref, topic=channel.topic)

    def _reply(self, pending: _Pending, status: str, response: object) -> list[bytes]:
        """Return the reply to a pending request, if the client expects one."""
        if not _expects_reply(pending.ref, is_join=pending.kind in _JOINING):
            return []
        frame = reply_frame(
            self.version,
            join_ref=pending.channel.join_ref,
            ref=pending.ref,
            topic=pending.channel.topic,
            status=status,
            response=response,
        )
        return [frame]

    def accept(self, frame: Frame, channel: Channel | None = None) -> Turn:
        """Reply "ok" immediately."""
        return self._answer(frame, "ok", {}, channel)

    def refuse(self, frame: Frame, refused: FrameRefused, channel: Channel | None = None) -> Turn:
        """Reply with an error, if the client expects a reply."""
        turn = Turn()
        if _expects_reply(frame.ref, is_join=frame.event == JOIN):
            turn = self._answer(frame, "error", {"reason": refused.message}, channel)
        turn.refused = refused
        return turn

    def _answer(
        self, frame: Frame, status: str, response: dict[str, str], channel: Channel | None
    ) -> Turn:
        answer = reply_frame(
            self.version,
            join_ref=frame.join_ref if channel is None else channel.join_ref,
            ref=frame.ref,
            topic=frame.topic,
            status=status,
            response=response,
        )
        return Turn(frames=[answer])


def _expects_reply(ref: Ref, *, is_join: bool) -> bool:
    """Return whether the client expects a reply. Supabase's Kotlin client joins without a ref."""
    return is_join or ref is not None


def is_stale(frame: Frame, channel: Channel) -> bool:
    """Return whether the frame is for an earlier incarnation of the channel."""
    return frame.join_ref is not None and str(frame.join_ref) != str(channel.join_ref)


def join_ref_of(frame: Frame) -> Ref:
    """Return the `join_ref` of the incarnation that a join frame starts."""
    return frame.ref if frame.join_ref is None else frame.join_ref
