"""Validates the ids, texts and numbers of every client protocol, and refuses invalid frames.

Ids are normalised to Unicode NFC, so that spellings that look the same are equal. Control
characters are refused because ids appear in logs, tables and terminals.

Numbers must be readable by other clients: JSON has no limits, but parsers do.
"""

import json
import math
import unicodedata
from collections.abc import Mapping
from numbers import Integral, Real
from typing import Final

import msgspec

from presence_actors.core.entries import PROFILE_FIELD, Activities, Meta
from presence_actors.core.ids import SERVICE_USERS, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    ACTIVITIES_PER_SESSION_MAX,
    ACTIVITY_BYTES_MAX,
    ACTIVITY_NAME_CHARACTERS_MAX,
    BROADCAST_EVENT_BYTES_MAX,
    DETAILS_DEPTH_MAX,
    ID_CHARACTERS_MAX,
    PROFILE_BYTES_MAX,
)
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.errors import PresenceError

#: The message for a string that UTF-8 cannot encode.
LONE_SURROGATE: Final = (
    r"a string has half of a surrogate pair, such as \ud83d; write both halves, or the character"
)
#: An earlier time (1973) in a revocation was meant as a duration, and would refuse no token.
SECONDS_MIN: Final = 10**8
#: A later time (the year 10889) does not fit a stamp, and was meant in milliseconds.
SECONDS_MAX: Final = ((1 << 48) - 1) // 1_000


class FrameRefused(PresenceError):
    """A frame was refused and had no effect.

    Attributes:
        code: The machine-readable cause.
        message: A human-readable account of what is wrong, where, and what is allowed.
        id: The frame's request id, if it could be read.
        retry_after_ms: The delay after which the same frame may succeed.
        bearer: The user of a token that is refused only because it has expired.
    """

    definite = True

    def __init__(
        self,
        code: ErrorCode,
        message: str,
        id: int | str | None = None,  # noqa: A002  # its name on the wire
        *,
        retry_after_ms: int | None = None,
        bearer: Identity | None = None,
    ) -> None:
        super().__init__()
        self.code = code
        self.message = message
        self.id = id
        self.retry_after_ms = retry_after_ms
        self.bearer = bearer

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


def json_error_reason(data: str | bytes, error: Exception) -> str:
    """Return a clear reason for JSON that `msgspec` refused with `error`.

    `msgspec` reports a lone surrogate as truncated input, and NaN, which Python's `json` writes, as
    an invalid character.
    """
    constants: list[str] = []
    try:
        parsed = json.loads(data, parse_constant=constants.append)
        json.dumps(parsed, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        return LONE_SURROGATE
    except ValueError, RecursionError:
        pass
    return f"{constants[0]} is not a JSON value" if constants else str(error)


# --- ids and texts --------------------------------------------------------------------------------

ROOM: Final = "room:"
USER: Final = "user:"

#: Controls, lone surrogates, and the two separators that some terminals treat as a newline.
_FORBIDDEN: Final = frozenset({"Cc", "Cs", "Zl", "Zp"})


def identifier(text: str, *, what: str, characters_max: int = ID_CHARACTERS_MAX) -> str:
    """Validate an id and return its normalised form.

    >>> identifier("Zoe\u0308", what="user") == "Zo\u00eb"
    True

    Raises:
        FrameRefused: The id is empty, too long, or has a control character.
    """
    if not text:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{what} is empty; give 1 to {characters_max} characters"
        )
    if text.isascii() and text.isprintable() and len(text) <= characters_max:
        # Fast path: ASCII needs no normalisation, and `isprintable` is exact for it.
        return text
    return plain_text(text, what=what, characters_max=characters_max)


def user_id(text: str, *, what: str) -> UserId:
    """Validate the id of somebody who logs in, or whom a command is about.

    Raises:
        FrameRefused: The id is invalid, or is one of `SERVICE_USERS`.
    """
    if text in SERVICE_USERS:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"{what} is {text}, which the service keeps for itself; give the user another id; "
            "see CHANGELOG.md#rename-a-user-who-has-an-id-of-the-service",
        )
    return UserId(identifier(text, what=what))


def wall_of_seconds(name: str, seconds: float) -> WallMs:
    """Return a time that is given as in a token. Raise `FrameRefused` if it cannot be one."""
    if not SECONDS_MIN <= seconds <= SECONDS_MAX:
        mistake = "milliseconds" if seconds > SECONDS_MAX else "a duration"
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"{name} = {seconds:.15g}: give seconds since 1970 as in a token, such as 1764000000, "
            f"and not {mistake}; see CHANGELOG.md#give-each-duration-a-unit",
        )
    return WallMs(int(seconds * 1_000))


def plain_text(text: str, *, what: str, characters_max: int) -> str:
    """Validate a short human-readable text, possibly empty, and return it in NFC.

    Raises:
        FrameRefused: The text is too long or has a control character.
    """
    normal = unicodedata.normalize("NFC", text)
    if len(normal) > characters_max:
        raise FrameRefused(
            ErrorCode.TOO_LONG,
            f"{what} has {len(normal)} characters; at most {characters_max} are allowed",
        )
    if not _is_clean(normal):
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{what} has a control character; leave such characters out"
        )
    return normal


def check_event(name: str) -> None:
    """Raise `FrameRefused` if the event of a broadcast is too long."""
    if len(name.encode()) > BROADCAST_EVENT_BYTES_MAX:
        raise FrameRefused(
            ErrorCode.TOO_LONG,
            f"the event of a broadcast may have at most {BROADCAST_EVENT_BYTES_MAX} bytes",
        )


def room_topic(text: str, *, what: str = "topic") -> str:
    """Return the topic of a room that a client can join. The prefix is optional in `text`.

    >>> room_topic("lobby"), room_topic("room:lobby")
    ('room:lobby', 'room:lobby')

    Raises:
        FrameRefused: The name is invalid or is a user topic.
    """
    if text.startswith(USER):
        raise FrameRefused(
            ErrorCode.FORBIDDEN,
            f"{what} {text[:ID_CHARACTERS_MAX]!r} is a user topic, which only the gateway writes; "
            "name a room, or watch the user with sub",
        )
    return ROOM + identifier(text.removeprefix(ROOM), what=what)


def split_watched(topics: list[str], users: list[str]) -> tuple[list[str], list[str]]:
    """Return the rooms and the users of a subscription, in order and without duplicates.

    The topic ``user:alice`` means the user alice.

    >>> split_watched(["lobby", "user:bob"], ["alice"])
    (['room:lobby'], ['alice', 'bob'])

    Raises:
        FrameRefused: A room name or user id is invalid.
    """
    rooms: dict[str, None] = {}
    if not _are_plain(users):
        users = [identifier(user, what=f"users[{index}]") for index, user in enumerate(users)]
    user_ids = dict.fromkeys(users)
    for index, topic in enumerate(topics):
        what = f"topics[{index}]"
        if topic.startswith(USER):
            user_ids[identifier(topic.removeprefix(USER), what=what)] = None
        else:
            rooms[room_topic(topic, what=what)] = None
    return list(rooms), list(user_ids)


def _are_plain(ids: list[str]) -> bool:
    """Return whether all ids are valid ASCII, without a step in Python for each."""
    text, longest = "".join(ids), max(map(len, ids), default=0)
    return text.isascii() and text.isprintable() and all(ids) and longest <= ID_CHARACTERS_MAX


def _is_clean(text: str) -> bool:
    return text.isprintable() or not any(
        unicodedata.category(character) in _FORBIDDEN for character in text
    )


# --- numbers --------------------------------------------------------------------------------------

_INTEGER_MAX: Final = (1 << 63) - 1
#: Browsers silently round larger integers (RFC 8259, section 6).
_EXACT_MAX: Final = (1 << 53) - 1


def is_representable(value: object) -> bool:
    """Return whether a number is finite and fits in 64 bits. Return True for other types."""
    if isinstance(value, float):
        return math.isfinite(value)
    return not isinstance(value, int) or -_INTEGER_MAX <= value <= _INTEGER_MAX


def check_exact(value: object, request: int | str | None = None) -> None:
    """Refuse an integer that browsers in the same room would round.

    Raises:
        FrameRefused: The integer is out of range. The error has `request` as its id.
    """
    if isinstance(value, int) and not -_EXACT_MAX <= value <= _EXACT_MAX:
        raise FrameRefused(
            ErrorCode.BAD_FRAME,
            f"the number {str(value)[:20]} is beyond 2^53, where browsers lose precision; "
            "send it as a string",
            request,
        )


# --- JSON values ----------------------------------------------------------------------------------


def plain_value(value: object) -> object:
    """Convert what a framework has derived from a JSON type. This is an `enc_hook` for msgspec.

    Raises:
        TypeError: It is nothing of the kind.
    """
    # Django's lazy translations are no strings, but have all methods of one.
    if isinstance(value, str) or hasattr(value, "casefold"):
        return str.__str__(value if isinstance(value, str) else str(value))
    if isinstance(value, Real):
        return int(value) if isinstance(value, Integral) else float(value)
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


def with_whole_characters(value: Meta) -> Meta:
    r"""Replace the halves of characters that cutting a text in UTF-16 leaves.

    >>> with_whole_characters({"name": "Anna\ud83d"}) == {"name": "Anna\ufffd"}
    True
    """
    units = json.dumps(value, ensure_ascii=False).encode("utf-16", "surrogatepass")
    whole: Meta = json.loads(units.decode("utf-16", "replace"))
    return whole


def check_json(value: object, bytes_max: int, what: str) -> None:
    """Raise `FrameRefused` if a value is too long. It is measured as JSON in every encoding."""
    size = len(msgspec.json.encode(value))
    if size > bytes_max:
        raise FrameRefused(
            ErrorCode.TOO_LONG, f"{what} has {size} bytes; at most {bytes_max} are allowed"
        )


def check_profile(profile: Meta, what: str = PROFILE_FIELD) -> None:
    """Raise `FrameRefused` if a profile is too large, or if some client could not read it."""
    _check_details(profile, what)
    try:
        check_json(profile, PROFILE_BYTES_MAX, what)
    except FrameRefused as refused:
        longest = max(profile, key=lambda key: len(msgspec.json.encode(profile[key])))
        refused.message += f'; shorten or leave out "{longest:.40}"'
        raise


def check_activity(data: Meta) -> None:
    """Like `check_profile`, for the data of an activity."""
    _check_details(data, "the activity")
    check_json(data, ACTIVITY_BYTES_MAX, "the activity")


def activity_name(name: str) -> str:
    """Return the normalised name of an activity, or raise `FrameRefused`."""
    return identifier(name, what="the activity's name", characters_max=ACTIVITY_NAME_CHARACTERS_MAX)


def checked_activities(activities: Activities) -> Activities:
    """Return all activities of a session with normalised names, or raise `FrameRefused`."""
    if len(activities) > ACTIVITIES_PER_SESSION_MAX:
        raise FrameRefused(
            ErrorCode.TOO_MANY, f"a session may have {ACTIVITIES_PER_SESSION_MAX} activities"
        )
    for data in activities.values():
        check_activity(data)
    return {activity_name(name): data for name, data in activities.items()}


def _check_details(value: object, what: str, depth: int = 1) -> None:
    if not isinstance(value, dict | list | tuple):
        check_exact(value)
        if not is_representable(value):
            raise FrameRefused(ErrorCode.BAD_FRAME, f"{what} has a number that is NaN or infinite")
    elif depth > DETAILS_DEPTH_MAX:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, f"{what} is nested more than {DETAILS_DEPTH_MAX} levels deep"
        )
    else:
        for member in value.values() if isinstance(value, dict) else value:
            _check_details(member, what, depth + 1)
