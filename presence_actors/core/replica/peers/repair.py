"""Repairs the difference between our copy of a map and a peer's, by sending the rows it lacks.

Our change log is the stream to the peer. Each delta covers the next range of it, and omits the rows
that the peer's vector covers. Deltas do not wait for each other: each names the unacknowledged one
that it `follows`, and the peer merges it only after that one. The peer's own gossip acknowledges
them. After a loss, the transfer goes back to the last acknowledged position and reads the log
again, so nothing is buffered for retransmission.

A large range is sent in parts, one at a time. Only the last part, which reaches the end of the log,
advances the peer's vector. Otherwise the vector could cover an old version of a row while the row's
newest version, the only one in the log, is still unsent. So a transfer does not end while more than
one part's rows change per round trip. Such a link could not keep up afterwards either.

Rows in columns identify entries by hash. They include the full key of each entry added since the
last transfer that the peer received to its end. The end of a part would be too late a limit: an
entry added before it and changed after it comes in a later part. A peer that has forgotten an entry
refuses a row without its key, and then receives all keys again.

The size of parts (`GOSSIP_ROWS_MAX`) and the resend interval affect speed only. The rules above are
needed for convergence. `Gossip` asks for the deltas, and `ShardStore.merge` merges them at the
peer. docs/internals/replication.md explains promises and the horizon.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from crdt import CrdtError, LWWMap, Origin, PackedRows, Row, VersionVector
from crdt.table.merging import HAD_NONE, Had
from presence_actors.config import Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.limits import GOSSIP_LISTED_MAX, GOSSIP_ROWS_MAX
from presence_actors.core.replica.store import OriginResync

#: With this many unacknowledged deltas, the transfer waits for an answer.
_WINDOW: Final = 16
#: The number of recent deltas for which a late answer still counts.
_UNANSWERED_MAX: Final = 2 * _WINDOW


class Range(NamedTuple):
    """A range of the log and its rows, as in `GossipDelta`. Without rows, `number` is 0."""

    stretch: tuple[int, int]
    follows: int
    number: int = 0
    rows: list[Row] | PackedRows | None = None
    more: bool = False
    urgent: bool = False


class Transfer:
    """Tracks the exchange of one map with one incarnation of a peer, and reads its next range."""

    def __init__(self, knobs: Knobs, number: int = 0) -> None:
        self._knobs = knobs
        #: The vector that the peer reported. None until its first report.
        self.acked: VersionVector | None = None
        #: Set when the peer falls silent, since others may update it. Cleared by its next report.
        self.is_outdated = False
        #: The number of our newest delta with rows. Numbers are never reused, because two
        #: incarnations of a peer may alternate and their answers may arrive late.
        self.number = number
        #: The peer has every row of our log up to `_after`. Rows up to `_sent` are in flight.
        self._after = self._sent = 0
        #: The first and the last of the unacknowledged deltas that continue each other, or zeros.
        self._first = self._last = 0
        #: Set by an urgent delta. Cleared by its answer, or when the transfer goes back.
        self._awaits = False
        #: Set when the transfer goes back after a loss. Cleared by the next acknowledgement.
        self._repeats = False
        self._repeat_at = Instant(0)
        #: {number of an unacknowledged delta: (its end in our log, whether it is the last part)}.
        #: Late answers count. Otherwise a link slower than the resend interval would never get past
        #: the first part.
        self._reached: dict[int, tuple[int, bool]] = {}
        #: The peer has the full key of every entry added to our log up to this position.
        self._keys_upto = 0
        #: During a rescan, the rows to skip because the peer still has them.
        self._had = HAD_NONE
        #: {origin: the stamp up to which its rows were not sent}; see `next_range`.
        self._withheld = VersionVector()
        #: The number of the peer's newest delta that we have merged.
        self.accepted = 0
        #: Whether we have caught up with the peer at least once while the peer was synced.
        self.synchronised = False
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
        acked = self.acked
        if acked is None or seen.dominates(acked):
            self.acked, self.is_outdated = seen, False
            return False
        if seen[sender] < acked[sender]:
            return False
        self.is_outdated = False
        lapsed = acked.origins() - seen.origins()
        if lapsed:
            self._rescan(lapsed)
        self.acked = acked.without(lapsed).merge(seen)
        return bool(lapsed)

    def _rescan(self, origins: Iterable[Origin]) -> None:
        """Read the log again from its start, for the rows of these origins.

        Rows of other origins that were acknowledged are skipped, even if the peer's vector does not
        cover them. The origins of an unfinished rescan are kept: the peer replaces all its rows of
        those origins with the rows that arrive, and so would drop any that were skipped.
        """
        had = Had(max(self._had.upto, self._after), self._had.but_of.union(origins))
        self.restart()
        self._had = had

    def note_refusal(self, number: int) -> None:
        """Restart the transfer after the peer refused a delta.

        A delta built before the current rescan is exempt. The peer refused it because its base has
        the lost origin, which the rescan already makes up for.
        """
        if not self._had.but_of or number in self._reached:
            self.restart()

    def restart(self) -> None:
        """Restart from the beginning of the log, with full keys."""
        self._after, self._keys_upto, self._reached, self._had = 0, 0, {}, HAD_NONE
        self._go_back()

    def note_loss(self, number: int) -> bool:
        """Go back if this delta is in flight, since the peer misses it. Return whether it was."""
        is_in_flight = self._first <= number <= self._last
        if is_in_flight:
            self._go_back()
        return is_in_flight

    def _go_back(self) -> None:
        self._repeats = self._repeats or self._last > 0
        self._sent, self._first, self._last, self._awaits = self._after, 0, 0, False

    def note_accepted(self, number: int, now: Instant) -> bool:
        """Record that the peer has merged a delta. Return whether the transfer waited for that."""
        if number not in self._reached:
            return False
        position, complete = self._reached[number]
        self._reached = {later: at for later, at in self._reached.items() if later > number}
        self._after, self._sent = max(self._after, position), max(self._sent, position)
        self._repeat_at = self._repeat_after(now)
        waited, self._awaits, self._repeats = self._awaits, False, False
        if number == self._last:
            self._first = self._last = 0
        if complete:
            self._keys_upto, self._had = max(self._keys_upto, position), HAD_NONE
        return waited

    def interrupt(self) -> None:
        """Stop waiting for the answer of a silent peer. The transfer resumes when it is back."""
        self._go_back()
        self.is_outdated = True

    def lags(self, source: LWWMap) -> bool:
        """Return whether the log has rows that were not sent yet."""
        return self._sent < source.log_position and not self.is_outdated

    def is_settled(self, source: LWWMap, withheld: VersionVector) -> bool:
        """Return whether the peer has confirmed all that we have, so that a promise is no news."""
        acked, ours = self.acked, source.columns.vector
        if acked is None or self._after != source.log_position or self._withheld != withheld:
            return False
        return acked == ours or acked.merge(withheld).dominates(ours)

    def is_in_step(self, follows: int) -> bool:
        """Return whether the peer's next range follows no gap, refusal or unfinished resync."""
        return follows in (0, self.accepted) and not self.refused and self.resync.is_idle()

    def next_range(
        self, source: LWWMap, withheld: VersionVector, now: Instant, *, idle: bool, urgent: bool
    ) -> Range | None:
        """Return the next range of the log to send, or None while an answer is outstanding.

        Args:
            source: Our map.
            withheld: The rows not to send: their origins are beyond the horizon, or the peer hears
                their zone itself. The delta must claim none of these origins.
            now: The current time.
            idle: Whether a promise is due. If not, return None rather than a range without news.
            urgent: Whether the peer must answer rows at once.
        """
        if self._last and now >= self._repeat_at:
            self._go_back()
        if self.acked is None or self._awaits:
            return None
        if self._withheld and (released := self._withheld.beyond(withheld)):
            # The peer has not received the withheld rows of these origins.
            self._rescan(released)
        self._withheld = withheld
        after, follows = self._sent, self._last
        rows, reached, complete = self._missing(source, self.acked, withheld)
        if complete and not len(rows):
            if not idle and (follows or self.acked.merge(withheld).dominates(source.vector)):
                # Keep the position: the next range must start where the last one sent ended.
                return None
            self._sent = reached
            if follows:
                self._reached[follows] = reached, True
            else:
                self._after = self._keys_upto = reached
                self._reached, self._had = {}, HAD_NONE
            return Range((after, reached), follows)
        self.number += 1
        self._sent, self._first, self._last = reached, self._first or self.number, self.number
        self._reached[self.number] = reached, complete
        if len(self._reached) > _UNANSWERED_MAX:
            del self._reached[min(self._reached)]
        self._awaits = urgent or self._repeats or not complete or len(self._reached) >= _WINDOW
        if self._awaits or not follows:
            self._repeat_at = self._repeat_after(now)
        return Range((after, reached), follows, self.number, rows, not complete, self._awaits)

    def _repeat_after(self, now: Instant) -> Instant:
        """Return when to go back. A delta that is not urgent may be answered by a promise."""
        idle_ms = 0 if self._awaits else self._knobs.gossip_idle_ms
        return Instant(now + self._knobs.resend_ms + idle_ms)

    def _missing(
        self, source: LWWMap, acked: VersionVector, withheld: VersionVector
    ) -> tuple[list[Row] | PackedRows, int, bool]:
        """Return the unsent rows, the position reached, and whether that is the end of the log."""
        after, end, had = self._sent, source.log_position, HAD_NONE
        if after == end >= self._had.upto:
            return [], end, True
        seen = acked.merge(withheld)
        if after < self._had.upto:
            # The peer may fully resync any origin that is missing from its vector, and would then
            # drop the rows that we skip.
            full_resync = source.vector.origins() - acked.origins()
            had = Had(self._had.upto, self._had.but_of | full_resync)
        elif end - after <= min(GOSSIP_LISTED_MAX, GOSSIP_ROWS_MAX):
            return source.missing_list(seen, after=after), end, True
        return source.columns.missing(
            seen, after=after, limit=GOSSIP_ROWS_MAX, known=self._keys_upto, had=had
        )
