"""What tokens and permits allow. The edge verifies both; the gateway machine enforces them.

A user's token has no scopes: it identifies the user, and users may always change their own
presence. An app server's token has at least one scope. Each allows one kind of operation on other
users.
"""

import enum
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs

_ROOM: Final = "room:"
_USER: Final = "user:"
#: Begins the topic by which permissions name a group.
GROUP: Final = "group:"


class Scope(enum.StrEnum):
    """A permission of an app server, as written in its token."""

    #: Read presence over HTTP, where a token without scopes is not enough.
    READ = "presence:read"
    #: List and count all online users, whatever their blocks.
    LIST = "presence:list"
    #: End the sessions of other users.
    KICK = "presence:kick"
    #: Set the intents of other users.
    INTENT = "presence:intent"
    #: Publish the presence of other users, for devices without a socket.
    PUBLISH = "presence:publish"
    #: Read and change blocks, and who sees last-seen times.
    PRIVACY = "presence:privacy"
    #: Revoke tokens and permits.
    REVOKE = "presence:revoke"
    #: Erase all data of a user.
    FORGET = "presence:forget"
    #: Set, cancel and list triggers.
    TRIGGER = "presence:trigger"
    #: Declare and list the members of groups.
    GROUPS = "presence:groups"
    #: Ask why a user has a status. For operators: it reveals invisible users and blocks.
    EXPLAIN = "presence:explain"


def known_scopes(names: Iterable[str]) -> tuple[Scope, ...]:
    """Return the scopes among `names`, once each, in a fixed order. Ignore all other names.

    >>> known_scopes(["mail:send", "presence:kick"])
    (<Scope.KICK: 'presence:kick'>,)
    """
    given = dict.fromkeys(names)
    return tuple(scope for scope in Scope if scope.value in given)


class Action(enum.StrEnum):
    """What a client does in a room. A user or a group can only be watched."""

    JOIN = "join"
    #: Subscribe, query, or listen to broadcasts.
    WATCH = "watch"
    #: Send broadcasts.
    SAY = "say"


class Names(msgspec.Struct, frozen=True, gc=False):
    """A set of rooms or of users.

    >>> "team:a" in Names.matching(["team:*"]), "team:a" in Names.literal(["team:*"])
    (True, False)
    >>> "a-b" in Names.matching(["a*b"]), "a*b" in Names.matching(["a*b"])
    (False, True)
    """

    #: Sorted.
    exact: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()

    @classmethod
    def literal(cls, names: Iterable[str]) -> Names:
        """Return exactly these names."""
        return cls(tuple(sorted(names)))

    @classmethod
    def matching(cls, patterns: Iterable[str]) -> Names:
        """Return the names that match a pattern. Only a `*` at the end stands for anything."""
        given = sorted(patterns)
        return cls(
            tuple(one for one in given if not one.endswith("*")),
            tuple(one[:-1] for one in given if one.endswith("*")),
        )

    def including(self, names: Sequence[str]) -> Names:
        """Return these names too, each literally."""
        return Names(tuple(sorted([*self.exact, *names])), self.prefixes) if names else self

    def __contains__(self, name: str) -> bool:
        index = bisect_left(self.exact, name)
        return self.exact[index : index + 1] == (name,) or name.startswith(self.prefixes)


class Grants(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The rooms, users and groups that a token or a permit opens, named without a prefix."""

    join: Names = Names()
    watch: Names = Names()
    say: Names = Names()
    users: Names = Names()
    groups: Names = Names()

    def allows(self, action: Action, topic: str) -> bool:
        """Return whether an action is allowed on a topic without namespace.

        >>> grants = Grants(join=Names.matching(["*"]))
        >>> grants.allows(Action.WATCH, "room:lobby"), grants.allows(Action.WATCH, "user:bob")
        (True, False)
        """
        if topic.startswith(_USER):
            return action is Action.WATCH and topic[len(_USER) :] in self.users
        if topic.startswith(GROUP):
            return action is Action.WATCH and topic[len(GROUP) :] in self.groups
        room = topic.removeprefix(_ROOM)
        if action is Action.SAY:
            return room in self.say
        return room in self.join or (action is Action.WATCH and room in self.watch)

    def topics(self) -> list[str]:
        """Return the topics that are named literally, without namespace."""
        rooms = (*self.join.exact, *self.watch.exact, *self.say.exact)
        named = ((_ROOM, rooms), (_USER, self.users.exact), (GROUP, self.groups.exact))
        return [prefix + name for prefix, names in named for name in names]


class Permit(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A verified permit. It adds to what the login token of the same user allows."""

    namespace: Namespace
    user: UserId
    issued: WallMs
    expires: WallMs
    grants: Grants
    #: The claim `jti`, by which the permit can be revoked.
    token_id: str = ""
    #: Overrides keys of the token's profile, in the rooms that the permit lets the user join.
    profile: dict[str, object] | None = None
    #: Those of these rooms in which triggers count the user while she is invisible.
    keeps: Names | None = None
    #: Those in which she is then an ordinary member.
    visible_in: Names | None = None
