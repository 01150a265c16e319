"""Repairs the difference between our copy of a map and a peer's, by sending the rows it lacks.

A *transfer* is stop-and-wait: after a delta with rows, the next one waits for the answer. Meanwhile
the change log collects the newest version of each changed row.

A large delta is sent in parts. All but the last leave the vector unchanged (new = base). The last
part reaches the end of the log, so it may advance the vector. An earlier part may not advance it
even partly. Otherwise the vector could cover an old version of a row while the row's newest
version, the only one in the log, is still unsent.

Rows identify entries by hash. The full key is included for entries added since the last transfer
that the peer received completely. The last acknowledged part is no safe boundary, because an old
entry that changed recently comes in a later part. A peer that has forgotten an entry refuses a row
without its key, and then receives all keys again.

The size of parts (`GOSSIP_ROWS_MAX`) and the resend interval affect speed only. The rules above
are needed for convergence. The peer merges the rows in `ShardStore.merge`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdt import CrdtError, LWWMap, Origin, PackedDelta, Stamp, VersionVector
from crdt.merging import HAD_NONE, Had
from presence_actors.core.instants import Instant
from presence_actors.core.limits import GOSSIP_ROWS_MAX
from presence_actors.core.replica.origin_resync import OriginResync

__all__ = ["Transfer", "trusted_vector"]

#: The number of recent deltas for which a late answer still counts.
_UNANSWERED_MAX: Final = 16


def trusted_vector(source: LWWMap, withheld: VersionVector) -> VersionVector:
    """Return the vector of a map without the withheld origins."""
    return source.vector.without(withheld.origins()) if withheld else source.vector


class Transfer:
    """Tracks what one incarnation of a peer has of one map, and builds its next delta."""

    __slots__ = (
        "_after",
        "_awaits",
        "_had",
        "_keys_upto",
        "_reached",
        "_repeat_at",
        "_withheld",
        "acked",
        "is_outdated",
        "number",
        "refused",
        "resync",
        "synchronised",
    )

    def __init__(self, number: int = 0) -> None:
        #: The vector that the peer reported. None until its first report.
        self.acked: VersionVector | None = None
        #: Set when the peer falls silent, since others may update it. Cleared by its next report.
        self.is_outdated = False
        #: Whether we have caught up with this peer at least once while it was ready.
        self.synchronised = False
        #: The number of the newest delta that needs an answer. Numbers are never reused, because
        #: two incarnations of a peer may alternate and their answers may arrive late.
        self.number = number
        #: The peer has every row of our log up to this position.
        self._after = 0
        #: The rows to skip during a rescan of the log, because the peer still has them. If a second
        #: rescan interrupts it, the origins of both are resent. Otherwise the peer would drop their
        #: rows.
        self._had = HAD_NONE
        #: The peer has the full key of every entry added to our log up to this position.
        self._keys_upto = 0
        #: Whether the answer to the newest delta is outstanding.
        self._awaits = False
        #: {number of an unanswered delta: (its end in our log, whether it is the last part)}. Late
        #: answers count. Otherwise a link slower than the resend interval would never get past the
        #: first part.
        self._reached: dict[int, tuple[int, bool]] = {}
        self._repeat_at = Instant(0)
        #: The origins beyond our horizon, and the stamps up to which their rows were not sent.
        self._withheld = VersionVector()
        #: The error for which we refused the peer's last delta, if any.
        self.refused: type[CrdtError] | None = None
        #: The parts of a full resync received from the peer.
        self.resync = OriginResync()

    def note_seen(self, seen: VersionVector, sender: Origin) -> bool:
        """Record the vector that the peer reported, and return whether it lost an origin.

        Within one incarnation, the vector loses only origins that the peer has stopped trusting or
        has forgotten. The peer may lack any row of those. A report is ignored if the component of
        `sender` shows that a newer report has overtaken it.
        """
        if self.acked is not None and seen[sender] < self.acked[sender]:
            return False
        self.is_outdated = False
        if self.acked is None:
            self.acked = seen
            return False
        lapsed = self.acked.origins() - seen.origins()
        if lapsed:
            self._rescan(lapsed)
            self.acked = self.acked.without(lapsed)
        self.acked = self.acked.merge(seen)
        return bool(lapsed)

    def _rescan(self, origins: Iterable[Origin]) -> None:
        """Start a rescan of the whole log for rows of these origins.

        The peer keeps its rows of other origins. These include rows that no vector covers, such as
        those forwarded by gateways after all replicas restarted.
        """
        self._had = Had(max(self._had.upto, self._after), self._had.but_of.union(origins))
        self._after, self._keys_upto, self._reached, self._awaits = 0, 0, {}, False

    def note_refusal(self, number: int) -> None:
        """Restart the transfer after the peer refused a delta.

        A delta built before the current rescan is exempt, since the lost origin explains its
        refusal.
        """
        if not self._had.but_of or number in self._reached:
            self.restart()

    def restart(self) -> None:
        """Restart from the beginning of the log, with full keys."""
        self._after, self._keys_upto, self._reached, self._awaits = 0, 0, {}, False
        self._had = HAD_NONE

    def note_answer(self, number: int, *, accepted: bool) -> bool:
        """Record the answer to a delta, and return whether that delta was still unanswered."""
        reached = self._reached.get(number)
        if reached is None:
            return False
        position, complete = reached
        self._awaits = False
        self._reached = {later: at for later, at in self._reached.items() if later > number}
        if accepted:
            self._after = max(self._after, position)
            if complete:
                self._keys_upto = max(self._keys_upto, position)
                self._had = HAD_NONE
        return True

    def interrupt(self) -> None:
        """Stop waiting for the answer of a silent peer. The transfer resumes when it is back."""
        self._awaits, self.is_outdated = False, True

    def lags(self, source: LWWMap) -> bool:
        """Return whether the peer may lack rows."""
        return self._after < source.log_position

    def next_delta(
        self,
        source: LWWMap,
        withheld: VersionVector,
        *,
        clock: Stamp,
        now: Instant,
        repeat_at: Instant,
        idle: bool,
        greet: bool,
    ) -> tuple[PackedDelta, int, tuple[int, int]] | None:
        """Return the next delta, its transfer number, and the range of our log that it covers.

        Number 0 marks a promise, which needs no answer. With `greet`, or until the peer has
        reported its vector, the delta is empty and only shows that we are alive. Rows that are
        `withheld` are omitted.

        Return None while an answer is outstanding. Outside `idle` rounds, also return None if the
        peer has everything, as when the changes came from that peer.
        """
        if self.acked is None or greet:
            return PackedDelta.nothing(clock), 0, (0, 0)
        if self._awaits and now < self._repeat_at:
            return None
        seen = self.acked
        if active_again := self._withheld.origins() - withheld.origins():
            # The peer has not received the withheld rows of these origins.
            self._rescan(active_again)
        self._withheld = withheld
        if withheld:
            seen = seen.merge(withheld)
        after = self._after
        had = HAD_NONE
        if after < self._had.upto:
            # The peer may fully resync any origin that is missing from its vector, and would then
            # drop the rows that we skip.
            full_resync = source.vector.origins() - self.acked.origins()
            had = Had(self._had.upto, self._had.but_of | full_resync)
        rows, reached, complete = source.columns.missing(
            seen, after=after, limit=GOSSIP_ROWS_MAX, known=self._keys_upto, had=had
        )
        new = trusted_vector(source, withheld) if complete else self.acked
        delta = PackedDelta(self.acked, new, rows, clock)
        if len(rows) == 0 and complete:
            if not idle and self.acked.dominates(new):
                # Keep the position: the next range must start where the last one sent ended.
                return None
            self._awaits, self._reached = False, {}
            self._after = self._keys_upto = reached
            self._had = HAD_NONE
            return delta, 0, (after, reached)
        self.number += 1
        self._awaits, self._repeat_at = True, repeat_at
        self._reached[self.number] = reached, complete
        if len(self._reached) > _UNANSWERED_MAX:
            del self._reached[min(self._reached)]
        return delta, self.number, (after, reached)
