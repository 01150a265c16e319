"""Tracks how much of a shard a gateway has received, over all replicas that it has attached to.

The vectors are the join of those replicas' vectors. A topic loaded from a replica that is behind
may lack rows that the join covers, so such topics are marked as partial.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdt import Key, Origin, Row, Stamp, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeName, Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import DURABLE, PRESENCE, Changed
from presence_actors.core.shared.cursors import without_dead

__all__ = ["ShardProgress"]


class ShardProgress:
    """The version vectors of both maps, and the topics for which they cover too much."""

    __slots__ = (
        "_behind",
        "_lapsed",
        "_more",
        "_number",
        "_partial",
        "before",
        "members",
        "received_keys",
        "records_of_replica",
        "vectors",
    )

    def __init__(self) -> None:
        self.vectors: tuple[VersionVector, VersionVector] = (VersionVector(), VersionVector())
        #: The presence vector before the latest message.
        self.before = self.vectors[PRESENCE]
        #: The durable vector of the current replica alone.
        self.records_of_replica = self.before
        #: The number of the current attachment.
        self._number = 0
        #: Whether the current replica was behind `vectors` in its latest message.
        self._behind = False
        #: Topics loaded from a replica that was behind, each with the attachment number.
        self._partial: dict[Topic, int] = {}
        #: The keys in all parts of the latest batch, and whether more parts follow.
        self.received_keys: set[Key] = set()
        self._more = False
        #: Dead incarnations that the current replica's vector lacks, each with its last stamp.
        self._lapsed: dict[Origin, Stamp] = {}
        #: The workers with a replica of the shard, according to the latest `Reach`.
        self.members: tuple[NodeName, ...] = ()

    def begin(self, number: int) -> None:
        """Start a new attachment."""
        self._number = number
        self._more = False

    def take(self, changed: Changed) -> None:
        """Record a message from the replica. Its vectors count once the last part has arrived."""
        self.before = self.vectors[PRESENCE]
        if not self._more and self.received_keys:
            self.received_keys = set()
        self._more = changed.more
        if changed.more or changed.full_resync:
            self.received_keys.update(row.key for row in changed.rows)
        if changed.reach is not None:
            self.members = changed.reach.members
        presence, durable = changed.vectors
        self.records_of_replica = durable
        plain = not (changed.more or self._partial or self._lapsed)
        if plain and presence.dominates(self.before) and durable.dominates(self.vectors[DURABLE]):
            self._behind, self.vectors = False, changed.vectors
            return
        ours = (
            without_dead(self.vectors[0], presence, self.members),
            without_dead(self.vectors[1], durable, self.members),
        )
        self._behind = not (presence.dominates(ours[0]) and durable.dominates(ours[1]))
        if changed.more:
            return
        if not self._behind and self._partial:
            # The replica has caught up, so the topics loaded from it are complete.
            self._partial = {t: at for t, at in self._partial.items() if at != self._number}
        if self._lapsed or len(ours[0]) < len(self.vectors[0]):
            self._note_lapsed(ours[0], presence)
        self.vectors = (ours[0].merge(presence), ours[1].merge(durable))

    def _note_lapsed(self, kept: VersionVector, theirs: VersionVector) -> None:
        lapsed = [*self._lapsed.items(), *self.vectors[PRESENCE].without(kept.origins()).pairs()]
        self._lapsed = {origin: stamp for origin, stamp in lapsed if origin not in theirs}

    def note_uncovered(self, entries: Iterable[Row], theirs: VersionVector) -> None:
        """Count the dead origins of stored entries as lapsed, if no vector has ever had them.

        Such entries came from a replica that had them by forwarding. Otherwise they would stay for
        ever if they are too old to be forwarded again.
        """
        newest: dict[Origin, Stamp] = {}
        for row in entries:
            if row.origin not in self.vectors[PRESENCE]:
                newest[row.origin] = max(row.stamp, newest.get(row.origin, row.stamp))
        alive = without_dead(VersionVector(newest), theirs, self.members)
        self._lapsed = {o: stamp for o, stamp in newest.items() if o not in alive} | self._lapsed

    @property
    def has_lapsed(self) -> bool:
        """Whether the replica lacks a dead incarnation that this gateway has seen."""
        return bool(self._lapsed)

    def take_forgotten(self, before: WallMs) -> list[Origin]:
        """Return dead incarnations that the replica lacks and that wrote nothing after `before`.

        The replica has dropped them with all their rows, or will once it learns of them. It will
        therefore never report the removal of their entries.
        """
        found = [origin for origin, stamp in self._lapsed.items() if stamp_wall(stamp) <= before]
        for origin in found:
            del self._lapsed[origin]
        return found

    def note_loaded(self, topic: Topic, *, incremental: bool) -> None:
        """Record that a topic has loaded. An `incremental` load keeps a complete topic complete."""
        if incremental and topic not in self._partial:
            return
        if self._behind:
            self._partial[topic] = self._number
        else:
            self._partial.pop(topic, None)

    def is_partial(self, topic: Topic) -> bool:
        """Return whether a topic may lack rows that the vectors cover, and needs a full reload."""
        return topic in self._partial
