"""The list of a namespace's users that have a session, put together from slices of the replicas.

No process has all users, and the list is stored nowhere. A gateway walks the shards in order, and
asks one replica of each for one slice after the other (`core.replica.scanning`). A shard's users
are in the order of their topics' hashes, which all replicas share. A walk can so continue at any
replica and any gateway, and meets each user that stays exactly once.

The questions are inquiries, which change no machine. A worker of an earlier release answers none,
so the walk asks the shard's next replica, and finally reports the shard as missing.
"""

from __future__ import annotations

from collections import Counter
from typing import Annotated

import msgspec

from presence_actors.core.ids import Namespace, NodeName, ShardId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import StatusFrame, UserStatus

__all__ = ["OnlineCount", "OnlinePage", "Slice", "SliceQuestion", "Sources", "Walk"]

_Hash = Annotated[int, msgspec.Meta(ge=0)]


class SliceQuestion(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks a worker for the next users of a shard: after a user, or else from a hash."""

    namespace: Namespace
    shard: ShardId
    after: UserId | None = None
    start: _Hash = 0


class Slice(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's answer."""

    #: False if the worker has no synced replica of the shard. The slice is then empty.
    is_synced: bool
    users: list[StatusFrame] = []
    #: The `start` of the next slice; None at the end of the shard.
    next: _Hash | None = None
    #: The servers and zones that are silent to the replica, with the last contacts.
    silences: list[tuple[str, WallMs]] = []


class Sources(msgspec.Struct, frozen=True, kw_only=True):
    """Where a gateway would ask for slices, and its own doubts."""

    #: For each shard, the workers with a replica, in order of preference.
    workers: list[list[NodeName]] = []
    #: The shard of the user after which the walk begins.
    first: ShardId = ShardId(0)
    silences: list[tuple[str, WallMs]] = []
    #: Whether the cluster has restarted so recently that clients may still return.
    awaits_clients: bool = False


class _Completeness(msgspec.Struct, frozen=True, kw_only=True):
    #: False if users may be missing: for one of the causes below, or shortly after a restart.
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


class Walk:
    """Gathers one page of up to `limit` users, or without a limit counts all of them.

    Until `question` returns None, send it and pass the answer to `take`.
    """

    def __init__(
        self, sources: Sources, namespace: Namespace, *, after: UserId | None, limit: int | None
    ) -> None:
        self._sources = sources
        self._limit = limit
        self._question = SliceQuestion(namespace, sources.first, after)
        self._users: list[StatusFrame] = []
        self._counts = Counter[UserStatus]()
        self._silences = dict.fromkeys(sources.silences)
        self._missing: list[ShardId] = []
        #: The workers that gave no answer. Otherwise a silent one would delay each of its shards.
        self._mute: list[NodeName] = []
        #: The workers without a synced replica of the present shard.
        self._unsynced: list[NodeName] = []

    def question(self) -> tuple[NodeName, SliceQuestion] | None:
        """Return the next question and the worker for it, or None once the result is ready."""
        while not self._is_full and self._question.shard < len(self._sources.workers):
            for worker in self._sources.workers[self._question.shard]:
                if worker not in self._mute and worker not in self._unsynced:
                    return worker, self._question
            self._missing.append(self._question.shard)
            self._next_shard()
        return None

    def take(self, worker: NodeName, answer: Slice | None) -> None:
        """Take the answer to the last question, or None if there was none."""
        if answer is None or not answer.is_synced:
            (self._mute if answer is None else self._unsynced).append(worker)
            return
        self._silences.update(dict.fromkeys(answer.silences))
        if self._limit is None:
            self._counts.update(one.status for one in answer.users)
        else:
            self._users += answer.users[: self._limit - len(self._users)]
        if answer.next is None:
            self._next_shard()
        else:
            self._question = msgspec.structs.replace(self._question, after=None, start=answer.next)

    def page(self) -> OnlinePage:
        """Return the result of a walk with a limit."""
        # A hash or a place in a slice would tell of invisible users and of other namespaces.
        last = self._users[-1].user if self._is_full else None
        return OnlinePage(users=self._users, next=last, **msgspec.structs.asdict(self._doubts()))

    def count(self) -> OnlineCount:
        """Return the result of a walk without a limit."""
        counts, doubts = dict(sorted(self._counts.items())), msgspec.structs.asdict(self._doubts())
        return OnlineCount(count=sum(counts.values()), by_status=counts, **doubts)

    @property
    def _is_full(self) -> bool:
        return len(self._users) == self._limit

    def _next_shard(self) -> None:
        self._question = SliceQuestion(self._question.namespace, ShardId(self._question.shard + 1))
        self._unsynced = []

    def _doubts(self) -> _Completeness:
        return _Completeness(
            complete=not (self._silences or self._missing or self._sources.awaits_clients),
            silent=sorted({name for name, _ in self._silences}),
            as_of=min((at for _, at in self._silences), default=None),
            missing=self._missing,
        )
