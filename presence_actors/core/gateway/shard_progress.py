"""What a gateway has seen of a shard: a join over all replicas that it was attached to.

One of them may be behind another. So what comes from it may lack what the join covers, and the
gateway has to know of which topics that is so.
"""

from __future__ import annotations

from crdt import Key, Origin, Stamp, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import Topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import PRESENCE, Changed
from presence_actors.core.shared.cursors import without_dead

__all__ = ["ShardProgress"]


class ShardProgress:
    """Vectors of both maps, and where they promise too much."""

    __slots__ = (
        "_behind",
        "_lapsed",
        "_more",
        "_number",
        "_partial",
        "before",
        "received_keys",
        "vectors",
    )

    def __init__(self) -> None:
        self.vectors: tuple[VersionVector, VersionVector] = (VersionVector(), VersionVector())
        #: What had been seen of entries before that was told which came last.
        self.before = self.vectors[PRESENCE]
        #: The attachment to the present replica.
        self._number = 0
        #: Whether that one had not seen all of the above when it spoke last.
        self._behind = False
        #: {topic that came whole from a replica that was behind: under which number}. What others
        #: showed us to have seen, and it had not, we may lack there.
        self._partial: dict[Topic, int] = {}
        #: Keys of the rows that came last, in one part or in several, and whether more follow.
        self.received_keys: set[Key] = set()
        self._more = False
        #: {dead life of a worker that we have heard of, and the present replica has not: its last
        #: word}.
        self._lapsed: dict[Origin, Stamp] = {}

    def begin(self, number: int) -> None:
        """Another replica speaks from here on."""
        self._number = number
        self._more = False

    def take(self, changed: Changed) -> None:
        """The present replica told this. Its vectors hold for us once the last part has come."""
        self.before = self.vectors[PRESENCE]
        if not self._more and self.received_keys:
            self.received_keys = set()
        self._more = changed.more
        if changed.more or changed.full_resync:
            self.received_keys.update(changed.rows.keys)
        presence, durable = changed.vectors
        ours = (without_dead(self.vectors[0], presence), without_dead(self.vectors[1], durable))
        self._behind = not (presence.dominates(ours[0]) and durable.dominates(ours[1]))
        if changed.more:
            return
        if not self._behind and self._partial:
            # It has told all that it has seen of what it was asked for.
            self._partial = {t: at for t, at in self._partial.items() if at != self._number}
        if self._lapsed or len(ours[0]) < len(self.vectors[0]):
            self._note_lapsed(ours[0], presence)
        self.vectors = (ours[0].merge(presence), ours[1].merge(durable))

    def _note_lapsed(self, kept: VersionVector, seen: VersionVector) -> None:
        lapsed = [*self._lapsed.items(), *self.vectors[PRESENCE].without(kept.origins()).pairs()]
        self._lapsed = {origin: stamp for origin, stamp in lapsed if origin not in seen}

    def take_forgotten(self, before: WallMs) -> list[Origin]:
        """Dead lives that the replica does not know and that said nothing since `before`.

        It has forgotten them with all that they wrote, or will do so once it hears of them. So it
        will never say that an entry of theirs is gone.
        """
        if not self._lapsed:
            return []
        found = [origin for origin, stamp in self._lapsed.items() if stamp_wall(stamp) <= before]
        for origin in found:
            del self._lapsed[origin]
        return found

    def note_loaded(self, topic: Topic, *, known: bool) -> None:
        """A topic came: of a `known` one the difference, but for those that may lack something."""
        if known and topic not in self._partial:
            return
        if self._behind:
            self._partial[topic] = self._number
        else:
            self._partial.pop(topic, None)

    def is_partial(self, topic: Topic) -> bool:
        """Whether a topic that was loaded may lack what the vectors cover: ask for all of it."""
        return topic in self._partial
