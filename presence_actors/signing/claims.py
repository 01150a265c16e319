"""The claims that an issuer writes into tokens and permits, and the rules that they must meet."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.core.grants import Grants, Names
from presence_actors.core.ids import Namespace
from presence_actors.core.limits import PERMISSION_MS_MAX
from presence_actors.wire.validation import ROOM, identifier, plain_value, room_topic

__all__ = [
    "AUDIENCE",
    "DEFAULT_NAMESPACE",
    "KEEP_CLAIM",
    "LIFETIME_RULE",
    "NAMESPACE_RULE",
    "VISIBLE_CLAIM",
    "PermissionClaims",
    "is_namespace",
    "named_rooms",
    "permission_claims",
]

LIFETIME_RULE: Final = (
    f"permits and tokens with permissions live at most {PERMISSION_MS_MAX // 86_400_000} days"
)

AUDIENCE: Final = "presence"
#: No key of `rooms`, since that would restrict a token.
KEEP_CLAIM: Final = "presence_keep"
VISIBLE_CLAIM: Final = "presence_visible_in"
DEFAULT_NAMESPACE: Final = Namespace("default")
_NAMESPACE_CHARACTERS: Final = frozenset(
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-"
)
_NAMESPACE_CHARACTERS_MAX: Final = 64
NAMESPACE_RULE: Final = f"1 to {_NAMESPACE_CHARACTERS_MAX} of A-Z a-z 0-9 _ . -"


class Rooms(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The claim ``rooms``. An unknown key is refused: it may be a misspelt permission."""

    join: tuple[str, ...] = ()
    watch: tuple[str, ...] = ()
    say: tuple[str, ...] = ()


class PermissionClaims(msgspec.Struct, frozen=True, kw_only=True):
    """Both claims. A missing one is `UNSET`; null is malformed, so it never opens everything."""

    rooms: Rooms | UnsetType = UNSET
    users: tuple[str, ...] | UnsetType = UNSET

    def grants(self, names: Callable[[Iterable[str]], Names]) -> Grants | None:
        """Return what the claims open, or None if both are missing.

        Args:
            names: `Names.matching` for a login token, `Names.literal` for a permit.

        Raises:
            FrameRefused: A name is invalid.
        """
        if self.rooms is UNSET and self.users is UNSET:
            return None
        rooms = Rooms() if self.rooms is UNSET else self.rooms
        users = () if self.users is UNSET else self.users
        return Grants(
            join=names(named_rooms(rooms.join, "rooms.join")),
            watch=names(named_rooms(rooms.watch, "rooms.watch")),
            say=names(named_rooms(rooms.say, "rooms.say")),
            users=names(identifier(one, what=f"users[{i}]") for i, one in enumerate(users)),
        )


def permission_claims(
    join: Iterable[str] | None,
    watch: Iterable[str] | None,
    say: Iterable[str] | None,
    users: Iterable[str] | None,
) -> dict[str, object]:
    """Return the claims for a new token or permit. An empty list is a claim, and None is not.

    Raises:
        FrameRefused: A name is invalid.
        TypeError: A list is given as one string.
    """
    if any(isinstance(names, str) for names in (join, watch, say, users)):
        raise TypeError("join, watch, say and users are lists of names, and not strings")
    rooms = Rooms(tuple(join or ()), tuple(watch or ()), tuple(say or ()))
    claims = PermissionClaims(
        rooms=UNSET if join is None and watch is None and say is None else rooms,
        users=UNSET if users is None else tuple(users),
    )
    claims.grants(Names.literal)
    plain: dict[str, object] = msgspec.to_builtins(claims, enc_hook=plain_value)
    return plain


def named_rooms(written: Iterable[str], claim: str) -> list[str]:
    """Return the names of the rooms in a claim, without a prefix.

    Raises:
        FrameRefused: A name is invalid.
        TypeError: The list is given as one string.
    """
    if isinstance(written, str):
        raise TypeError(f"{claim.removeprefix('presence_')} is a list of names, and not a string")
    return [
        room_topic(one, what=f"{claim}[{i}]").removeprefix(ROOM) for i, one in enumerate(written)
    ]


def is_namespace(namespace: str) -> bool:
    """Return whether a text meets `NAMESPACE_RULE`."""
    return 0 < len(namespace) <= _NAMESPACE_CHARACTERS_MAX and _NAMESPACE_CHARACTERS.issuperset(
        namespace
    )
