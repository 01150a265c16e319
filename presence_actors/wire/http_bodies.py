"""Decodes the JSON bodies of HTTP requests and validates them like the equivalent frames.

Unlike a frame, a body with an unknown field is refused. A typo in a handwritten request is then
reported immediately, and no request is applied in part.
"""

import codecs
import contextlib
import json
from typing import Final, Literal, cast

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.config import parse_duration
from presence_actors.core.commands import (
    ChangeStatuses,
    Hide,
    Publish,
    Revoke,
    RevokeToken,
    SetActivity,
    WhenGone,
    http_session_id,
)
from presence_actors.core.entries import Activities, Meta
from presence_actors.core.grants import GROUP
from presence_actors.core.ids import SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    BLOCKS_PER_COMMAND_MAX,
    CLIENT_FRAME_BYTES_MAX,
    HTTP_LEASE_MS_MAX,
    HTTP_LEASE_MS_MIN,
    ID_CHARACTERS_MAX,
    QUERY_TOPICS_MAX,
    ROOMS_PER_SESSION_MAX,
    TEXT_CHARACTERS_MAX,
)
from presence_actors.core.vocabulary import Amend, ErrorCode, Hello, Intent, Set
from presence_actors.errors import ConfigError
from presence_actors.wire.native import decode_client, encode_client
from presence_actors.wire.native_messages import DuplicateField, unique_fields
from presence_actors.wire.validation import (
    FrameRefused,
    activity_name,
    check_activity,
    check_profile,
    checked_activities,
    identifier,
    json_error_reason,
    plain_text,
    room_topic,
    user_id,
    wall_of_seconds,
)

LastSeenFor = Literal["everybody", "nobody"]

STATUSES_OF_MANY: Final = ("online", "away", "dnd")
_REF_CHARACTERS: Final = 16
TOKEN_ID_CHARACTERS_MAX: Final = 256
#: The start of `msgspec`'s error for an unknown field.
_UNKNOWN: Final = "Object contains unknown field"


class _DeviceBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    rooms: dict[str, Meta] = {}
    status: str = "online"
    device: str = "web"
    #: How long the presence lasts without renewal, such as `90s`. Default: three heartbeats.
    lease: str | None = None
    activities: Activities = {}


class PresenceBody(_DeviceBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete presence of a device without a socket. Omitted fields take their defaults."""

    #: Only an app server can give one. A device has the profile of its token.
    profile: Meta | None = None


class HeartbeatBody(_DeviceBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The complete presence of a device without a socket, sent by the device itself."""

    #: A stable name that distinguishes the device from the user's other devices.
    session: str


class IntentBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The status that a user shows on all devices. `online` and an empty one stand for none.

    An empty status with a text, an emoji or an expiry leaves her `invisible`.
    """

    status: str
    text: str = ""
    emoji: str = ""
    #: The expiry: either a time (`until`) or a duration such as `30m` (`for`).
    until: int | None = None
    lasting: str | None = msgspec.field(default=None, name="for")


class IntentChangeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change that keeps an intent's status, its expiry, and a field that is omitted here."""

    text: str | UnsetType = UNSET
    emoji: str | UnsetType = UNSET


class IntentsBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A status for many users. `online` stands for none. Its expiry ends no text."""

    users: list[str]
    status: str
    #: The expiry: either a time (`until`) or a duration such as `10h` (`for`).
    until: int | None = None
    lasting: str | None = msgspec.field(default=None, name="for")


class ActivityBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a user is doing. It needs an end within 30 days: a time (`until`) or a span (`for`)."""

    data: Meta = {}
    until: int | None = None
    lasting: str | None = msgspec.field(default=None, name="for")
    #: Whether it also shows while the user is `offline`.
    offline: bool = False


class TriggerBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The absence to await: of a user from a room or from all devices, or of all from a room."""

    # Null is refused. Otherwise a caller's missing user would wait for the whole room.
    user: str | UnsetType = UNSET
    room: str | UnsetType = UNSET
    #: For how long, with a unit.
    after: str = "15s"


class BackBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The arrival to await: of a user in a room or at a device, or of anybody in a room."""

    # Null is refused, as in `TriggerBody`.
    user: str | UnsetType = UNSET
    room: str | UnsetType = UNSET


class BlocksBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The watchers to hide a user from, and the watchers to show the user to again."""

    add: list[str] = []
    remove: list[str] = []


class PrivacyBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The audience of a user's last-seen time."""

    last_seen: LastSeenFor


class RevocationBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The tokens and permits to refuse: by `user`, by `issued_before`, by both, or by `jti`.

    `room` or `group`, and `users`, limit this to what they name, and match like a token's claims.
    They need a `user`, and a `jti` needs its `exp`. Times are seconds since 1970.
    """

    # Null is refused. Otherwise a caller's missing user would revoke a whole namespace.
    user: str | UnsetType = UNSET
    room: str | UnsetType = UNSET
    group: str | UnsetType = UNSET
    users: list[str] | UnsetType = UNSET
    issued_before: float | UnsetType = UNSET
    jti: str | int | UnsetType = UNSET
    exp: float | UnsetType = UNSET


def without_mark(body: bytes) -> bytes:
    """Return a body that starts with a byte-order mark, as from Windows, in plain UTF-8."""
    if body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with contextlib.suppress(UnicodeError):
            return body.decode("utf-16").encode()
    return body.removeprefix(codecs.BOM_UTF8)


def decode_body[Body: msgspec.Struct](
    data: bytes, kind: type[Body], bytes_max: int = CLIENT_FRAME_BYTES_MAX
) -> Body:
    """Decode a body of the given type.

    Raises:
        FrameRefused: The body is invalid or too big.
    """
    if len(data) > bytes_max:
        raise FrameRefused(ErrorCode.TOO_BIG, f"the body exceeds the limit of {bytes_max} bytes")
    data = without_mark(data)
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


def presence_of(body: _DeviceBody, user: UserId, session: str, *, lease_ms: int) -> Publish:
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
    profile = body.profile if isinstance(body, PresenceBody) else None
    if profile:
        check_profile(profile, "profile")
    activities = checked_activities(body.activities)
    return Publish(
        user, session_id, checked.status, checked.device, rooms, lease_ms, profile, activities
    )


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
    until = _end_of(body, wall)
    # A body always has a status, so an empty one beside a text names none.
    status = body.status or (None if body.text or body.emoji or until is not None else "")
    intent = Intent(status=status, text=body.text, emoji=body.emoji, until=until)
    return cast("Intent", decode_client(encode_client(intent)))


def statuses_of(body: IntentsBody, wall: WallMs) -> ChangeStatuses:
    """Convert a body to a `ChangeStatuses` command.

    Raises:
        FrameRefused: The body is invalid.
    """
    if body.status not in STATUSES_OF_MANY:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"status = {body.status[:40]!r}: give away, dnd, or online for none; "
            "set invisible for each user by herself",
        )
    if not body.users:
        raise FrameRefused(ErrorCode.BAD_FRAME, "users is empty; name at least one")
    if len(body.users) > QUERY_TOPICS_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{len(body.users)} users; at most {QUERY_TOPICS_MAX} are allowed"
        )
    intent = Intent(status=body.status, until=_end_of(body, wall))
    decode_client(encode_client(intent))  # Refuses a time in another unit.
    users = (user_id(name, what=f"users[{i}]") for i, name in enumerate(body.users))
    until = WallMs(intent.until) if intent.chosen and intent.until is not None else None
    return ChangeStatuses(list(dict.fromkeys(users)), intent.chosen, until)


def activity_of(body: ActivityBody, user: UserId, name: str, wall: WallMs) -> SetActivity:
    """Convert a body to a `SetActivity` command.

    Raises:
        FrameRefused: The body or the name is invalid.
    """
    until = _end_of(body, wall)
    if until is None:
        raise FrameRefused(ErrorCode.BAD_FRAME, "an activity needs an end: give until, or for")
    decode_client(encode_client(Intent(until=until)))  # Refuses a time in another unit.
    check_activity(body.data)
    return SetActivity(user, activity_name(name), body.data, WallMs(until), body.offline)


def _end_of(body: IntentBody | IntentsBody | ActivityBody, wall: WallMs) -> int | None:
    if body.lasting is None:
        return body.until
    if body.until is not None:
        raise FrameRefused(ErrorCode.BAD_FRAME, "give until, or for, not both")
    return wall + duration_ms_of("for", body.lasting)


def trigger_of(body: TriggerBody, name: str) -> WhenGone:
    """Convert a body to a `WhenGone` command.

    Raises:
        FrameRefused: The body or the id is invalid.
    """
    return WhenGone(
        identifier(name, what="the trigger's id"),
        None if body.user is UNSET else UserId(identifier(body.user, what="user")),
        None if body.room is UNSET else room_topic(body.room, what="room"),
        duration_ms_of("after", body.after),
    )


def back_of(body: BackBody, name: str) -> WhenGone:
    """Convert a body to the command for a trigger that waits for an arrival.

    Raises:
        FrameRefused: The body or the id is invalid.
    """
    command = trigger_of(TriggerBody(user=body.user, room=body.room), name)
    return msgspec.structs.replace(command, after_ms=0, is_back=True)


def change_of(body: IntentChangeBody) -> Amend:
    """Convert a body to an `Amend`.

    Raises:
        FrameRefused: The body is invalid.
    """
    return cast("Amend", decode_client(encode_client(Amend(**msgspec.to_builtins(body)))))


def watcher_of(name: str, user: UserId, *, what: str = "watcher") -> UserId:
    """Validate the watcher of a block.

    Raises:
        FrameRefused: The name is invalid, or is that of the hidden user.
    """
    watcher = UserId(identifier(name, what=what))
    if watcher == user:
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{what}: a user cannot be hidden from themselves")
    return watcher


def blocks_of(body: BlocksBody, user: UserId) -> tuple[Hide, Hide]:
    """Convert a body to the command that sets blocks and the command that lifts blocks.

    Raises:
        FrameRefused: The body names no watcher, too many, an invalid one, or one in both lists.
    """
    count = len(body.add) + len(body.remove)
    if not count:
        raise FrameRefused(ErrorCode.BAD_FRAME, "name at least one watcher in add or remove")
    if count > BLOCKS_PER_COMMAND_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{count} watchers; at most {BLOCKS_PER_COMMAND_MAX} are allowed"
        )
    add, remove = (
        dict.fromkeys(watcher_of(name, user, what=f"{field}[{i}]") for i, name in enumerate(names))
        for field, names in (("add", body.add), ("remove", body.remove))
    )
    for watcher in add:
        if watcher in remove:
            raise FrameRefused(ErrorCode.BAD_FRAME, f"{watcher!r} is in both add and remove")
    return Hide(user, list(add)), Hide(user, list(remove), hidden=False)


def revocation_of(body: RevocationBody) -> Revoke | RevokeToken:
    """Convert a body to a revocation.

    Raises:
        FrameRefused: A field is invalid, or the fields do not describe one revocation.
    """
    if body.jti is not UNSET or body.exp is not UNSET:
        return _token_revocation_of(body)
    topic = _revoked_topic(body)
    if body.user is UNSET and body.users is not UNSET:
        raise FrameRefused(ErrorCode.BAD_FRAME, "users requires user, who may no longer watch them")
    if body.user is UNSET and body.issued_before is UNSET:
        raise FrameRefused(ErrorCode.BAD_FRAME, "give user, issued_before, or jti with exp")
    return Revoke(
        None if body.user is UNSET else user_id(body.user, what="user"),
        None
        if body.issued_before is UNSET
        else wall_of_seconds("issued_before", body.issued_before),
        topic,
        [] if body.users is UNSET else _watched_users(body.users),
    )


def _revoked_topic(body: RevocationBody) -> str | None:
    if body.room is not UNSET and body.group is not UNSET:
        raise FrameRefused(ErrorCode.BAD_FRAME, "give room, or group, not both")
    if body.user is UNSET and (body.room is not UNSET or body.group is not UNSET):
        what = "room" if body.group is UNSET else "group"
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{what} requires user")
    if body.group is not UNSET:
        return GROUP + identifier(body.group, what="group")
    return None if body.room is UNSET else room_topic(body.room, what="room")


def _watched_users(names: list[str]) -> list[UserId]:
    if not names:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, "users is empty; name a user, or leave it out to revoke everything"
        )
    if len(names) > BLOCKS_PER_COMMAND_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"{len(names)} users; at most {BLOCKS_PER_COMMAND_MAX} are allowed"
        )
    users = (UserId(identifier(name, what=f"users[{i}]")) for i, name in enumerate(names))
    return list(dict.fromkeys(users))


def _token_revocation_of(body: RevocationBody) -> RevokeToken:
    if body.jti is UNSET or body.exp is UNSET:
        raise FrameRefused(ErrorCode.BAD_FRAME, "give both jti and exp, as they are in the token")
    if body != RevocationBody(jti=body.jti, exp=body.exp):
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            "jti names one token; leave out user, room, group, users and issued_before",
        )
    # Not normalised, since the claim is not.
    token_id = str(body.jti)
    if not 0 < len(token_id) <= TOKEN_ID_CHARACTERS_MAX or not token_id.isprintable():
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"jti must have 1 to {TOKEN_ID_CHARACTERS_MAX} printable characters; "
            "revoke other tokens by user",
        )
    return RevokeToken(token_id, wall_of_seconds("exp", body.exp))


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
