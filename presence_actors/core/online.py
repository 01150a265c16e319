"""The lists of a namespace's online users, occupied rooms and triggers, from slices of replicas.

No process has all topics, and the lists are stored nowhere. A gateway walks the shards in order,
and asks one replica of each for one slice after the other (`core.replica.scanning`). A shard's
topics are in the order of their hashes, which all replicas share. A walk can so continue at any
replica and any gateway, and meets each user or room that stays exactly once.

The questions are inquiries, which change no machine. If a worker does not answer, the walk asks the
shard's next replica, and finally reports the shard as missing.
"""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection, Iterable
from itertools import chain, islice
from typing import Annotated

import msgspec
from msgspec.structs import asdict, replace

from presence_actors.core import limits
from presence_actors.core.ids import Namespace, NodeName, ShardId, UserId, room_name
from presence_actors.core.instants import WallMs
from presence_actors.core.trigger_views import ListedTrigger, TriggerQuestion, TriggerSlice, Wait
from presence_actors.core.vocabulary import StatusFrame, UserStatus

_Hash = Annotated[int, msgspec.Meta(ge=0)]
#: The user of an entry in a room and, if the entry is in doubt, the last contact with it.
Occupant = tuple[UserId, WallMs | None]


def matches(name: str, search: str) -> bool:
    """Return whether a name contains a text, in any case."""
    return not search or search.casefold() in name.casefold()


class SliceQuestion(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks a worker for the next users of a shard: after a user, or else from a hash."""

    namespace: Namespace
    shard: ShardId
    after: UserId | None = None
    start: _Hash = 0
    search: str = ""


class Slice(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's answer."""

    #: False if the worker has no synced replica of the shard. The slice is then empty.
    is_synced: bool
    users: list[StatusFrame] = []
    #: The `start` of the next slice; None at the end of the shard.
    next: _Hash | None = None
    #: The servers and zones that are silent to the replica, with the last contacts.
    silences: list[tuple[str, WallMs]] = []
    #: Whether the replica lacks sessions whose clients may yet return.
    awaits_clients: bool = False


class RoomQuestion(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks a worker for the next entries of a shard's rooms: after a room, or else from a hash."""

    namespace: Namespace
    shard: ShardId
    #: How the rooms' topics begin, without the namespace.
    prefix: str
    after: str | None = None
    #: Both halves of a key's hash, because a large room takes several slices.
    start: tuple[_Hash, _Hash] = (0, 0)
    search: str = ""


class RoomSlice(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's answer, with the fields of a `Slice`. It may name users that are invisible."""

    is_synced: bool
    #: {topic without the namespace: the occupant of each entry}, by ascending hash.
    rooms: dict[str, list[Occupant]] = {}
    next: tuple[_Hash, _Hash] | None = None
    silences: list[tuple[str, WallMs]] = []
    #: Whether the replica lacks sessions whose clients may yet return.
    awaits_clients: bool = False
    #: For some of `rooms`, the user of each further entry, which counts whatever her intent is.
    visible: dict[str, list[UserId]] = {}


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """Where a gateway would ask for slices, and its own doubts."""

    #: For each shard, the workers with a replica, in order of preference.
    workers: list[list[NodeName]] = []
    #: The shard of the user or room after which the walk begins.
    first: ShardId = ShardId(0)
    silences: list[tuple[str, WallMs]] = []
    #: Whether the cluster has restarted so recently that clients may still return.
    awaits_clients: bool = False


class _Completeness(msgspec.Struct, frozen=True, kw_only=True):
    #: False if some may be missing: for one of the causes below, or shortly after a restart.
    complete: bool
    #: The servers and zones that are out of contact, and the oldest last contact.
    silent: list[str]
    as_of: WallMs | None
    #: The shards of which no replica has answered.
    missing: list[ShardId]


class OnlinePage(_Completeness, frozen=True, kw_only=True):
    """A page of the users that have a session, without the invisible ones."""

    users: list[StatusFrame]
    #: The value that requests the next page, which may be empty; None on the last page.
    next: str | None


class OnlineCount(_Completeness, frozen=True, kw_only=True):
    """The number of users that have a session, without the invisible ones."""

    count: int
    by_status: dict[UserStatus, int]


class RoomCount(msgspec.Struct, frozen=True):
    """An occupied room, with the numbers of its visible users and of their devices."""

    #: The name without `room:`, unless it could then be taken for another topic.
    room: str
    users: int
    devices: int


class RoomsPage(_Completeness, frozen=True, kw_only=True):
    """A page of the rooms that have a visible user."""

    rooms: list[RoomCount]
    #: The value that requests the next page; None on the last page.
    next: str | None


class TriggersPage(_Completeness, frozen=True, kw_only=True):
    """A page of the armed triggers."""

    triggers: list[ListedTrigger]
    #: The value that requests the next page, which may be empty; None on the last page.
    next: str | None


class ShardWalk[
    Q: (SliceQuestion, RoomQuestion, TriggerQuestion),
    S: (Slice, RoomSlice, TriggerSlice),
](ABC):
    """Chooses the replica to ask for each slice, and notes why the result may be incomplete.

    Until `question` returns None, send it and pass the answer to `take`.
    """

    def __init__(self, sources: Sources, first: Q) -> None:
        self._sources = sources
        self._question: Q = first
        self._start: object = first.start
        self._silences = dict.fromkeys(sources.silences)
        self._awaits_clients = sources.awaits_clients
        self._missing: list[ShardId] = []
        #: The workers that gave no answer. Otherwise a silent one would delay each of its shards.
        self._mute: list[NodeName] = []
        #: The workers without a synced replica of the present shard.
        self._unsynced: list[NodeName] = []
        #: How many slices were full, and so had a next one. It tells the cost of the walk.
        self.full_slices = 0

    def question(self) -> tuple[NodeName, Q] | None:
        """Return the next question and the worker for it, or None if none is needed."""
        while not (self._is_full or self._is_at_end):
            for worker in self._sources.workers[self._question.shard]:
                if worker not in self._mute and worker not in self._unsynced:
                    return worker, self._question
            self._missing.append(self._question.shard)
            self._next_shard()
        return None

    def take(self, worker: NodeName, answer: S | None) -> None:
        """Take the answer to the last question, or None if there was none."""
        if answer is None or not answer.is_synced:
            (self._mute if answer is None else self._unsynced).append(worker)
            return
        self._silences.update(dict.fromkeys(answer.silences))
        self._awaits_clients |= answer.awaits_clients
        self._gather(answer)
        if answer.next is None:
            self._next_shard()
        else:
            self.full_slices += 1
            self._question = replace(self._question, after=None, start=answer.next)

    @abstractmethod
    def _gather(self, answer: S) -> None:
        """Keep what a slice adds to the result."""

    @property
    @abstractmethod
    def _is_full(self) -> bool:
        """Whether enough has been gathered."""

    @property
    def _is_at_end(self) -> bool:
        return self._question.shard >= len(self._sources.workers)

    def _next_shard(self) -> None:
        shard = self._question.shard + 1
        self._question = replace(self._question, shard=shard, after=None, start=self._start)
        self._unsynced = []

    def _doubts(self) -> _Completeness:
        return _Completeness(
            complete=not (self._silences or self._missing or self._awaits_clients),
            silent=sorted({name for name, _ in self._silences}),
            as_of=min((at for _, at in self._silences), default=None),
            missing=self._missing,
        )


class Walk(ShardWalk[SliceQuestion, Slice]):
    """Gathers one page of up to `limit` users, or without a limit counts all of them."""

    def __init__(
        self,
        sources: Sources,
        namespace: Namespace,
        *,
        after: UserId | None,
        limit: int | None,
        search: str = "",
    ) -> None:
        super().__init__(sources, SliceQuestion(namespace, sources.first, after, search=search))
        self._limit = limit
        self._users: list[StatusFrame] = []
        self._counts = Counter[UserStatus]()

    def page(self) -> OnlinePage:
        """Return the result of a walk with a limit."""
        # A hash or a place in a slice would tell of invisible users and of other namespaces.
        last = self._users[-1].user if self._is_full else None
        return OnlinePage(users=self._users, next=last, **asdict(self._doubts()))

    def count(self) -> OnlineCount:
        """Return the result of a walk without a limit."""
        counts, doubts = dict(sorted(self._counts.items())), asdict(self._doubts())
        return OnlineCount(count=sum(counts.values()), by_status=counts, **doubts)

    def _gather(self, answer: Slice) -> None:
        if self._limit is None:
            self._counts.update(one.status for one in answer.users)
        else:
            self._users += answer.users[: self._limit - len(self._users)]

    @property
    def _is_full(self) -> bool:
        return len(self._users) == self._limit


class RoomWalk(ShardWalk[RoomQuestion, RoomSlice]):
    """Gathers one page of up to `limit` rooms. `prefix` and `after` begin with `room:`.

    A user's intent is in another shard than the room, so only the gateway knows who is hidden.
    Until `is_done`: ask all questions, have it check the `occupants`, and pass the hidden ones to
    `count`.
    """

    def __init__(
        self,
        sources: Sources,
        namespace: Namespace,
        *,
        prefix: str,
        after: str | None,
        limit: int,
        search: str = "",
    ) -> None:
        super().__init__(
            sources, RoomQuestion(namespace, sources.first, prefix, after, search=search)
        )
        self._limit = limit
        #: {room: the occupant of each entry}, until the gateway has checked them.
        self._unchecked: dict[str, list[Occupant]] = {}
        self._unchecked_count = 0
        #: For these rooms, the users of the entries that need no check.
        self._visible: dict[str, list[UserId]] = {}
        #: {room: {visible user: number of devices}}, in the order of the walk.
        self._rooms: dict[str, Counter[UserId]] = {}

    @property
    def is_done(self) -> bool:
        """Whether the page is ready. A room's entries have ended only when the next room begins."""
        return self._is_at_end or len(self._rooms) > self._limit

    def occupants(self) -> list[Occupant]:
        """Return the occupants that have been found since the last `count`."""
        return list(dict.fromkeys(chain.from_iterable(self._unchecked.values())))

    def count(self, hidden: Iterable[Occupant]) -> None:
        """Count the `occupants` other than these."""
        left_out = frozenset(hidden)
        for room, occupants in self._unchecked.items():
            users = [one[0] for one in occupants if one not in left_out]
            if users := users + self._visible.pop(room):
                self._rooms.setdefault(room, Counter()).update(users)
        self._unchecked, self._unchecked_count = {}, 0

    def page(self) -> RoomsPage:
        """Return the result."""
        rooms = [
            RoomCount(room_name(room), len(devices), devices.total())
            for room, devices in islice(self._rooms.items(), self._limit)
        ]
        last = rooms[-1].room if len(self._rooms) > self._limit else None
        return RoomsPage(rooms=rooms, next=last, **asdict(self._doubts()))

    def _gather(self, answer: RoomSlice) -> None:
        for room, occupants in answer.rooms.items():
            if matches(room_name(room), self._question.search):
                visible = answer.visible.get(room, [])
                self._unchecked.setdefault(room, []).extend(occupants)
                self._visible.setdefault(room, []).extend(visible)
                self._unchecked_count += len(occupants) + len(visible)

    @property
    def _is_full(self) -> bool:
        # A check waits for the gateway's tick, so each covers several slices.
        rooms = len(self._rooms) + sum(room not in self._rooms for room in self._unchecked)
        return rooms > self._limit or self._unchecked_count >= limits.CHECKED_ENTRIES_MAX


class TriggerWalk(ShardWalk[TriggerQuestion, TriggerSlice]):
    """Gathers one page of up to `limit` triggers."""

    def __init__(self, sources: Sources, question: TriggerQuestion, *, limit: int) -> None:
        # Triggers outlive a restart, so the wait for clients leaves their list complete.
        super().__init__(replace(sources, awaits_clients=False), question)
        self._limit = limit
        #: Each with its shard, which the names in the trigger of a forgotten user do not tell.
        self._found: list[tuple[ListedTrigger, ShardId]] = []
        #: {user of an unseen trigger: whether she has an excuse}, once the gateway has checked.
        self._excuses: dict[UserId | None, bool] = {None: False}

    @property
    def last(self) -> tuple[ListedTrigger, ShardId] | None:
        """The trigger after which the next page begins, if there may be one, and its shard."""
        return self._found[self._limit - 1] if self._is_full else None

    def unchecked(self) -> list[UserId]:
        """Return the users of unseen triggers to `excuse`, while any of them is on the page."""
        users = [one.user if one.is_unseen else None for one, _ in self._found]
        if all(user in self._excuses for user in users[: self._limit]):
            return []
        return [user for user in dict.fromkeys(users) if user and user not in self._excuses]

    def excuse(self, checked: Iterable[UserId], excused: Collection[UserId]) -> None:
        """Drop the triggers that are notable only because one of the `excused` is unseen."""
        self._excuses.update({user: user in excused for user in checked})
        self._drop_excused()

    def _drop_excused(self) -> None:
        self._found = [
            (one, shard)
            for one, shard in self._found
            if one.waits_for == Wait.WEBHOOK or not self._excuses.get(one.user)
        ]

    def page(self, following: str | None) -> TriggersPage:
        """Return the result, with the name of the next page."""
        triggers = [one for one, _ in self._found[: self._limit]]
        return TriggersPage(triggers=triggers, next=following, **asdict(self._doubts()))

    def _gather(self, answer: TriggerSlice) -> None:
        # A worker of release 0.5.0 sends all triggers.
        wanted = (
            one for one in answer.triggers if one.is_notable or not self._question.only_notable
        )
        self._found += [(one, self._question.shard) for one in wanted]
        self._drop_excused()

    @property
    def _is_full(self) -> bool:
        return len(self._found) >= self._limit
