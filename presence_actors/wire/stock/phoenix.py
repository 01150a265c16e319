"""The dialog with a client of Phoenix Channels.

A channel is a room: join maps to `Set` and `Sub`, track to `Set`, untrack to `Unset`, and leave to
`Unset` and `Unsub`. A join is answered once the machine has granted both requests. `presence_state`
follows on the next tick, like every snapshot, and later diffs apply to it. A client that may watch
a room but not join it gets a channel that only watches.

The client stores no session id, so it is a guest (core/gateway/sessions/guest_slots.py). It is
introduced to the machine at its first join, because that join's meta helps to distinguish its tabs.

docs/clients/phoenix.md lists what is supported.
"""

from presence_actors.core.entries import Meta
from presence_actors.core.grants import Action
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import Err, Set, Sub, Unset, Unsub
from presence_actors.wire.stock.channels import Channel, Introduction, Turn
from presence_actors.wire.stock.claims import checked_meta, fields_of
from presence_actors.wire.stock.dialog import ChannelDialog, without_prefix
from presence_actors.wire.stock.frames import Frame
from presence_actors.wire.validation import ROOM, FrameRefused, room_topic


class PhoenixDialog(ChannelDialog):
    """Keeps the protocol state of one Phoenix connection."""

    def on_broadcast(self, _broadcast: Said) -> Turn:
        """Ignore a broadcast, since this protocol does not deliver them."""
        return Turn()

    def close_code(self, code: int) -> int:
        """Keep the code. After 1013, the Python client would wait beyond its grace period."""
        return code

    def _route(self, frame: Frame) -> tuple[Frame, Channel | None]:
        channel = self._channels.get(frame.topic)
        if channel is not None or frame.topic.isascii() or not frame.topic.startswith(ROOM):
            return frame, channel
        try:
            return frame, self._channels.get(room_topic(frame.topic))
        except FrameRefused:
            return frame, None

    def _push(self, frame: Frame, channel: Channel) -> Turn:
        match frame.event:
            case "track":
                return self._track(frame, channel, frame.payload)
            case "untrack":
                return self._untrack(frame, channel)
            case _:
                return super()._push(frame, channel)

    def _join(self, frame: Frame) -> Turn:
        if not frame.topic.startswith(ROOM):
            raise without_prefix(frame.topic, ROOM)
        room = room_topic(frame.topic)
        params = fields_of(frame.payload, "the payload of a join")
        meta = checked_meta(params.get("meta", self._claims.meta))
        permit = self._permit_in(params)
        old = self._replaced_by_join(room)

        channels = self._channels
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

    def _introduction(self, room: str, meta: Meta) -> Introduction | None:
        if self._introduced:
            return None
        self._introduced = True
        return Introduction(
            family=self._claims.family(), device=self._claims.device, topic=room, meta=meta
        )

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
