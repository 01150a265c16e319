"""Validates Supabase broadcasts and encodes them for their recipients.

A JSON payload is delivered in text frames. A binary payload is delivered in binary frames, and only
to version 2 clients, because version 1 has no binary frames. So is JSON that a client cannot read
as text.

Each broadcast is encoded once: only the `join_ref` at the start of a text frame differs between
subscribers.
"""

from typing import Final, cast

import msgspec

from presence_actors.core.limits import BROADCAST_DEPTH_MAX, BROADCASTS_PER_SECOND_MAX
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import Broadcast, ErrorCode
from presence_actors.wire.stock.claims import check_readable, fields_of
from presence_actors.wire.stock.frames import (
    BROADCAST,
    NO_QUIRKS,
    TEXT_BYTES_MAX,
    BroadcastPayload,
    Quirks,
    Version,
    broadcast_frame,
    encode_json,
    tail,
)
from presence_actors.wire.validation import (
    ROOM,
    USER,
    FrameRefused,
    check_event,
    json_error_reason,
    room_topic,
)

PREFIX: Final = "realtime:"
#: The maximum number of broadcasts in one request. More get HTTP 400.
POSTED_MAX: Final = BROADCASTS_PER_SECOND_MAX

_DECODER: Final = msgspec.json.Decoder()
_ENVELOPE: Final = ("type", "event")
#: What the handlers of Supabase clients get as `meta`, with a message of an app server.
_FROM_BACKEND: Final = b'{"from_backend":true}'
_NO_PERSIST: Final = "persist is not supported: broadcasts are not stored"


def checked_broadcast(payload: object, *, topic: str) -> BroadcastPayload:
    """Validate the broadcast in the payload of a text or binary frame.

    JSON is re-encoded, so that recipients get nothing that their parsers may fail on.

    Raises:
        FrameRefused: The broadcast is invalid.
    """
    if isinstance(payload, BroadcastPayload):
        _check_options(_decoded(payload.metadata.encode() or b"{}", "the metadata"))
        broadcast = (
            payload
            if payload.binary
            else _json(payload.event, _decoded(payload.payload, "the payload"))
        )
    else:
        fields = fields_of(payload, "the payload of a broadcast")
        _check_options(fields)
        if isinstance(meta := fields.get("meta"), dict) and "from_backend" in meta:
            raise FrameRefused(ErrorCode.BAD_FRAME, "only the gateway sets meta.from_backend")
        event = fields.get("event")
        if not isinstance(event, str):
            raise FrameRefused(ErrorCode.BAD_FRAME, "the event of a broadcast must be a string")
        # The Flutter client puts the app's data beside `event`, and expects it there.
        data = {name: value for name, value in fields.items() if name not in _ENVELOPE}
        broadcast = _json(event, data.get("payload", data))
        if data.keys() - {"payload"}:
            whole = _json(event, {**fields, "type": BROADCAST}).payload
            broadcast = msgspec.structs.replace(broadcast, whole=whole)
    check_event(broadcast.event)
    if broadcast.binary and len(topic.encode()) > TEXT_BYTES_MAX:
        raise FrameRefused(
            ErrorCode.TOO_LONG,
            f"a binary broadcast requires a topic of at most {TEXT_BYTES_MAX} bytes",
        )
    return broadcast


def decode_broadcasts(body: bytes) -> list[Broadcast]:
    """Decode the broadcasts in a request body: ``{"messages": [{topic, event, payload}]}``.

    Raises:
        FrameRefused: Any broadcast is invalid. None is sent in that case.
    """
    messages = fields_of(_decoded(body, "the body"), "the body").get("messages")
    if not isinstance(messages, list) or not 0 < len(messages) <= POSTED_MAX:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the body must have a list of 1 to {POSTED_MAX} messages"
        )
    broadcasts: list[Broadcast] = []
    for message in messages:
        fields = fields_of(message, "a message")
        topic = fields.get("topic")
        if not isinstance(topic, str):
            raise FrameRefused(ErrorCode.BAD_FRAME, "the topic of a message must be a string")
        sent = {name: fields[name] for name in ("event", "payload") if name in fields}
        _check_options(fields)
        broadcasts.append(broadcast_of(topic, sent))
    return broadcasts


def channel_room(name: str) -> str:
    """Return the room for a channel name.

    Supabase clients have no user topics, so `user:42` is an ordinary room name.

    >>> channel_room("lobby"), channel_room("room:lobby"), channel_room("user:42")
    ('room:lobby', 'room:lobby', 'room:user:42')

    Raises:
        FrameRefused: The name is invalid.
    """
    return room_topic(ROOM + name if name.startswith(USER) else name)


def broadcast_of(topic: str, payload: object) -> Broadcast:
    """Build a broadcast that is sent without joining a channel. The topic's prefix is optional.

    Raises:
        FrameRefused: The broadcast is invalid.
    """
    name = topic.removeprefix(PREFIX)
    broadcast = checked_broadcast(payload, topic=PREFIX + name)
    return Broadcast(
        topic=channel_room(name),
        event=broadcast.event,
        payload=broadcast.payload,
        binary=broadcast.binary,
    )


def _check_options(fields: object) -> None:
    """Raise `FrameRefused` if the client requests an unsupported option."""
    options = cast("dict[str, object]", fields) if isinstance(fields, dict) else {}
    if options.get("persist") not in (None, False, "false"):
        raise FrameRefused(ErrorCode.BAD_FRAME, _NO_PERSIST)


def _decoded(data: bytes, what: str) -> object:
    try:
        return _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        reason = f"{what} of the broadcast is not valid JSON: {json_error_reason(data, error)}"
        raise FrameRefused(ErrorCode.BAD_FRAME, reason) from error


def _json(event: str, payload: object) -> BroadcastPayload:
    # The payload may be a scalar, so wrap it in a list and allow one more level.
    check_readable([payload], "a broadcast", depth_max=BROADCAST_DEPTH_MAX + 1)
    try:
        event.encode()
        return BroadcastPayload(event, encode_json(payload), binary=False)
    except (UnicodeError, ValueError) as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, "the broadcast is not UTF-8") from error


class BroadcastCache:
    """Caches the encodings of the latest broadcast for all connections of a gateway."""

    def __init__(self) -> None:
        self._last: Said | None = None
        self._encoded: dict[tuple[Version, str, Quirks], bytes] = {}

    def frame(
        self, broadcast: Said, *, version: Version, topic: str, quirks: Quirks = NO_QUIRKS
    ) -> bytes | None:
        """Encode a broadcast for this version and topic spelling. Return None if impossible.

        The result is a whole frame if `goes_binary`, and else the shared part, which `push_frame`
        completes.
        """
        if goes_binary(broadcast, quirks) and (
            version is Version.V1 or len(topic.encode()) > TEXT_BYTES_MAX
        ):
            return None  # The sender may use a shorter spelling of the topic.
        if broadcast is not self._last:
            self._last, self._encoded = broadcast, {}
        key = (version, topic, quirks)
        encoded = self._encoded.get(key)
        if encoded is None:
            encoded = self._encoded[key] = _encode(broadcast, *key)
        return encoded


def goes_binary(broadcast: Said, quirks: Quirks) -> bool:
    """Return whether a client needs this broadcast in a binary frame."""
    return broadcast.binary or (quirks.objects_only and not broadcast.payload.startswith(b"{"))


def _encode(broadcast: Said, version: Version, topic: str, quirks: Quirks) -> bytes:
    if goes_binary(broadcast, quirks):
        return broadcast_frame(
            topic=topic,
            event=broadcast.event,
            payload=broadcast.payload,
            is_json=not broadcast.binary,
            metadata=_FROM_BACKEND if broadcast.from_backend else b"",
        )
    if broadcast.whole and not quirks.payload_only:
        return tail(version, topic=topic, event=BROADCAST, payload=broadcast.whole)
    pieces = (
        b'{"type":"broadcast","event":',
        encode_json(broadcast.event),
        b',"payload":',
        broadcast.payload,
        b',"meta":%b}' % _FROM_BACKEND if broadcast.from_backend else b"}",
    )
    return tail(version, topic=topic, event=BROADCAST, payload=b"".join(pieces))
