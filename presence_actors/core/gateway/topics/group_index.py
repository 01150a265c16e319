"""Counts the members of one group by status, and keeps them in the order of a member list.

A member is either *shown*, with the status that her watchers get, or *absent*. An absent one has
no details, so a hidden user needs nothing but to be counted among them.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Sequence
from operator import itemgetter
from typing import Final, NamedTuple
from unicodedata import normalize

from msgspec.structs import replace

from presence_actors.core.gateway.topics.views import GroupView, UserView
from presence_actors.core.ids import ShardId, UserId
from presence_actors.core.vocabulary import GroupCounts, Member, Members, UserStatus, Window

_PRESENT, _UNREACHABLE, _ABSENT = range(3)
_COUNTED: Final = (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND, UserStatus.UNREACHABLE)

#: A status, its text and its emoji.
Shown = tuple[UserStatus, str, str]
#: A member in the order: by her section, her folded key and her id.
_Place = tuple[int, str, UserId, Member, ShardId]
_MEMBER: Final = itemgetter(3)


class Doubted(NamedTuple):
    """The shards whose absent users are not certainly offline, and those where they are unknown."""

    shards: frozenset[ShardId] = frozenset()
    unknown: frozenset[ShardId] = frozenset()


class Person:
    """A user who is in at least one index."""

    __slots__ = ("indexes", "is_loaded", "shown", "view")

    def __init__(self, view: UserView, shown: Shown | None, *, is_loaded: bool) -> None:
        self.view, self.shown, self.is_loaded = view, shown, is_loaded
        self.indexes: list[GroupIndex] = []


class GroupIndex:
    """The members of a group. `Groups` adds them, and tells it of their changes."""

    def __init__(self, view: GroupView, shards: int) -> None:
        self.view = view
        self.people: dict[str, Person] = {}
        self._keys: dict[str, str] = {}
        self._counts = dict.fromkeys(_COUNTED, 0)
        #: Per shard: all members, the absent ones, and those that have not loaded.
        self._members, self._absent, self._unloaded = [0] * shards, [0] * shards, [0] * shards
        #: None until the first window. Most groups are only counted.
        self._order: list[_Place] | None = None
        #: Whether the list of members has ever loaded.
        self.is_loaded = False
        #: The number of watchers and reads.
        self.uses = 0

    def add(self, person: Person, key: str) -> None:
        """Add a member."""
        user = person.view.user
        self.people[user], self._keys[user] = person, key
        self._members[person.view.shard] += 1
        self.enter(person)

    def remove(self, person: Person) -> None:
        """Remove a member."""
        self.leave(person)
        self._members[person.view.shard] -= 1
        del self.people[person.view.user], self._keys[person.view.user]

    def enter(self, person: Person) -> None:
        """Count a member as she is now."""
        self._count(person, 1)
        if self._order is not None:
            insort(self._order, self._place(person, person.shown))

    def leave(self, person: Person) -> None:
        """Undo `enter`, before the person changes."""
        self._count(person, -1)
        if self._order is not None:
            del self._order[bisect_left(self._order, self._place(person, person.shown)[:3])]

    def _count(self, person: Person, step: int) -> None:
        if person.shown is None:
            self._absent[person.view.shard] += step
        else:
            self._counts[person.shown[0]] += step
        if not person.is_loaded:
            self._unloaded[person.view.shard] += step

    def _place(self, person: Person, shown: Shown | None) -> _Place:
        user = person.view.user
        key = self._keys[user]
        status, text, emoji = shown or (UserStatus.OFFLINE, "", "")
        section = _UNREACHABLE if status is UserStatus.UNREACHABLE else _PRESENT
        folded = normalize("NFKD", key or user).casefold()
        member = Member(user, status, key, text, emoji)
        return section if shown else _ABSENT, folded, user, member, person.view.shard

    def is_settled(self, doubted: Doubted) -> bool:
        """Return whether all has loaded that can be expected to."""
        waits = any(self._unloaded) and any(
            count and shard not in doubted.shards for shard, count in enumerate(self._unloaded)
        )
        return self.is_loaded and not (waits or self.view.changed)

    def mask(self, hidden: Collection[str]) -> tuple[Person, ...]:
        """Return the shown members among the users that are hidden from a watcher."""
        fewer, more = sorted((hidden, self.people), key=len)
        members = (self.people[user] for user in fewer if user in more)
        return tuple(person for person in members if person.shown)

    def counts(self, doubted: Doubted, mask: Sequence[Person] = ()) -> GroupCounts:
        """Return the counts, with the members of a `mask` as absent ones."""
        counts = self._counts.copy()
        absent, unknown = sum(self._absent), sum([self._absent[one] for one in doubted.unknown])
        for person in mask:
            if person.shown:
                counts[person.shown[0]] -= 1
                absent += 1
                unknown += person.view.shard in doubted.unknown
        online, away, dnd, unreachable = counts.values()
        is_doubted = self.view.shard in doubted.shards or any(
            [self._members[one] for one in doubted.shards]  # noqa: C419  # faster if empty
        )
        return GroupCounts(
            group=self.view.group,
            online=online,
            away=away,
            dnd=dnd,
            unreachable=unreachable,
            offline=absent - unknown,
            unknown=unknown,
            certain=not (unreachable or is_doubted or any(self._unloaded)),
        )

    def window(
        self, window: Window, doubted: Doubted, mask: Sequence[Person], *, certain: bool
    ) -> Members:
        """Return a part of the list, with the members of a `mask` as absent ones."""
        if self._order is None:
            self._order = sorted([self._place(one, one.shown) for one in self.people.values()])
        places = self._order[window.start : window.start + window.size + len(mask)]
        if mask and places:
            places = self._masked(places, mask)[: window.size]
        members = [*map(_MEMBER, places)]
        for at, (section, *_, shard) in enumerate(places) if doubted.unknown else ():
            if section == _ABSENT and shard in doubted.unknown:
                members[at] = replace(members[at], status=UserStatus.UNKNOWN)
        return Members(
            group=self.view.group,
            start=window.start,
            size=window.size,
            members=members,
            certain=certain,
        )

    def _masked(self, places: list[_Place], mask: Sequence[Person]) -> list[_Place]:
        """Move the masked members down, and return what then stands at the first place and after.

        Each that moves past the first place shifts the rest up by one, so `places` must have that
        many more than are needed.
        """
        first, hidden = places[0][:3], {person.view.user for person in mask}
        moved = [self._place(person, None) for person in mask]
        after = [place for place in moved if place[:3] > first]
        shift = sum(self._place(one, one.shown)[:3] < first for one in mask)
        shift -= len(moved) - len(after)
        return sorted([*(place for place in places if place[2] not in hidden), *after])[shift:]
