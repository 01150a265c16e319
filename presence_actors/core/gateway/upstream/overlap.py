"""Keeps a shard's broadcasts coming while the gateway changes over to another replica.

The old replica forwards them until it learns of the move, and the new one from when it has the
announcement. Broadcasts have no ids, so of equal ones, as many pass as either replica has sent.
"""

from collections import Counter

from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Said


class Overlap:
    """One change of replica. The `old` one is heard for `span_ms`.

    >>> overlap, said = Overlap(NodeId("old"), Instant(0), span_ms=9), Said("room", "hi", b"")
    >>> [len(overlap.fresh(NodeId(one), [said], Instant(1))) for one in ("old", "new", "new")]
    [1, 0, 1]
    """

    def __init__(self, old: NodeId, now: Instant, *, span_ms: int) -> None:
        self.old = old
        self._hears_until = now + span_ms
        #: By then the new replica has sent its copy of all that the old one has.
        self.until = now + 2 * span_ms
        #: {broadcast: how many more came from the new replica than from the old one}.
        self._lead: Counter[Said] = Counter()

    def fresh(self, sender: NodeId, broadcasts: list[Said], now: Instant) -> list[Said]:
        """Return those broadcasts of one replica that the other has not sent first."""
        step, found = -1 if sender == self.old else 1, list[Said]()
        for one in broadcasts if step > 0 or now < self._hears_until else ():
            self._lead[one] += step
            if self._lead[one] * step > 0:
                found.append(one)
        return found

    def note_own(self, broadcasts: list[Said]) -> None:
        """Count the gateway's own broadcasts, which an old replica of release 0.5.0 sends back."""
        self._lead.update(broadcasts)
