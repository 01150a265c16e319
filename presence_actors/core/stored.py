"""The data that a worker exchanges with its disk. `storage` defines how a file encodes it."""

import enum
from typing import NamedTuple

import msgspec

from crdt import Key, Row, Rows, VersionVector
from presence_actors.core.ids import ShardId, ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Custody, Keeper


class ShardKey(NamedTuple):
    """A shard together with the number of shards, on which its set of users depends."""

    shards: int
    shard: ShardId


class SessionNote(NamedTuple):
    """A visible session, with the two nodes that must be reachable for it to count as present."""

    key: Key
    origin: str
    holder: str
    #: The generation of the user (`core.shared.rules`).
    generation: int = 0


class Sessions(msgspec.Struct, frozen=True):
    """The visible sessions of a shard's users, or the change since the last save."""

    notes: list[SessionNote]
    #: {origin, or silent holder: the last contact with it}. Replaces the stored times.
    contacts: dict[str, WallMs]
    ended: list[Key] = []
    #: Whether `notes` replaces all stored notes.
    is_whole: bool = True


class StoredShard(msgspec.Struct, frozen=True):
    """All that a file has of one shard."""

    key: ShardKey
    records: Rows
    #: The file has every record that this vector covers, or a greater version of it, unless void.
    vector: VersionVector
    sessions: Sessions


class StoredRoll(msgspec.Struct, frozen=True):
    """What a file knows of all files (`core.replica.roll`). The fields are as in `FoundFile`."""

    custodies: list[Custody] = []
    keepers: dict[Keeper, int] = {}
    is_restored: bool = False
    #: The other zones, except retired ones. A start behind a cut would not learn of them.
    zones: list[ZoneId] = []


class ShardChanges(msgspec.Struct, frozen=True):
    """An update of a `StoredShard`. None leaves a field as it is."""

    key: ShardKey
    records: list[Row]
    vector: VersionVector | None = None
    sessions: Sessions | None = None
    #: The keys of records to delete, before `records` are written.
    dropped: list[Key] = []


class Restored(enum.StrEnum):
    """The outcome for one record of a backup."""

    #: The cluster had no such record.
    ADDED = "added"
    #: The backup's record was newer.
    UPDATED = "updated"
    #: The cluster's record was newer, and stays.
    KEPT = "kept"
    #: The cluster's record was newer, and was overwritten on request.
    REPLACED = "replaced"
    EQUAL = "equal"
    #: The record's user has been forgotten since, or the record has ended or expired.
    VOID = "void"
