"""The claims that an issuer writes into tokens and permits, and the rules that they must meet."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.core.grants import Grants, Names
from presence_actors.core.limits import PERMISSION_MS_MAX
from presence_actors.wire.validation import ROOM, identifier, room_topic

LIFETIME_RULE: Final = (
    f"permits and tokens with permissions live at most {PERMISSION_MS_MAX // 86_400_000} days"
)

AUDIENCE: Final = "presence"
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


class Literals(Rooms, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The claim ``presence_literal``: further names for each list, in which `*` is a character.

    A gateway of 0.5.0 skips it, and so opens less.
    """

    users: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    keep: tuple[str, ...] = ()
    visible_in: tuple[str, ...] = ()


_NO_LITERALS: Final = Literals()
_NO_NAMES: Final = Names()
_Reading = Callable[[Iterable[str]], Names]


class PermissionClaims(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The claims with names. A missing one is `UNSET`; null is malformed, so it never opens all.

    Each method takes `Names.matching` for a login token, and `Names.literal` for a permit. It
    raises `FrameRefused` if a name is invalid.
    """

    rooms: Rooms | UnsetType = UNSET
    users: tuple[str, ...] | UnsetType = UNSET
    #: Not `groups`, which the tokens of identity providers have for another purpose.
    presence_groups: tuple[str, ...] | UnsetType = UNSET
    #: No key of `rooms`, since that would restrict a token.
    presence_keep: tuple[str, ...] = ()
    presence_visible_in: tuple[str, ...] = ()
    presence_literal: Literals | UnsetType = UNSET

    @property
    def _literals(self) -> Literals:
        return _NO_LITERALS if self.presence_literal is UNSET else self.presence_literal

    @property
    def has_permissions(self) -> bool:
        """Whether any list says what is opened, even an empty one."""
        more = self._literals
        lists = (self.rooms, self.users, self.presence_groups)
        return lists != (UNSET, UNSET, UNSET) or any(
            (more.join, more.watch, more.say, more.users, more.groups)
        )

    def grants(self, names: _Reading) -> Grants | None:
        """Return what the claims open, or None if they have no list for that."""
        if not self.has_permissions:
            return None
        more = self._literals
        rooms = Rooms() if self.rooms is UNSET else self.rooms
        users = () if self.users is UNSET else self.users
        groups = () if self.presence_groups is UNSET else self.presence_groups
        return Grants(
            join=_rooms(names, rooms.join, more.join, "rooms.join"),
            watch=_rooms(names, rooms.watch, more.watch, "rooms.watch"),
            say=_rooms(names, rooms.say, more.say, "rooms.say"),
            users=names(_ids(users, "users")).including(_ids(more.users, "users")),
            groups=_groups(names, groups, more.groups) if groups or more.groups else _NO_NAMES,
        )

    def keeps(self, names: _Reading) -> Names | None:
        """Return the rooms in which triggers count the user while she is invisible, if any."""
        lists = (self.presence_keep, self._literals.keep)
        return _rooms(names, *lists, "presence_keep") if any(lists) else None

    def visible_in(self, names: _Reading) -> Names | None:
        """Return the rooms in which she is then an ordinary member, if any."""
        lists = (self.presence_visible_in, self._literals.visible_in)
        return _rooms(names, *lists, "presence_visible_in") if any(lists) else None


def _rooms(names: _Reading, written: Sequence[str], literal: Sequence[str], claim: str) -> Names:
    found = names(_named_rooms(written, claim))
    return found.including(_named_rooms(literal, claim)) if literal else found


def _groups(names: _Reading, written: Sequence[str], literal: Sequence[str]) -> Names:
    return names(_ids(written, "presence_groups")).including(_ids(literal, "presence_groups"))


def _ids(written: Iterable[str], claim: str) -> list[str]:
    return [identifier(name, what=f"{claim}[{index}]") for index, name in enumerate(written)]


def _named_rooms(written: Iterable[str], claim: str) -> list[str]:
    return [
        room_topic(one, what=f"{claim}[{i}]").removeprefix(ROOM) for i, one in enumerate(written)
    ]


def is_namespace(namespace: str) -> bool:
    """Return whether a text meets `NAMESPACE_RULE`."""
    return 0 < len(namespace) <= _NAMESPACE_CHARACTERS_MAX and _NAMESPACE_CHARACTERS.issuperset(
        namespace
    )
