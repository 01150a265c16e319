"""Decodes the JSON bodies of HTTP requests and validates them like the equivalent frames.

Unlike a frame, a body with an unknown field is refused. A typo in a handwritten request is then
reported immediately, and no request is applied in part.
"""

from __future__ import annotations

import json
from typing import Final, TypeVar, cast

import msgspec

from presence_actors.config import parse_duration
from presence_actors.core.commands import Publish, http_session_id
from presence_actors.core.ids import SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    CLIENT_FRAME_BYTES_MAX,
    HTTP_LEASE_MS_MAX,
    HTTP_LEASE_MS_MIN,
    ID_CHARACTERS_MAX,
    ROOMS_PER_SESSION_MAX,
    TEXT_CHARACTERS_MAX,
)
from presence_actors.core.values import Meta
from presence_actors.core.vocabulary import ErrorCode, Hello, Intent, Set
from presence_actors.errors import ConfigError
from presence_actors.wire.identifiers import plain_text
from presence_actors.wire.native import decode_client, encode_client
from presence_actors.wire.native_messages import DuplicateField, unique_fields
from presence_actors.wire.refusals import FrameRefused, json_error_reason

__all__ = [
    "HeartbeatBody",
    "IntentBody",
    "PresenceBody",
    "decode_body",
    "duration_ms_of",
    "heartbeat_of",
    "intent_of",
    "is_ref",
    "kick_text",
    "presence_of",
    "ref_of",
    "session_named",
]

Body = TypeVar("Body", bound=msgspec.Struct)

_REF_CHARACTERS: Final = 16
#: A number without a unit is in milliseconds. Below this it is refused as meant in seconds.
_BARE_MS_MIN: Final = 1_000
#: The start of `msgspec`'s error for an unknown field.
_UNKNOWN: Final = "Object contains unknown field"


class PresenceBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete presence of a device without a socket. Omitted fields take their defaults."""

    rooms: dict[str, Meta] = {}
    status: str = "online"
    device: str = "web"
    #: How long the presence lasts without renewal, such as `90s`. Default: three heartbeats.
    lease: str | None = None


class HeartbeatBody(PresenceBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete presence of a device without a socket, sent by the device itself."""

    #: A stable name that distinguishes the device from the user's other devices.
    session: str


class IntentBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The status that a user shows on all devices. An empty status clears the intent."""

    status: str
    text: str = ""
    emoji: str = ""
    #: The expiry: either a time (`until`) or a duration such as `30m` (`for`).
    until: int | None = None
    lasting: str | None = msgspec.field(default=None, name="for")


def decode_body(data: bytes, kind: type[Body]) -> Body:
    """Decode a body of the given type.

    Raises:
        FrameRefused: The body is invalid or too big.
    """
    if len(data) > CLIENT_FRAME_BYTES_MAX:
        raise FrameRefused(
            ErrorCode.TOO_BIG,
            f"the body exceeds the limit of {CLIENT_FRAME_BYTES_MAX} bytes",
        )
    if not data.strip():
        raise FrameRefused(ErrorCode.BAD_FRAME, "the body is empty; it must be JSON")
    try:
        body = msgspec.json.decode(data, type=kind)
        json.loads(data, object_pairs_hook=unique_fields)
    except DuplicateField as duplicate:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"the body: the field {duplicate} appears twice"
        ) from duplicate
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        reason = f"the body: {json_error_reason(data, error)}"
        if _UNKNOWN in reason:
            reason += f"; expected one of {', '.join(kind.__struct_encode_fields__)}"
        raise FrameRefused(ErrorCode.BAD_FRAME, reason) from error
    return body


def presence_of(body: PresenceBody, user: UserId, session: str, *, lease_ms: int) -> Publish:
    """Convert a presence body to a `Publish` command.

    Args:
        body: The device's presence.
        user: The device's user.
        session: The device's session name.
        lease_ms: The lease to use if the body gives none.

    Raises:
        FrameRefused: The body or the session name is invalid.
    """
    if len(body.rooms) > ROOMS_PER_SESSION_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY,
            f"{len(body.rooms)} rooms; at most {ROOMS_PER_SESSION_MAX} are allowed",
        )
    hello = Hello(session=SessionId(session), device=body.device, status=body.status)
    checked = cast("Hello", decode_client(encode_client(hello)))
    rooms: dict[str, Meta] = {}
    for name, meta in body.rooms.items():
        found = cast("Set", decode_client(encode_client(Set(topic=name, meta=meta))))
        if str(found.topic) in rooms:
            raise FrameRefused(ErrorCode.BAD_FRAME, f"the room {found.topic} is named twice")
        rooms[str(found.topic)] = found.meta or {}
    if body.lease is not None:
        lease_ms = duration_ms_of("lease", body.lease)
        if not HTTP_LEASE_MS_MIN <= lease_ms <= HTTP_LEASE_MS_MAX:
            raise FrameRefused(
                ErrorCode.BAD_FRAME,
                f"lease is {lease_ms} ms; give {HTTP_LEASE_MS_MIN} to {HTTP_LEASE_MS_MAX} ms",
            )
    session_id = http_session_id(str(checked.session))
    return Publish(user, session_id, checked.status, checked.device, rooms, lease_ms)


def session_named(name: str) -> SessionId:
    """Return the id of the HTTP session with this name.

    Raises:
        FrameRefused: The name is invalid.
    """
    hello = cast("Hello", decode_client(encode_client(Hello(session=SessionId(name)))))
    return http_session_id(str(hello.session))


def heartbeat_of(body: HeartbeatBody, user: UserId, *, lease_ms: int) -> Publish:
    """Convert a device's own heartbeat to a `Publish` command.

    Raises:
        FrameRefused: The body is invalid.
    """
    return presence_of(body, user, body.session, lease_ms=lease_ms)


def intent_of(body: IntentBody, wall: WallMs) -> Intent:
    """Convert a body to an `Intent`.

    Raises:
        FrameRefused: The body is invalid.
    """
    until = body.until
    if body.lasting is not None:
        if until is not None:
            raise FrameRefused(ErrorCode.BAD_FRAME, "give until, or for, not both")
        until = wall + _duration_ms(body.lasting)
    intent = Intent(status=body.status, text=body.text, emoji=body.emoji, until=until)
    return cast("Intent", decode_client(encode_client(intent)))


def kick_text(text: str | None) -> str:
    """Validate the reason that is shown to a kicked user.

    Raises:
        FrameRefused: The text is too long or has a control character.
    """
    return plain_text(text or "", what="reason", characters_max=TEXT_CHARACTERS_MAX)


def is_ref(text: str) -> bool:
    """Return whether the text has the format of an entry's ref."""
    return len(text) == _REF_CHARACTERS and set(text) <= set("0123456789abcdef")


def ref_of(text: str) -> str:
    """Validate an entry's ref, in the format that responses use.

    Raises:
        FrameRefused: The text is not a ref.
    """
    if not is_ref(text):
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"{text[:ID_CHARACTERS_MAX]!r} is not a valid ref; give an entry's ref, such as "
            "0123456789abcdef",
        )
    return text


def duration_ms_of(name: str, text: str) -> int:
    """Parse a duration in a request and return it in milliseconds.

    Raises:
        FrameRefused: The text is not a duration.
    """
    try:
        return parse_duration(name, text[:40])
    except ConfigError as error:
        raise FrameRefused(ErrorCode.BAD_FRAME, str(error)) from error


def _duration_ms(text: str) -> int:
    span_ms = duration_ms_of("for", text)
    if text.strip().isdigit() and 0 < span_ms < _BARE_MS_MIN:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"for = {text!r}: is in milliseconds; for seconds give {text}s"
        )
    return span_ms
