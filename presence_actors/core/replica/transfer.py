"""What one life of a peer has of one map, and what to send it next.

A *transfer* is stop-and-wait: a delta with rows goes out, and the next one only after its answer.
What changes meanwhile gathers in the change log, the newest version of each row. A delta that is
too large goes in parts: all but the last leave the vector where it is (new = base), and the last
carries everything up to the end of the log, so that its vector may be claimed. (Lowering the vector
of a truncated delta cannot be made right: a superseded stamp would be claimed and never sent.)

Rows name entries by their hashes. The full key goes along where the peer may lack it: of entries
that came here after the last transfer which the peer got to its end. (Not after the last part: an
old entry that changed late in the log comes with a later part, and may be news.) A peer that has
forgotten an entry refuses what it gets of it without the key, and then gets all keys again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdt import CrdtError, LWWMap, Origin, PackedDelta, Stamp, VersionVector
from crdt.merging import HAD_NONE, Had
from presence_actors.core.instants import Instant
from presence_actors.core.limits import GOSSIP_ROWS_MAX
from presence_actors.core.replica.origin_resync import OriginResync

__all__ = ["Transfer", "believed_of"]

#: Transfers whose late answer still counts.
_UNANSWERED_MAX: Final = 16


def believed_of(source: LWWMap, withheld: VersionVector) -> VersionVector:
    """What we may claim to have seen of a map."""
    return source.vector.without(withheld.origins()) if withheld else source.vector


class Transfer:
    """What one life of a peer has of one of our maps."""

    __slots__ = (
        "_after",
        "_awaits",
        "_had",
        "_known",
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
        #: What the peer says it has seen; None before it said anything.
        self.acked: VersionVector | None = None
        #: Whether the peer fell silent since: others may have told it what it lacked.
        self.is_outdated = False
        #: Whether we once had all that this peer had when it was ready.
        self.synchronised = False
        #: The number of the newest delta that wants an answer. None of ours is ever given out
        #: twice: two lives of a peer may take turns, and late answers of the first come again.
        self.number = number
        #: The peer has every row of our log up to here.
        self._after = 0
        #: What the peer has all the same, until we have looked through our log again. If we begin
        #: once more, all that we looked for has to come once more, or it counts as gone there.
        self._had = HAD_NONE
        #: The peer knows every entry that was in our log up to here, whatever became of it since.
        self._known = 0
        #: Whether the answer to the newest delta is due.
        self._awaits = False
        #: {unanswered transfer: where in our log it ends, and whether that was all of the log}. A
        #: slow answer to an earlier one counts, or a link whose way back takes longer than we wait
        #: would never get beyond the first part.
        self._reached: dict[int, tuple[int, bool]] = {}
        self._repeat_at = Instant(0)
        #: Origins of which we told the peer nothing, or nothing up to a stamp, since we have not
        #: heard them for too long.
        self._withheld = VersionVector()
        #: For what the last delta of the peer was refused, if it was.
        self.refused: type[CrdtError] | None = None
        #: What came of origins that are replaced as a whole.
        self.resync = OriginResync()

    def note_seen(self, seen: VersionVector, teller: Origin) -> bool:
        """The peer, which writes under this name, told what it has seen; whether some has lapsed.

        That shrinks in one life only by what the peer no longer counts or has forgotten: of that
        it may lack any row that we have. A word that a later one has overtaken says nothing more.
        """
        if self.acked is not None and seen[teller] < self.acked[teller]:
            return False
        self.is_outdated = False
        if self.acked is None:
            self.acked = seen
            return False
        lapsed = self.acked.origins() - seen.origins()
        if lapsed:
            self._look_again(lapsed)
            self.acked = self.acked.without(lapsed)
        self.acked = self.acked.merge(seen)
        return bool(lapsed)

    def _look_again(self, origins: Iterable[Origin]) -> None:
        """All of our log, for rows of these.

        What the peer has of others it has kept, also rows that no vector covers, as those that
        gateways showed to replicas which had all started anew.
        """
        self._had = Had(max(self._had.upto, self._after), self._had.but_of.union(origins))
        self._after, self._known, self._reached, self._awaits = 0, 0, {}, False

    def note_refusal(self, transfer: int) -> None:
        """The peer refused a delta.

        If it was made before we knew what the peer no longer counts, that was the reason.
        """
        if not self._had.but_of or transfer in self._reached:
            self.begin_again()

    def begin_again(self) -> None:
        """What the peer is thought to have, it may lack."""
        self._after, self._known, self._reached, self._awaits = 0, 0, {}, False
        self._had = HAD_NONE

    def note_answer(self, transfer: int, *, accepted: bool) -> bool:
        """The peer answered a delta; whether it was an unanswered one."""
        reached = self._reached.get(transfer)
        if reached is None:
            return False
        position, complete = reached
        self._awaits = False
        self._reached = {later: at for later, at in self._reached.items() if later > transfer}
        if accepted:
            self._after = max(self._after, position)
            if complete:
                self._known = max(self._known, position)
                self._had = HAD_NONE
        return True

    def break_off(self) -> None:
        """The peer fell silent: do not wait for its answer, begin again when it is heard."""
        self._awaits, self.is_outdated = False, True

    def lags(self, source: LWWMap) -> bool:
        """Whether there may be rows that the peer lacks."""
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
        """What to send now, its transfer number, and where in our log its rows are.

        Number 0 is a promise that wants no answer. None while an answer is awaited, or, unless it
        is time for promises (`idle`), if the peer has seen all that we have: what changed here came
        from there. With `greet`, or while we know nothing of the peer, it is an empty delta that
        only shows that we live. Nothing is said of rows that are `withheld`.
        """
        if self.acked is None or greet:
            return PackedDelta.nothing(clock), 0, (0, 0)
        if self._awaits and now < self._repeat_at:
            return None
        seen = self.acked
        if heard_again := self._withheld.origins() - withheld.origins():
            # Of these the peer has been told nothing.
            self._look_again(heard_again)
        self._withheld = withheld
        if withheld:
            seen = seen.merge(withheld)
        after = self._after
        had = HAD_NONE
        if after < self._had.upto:
            # An origin that we know and the peer does not count may be replaced there as a whole:
            # whatever is not told of it would be gone.
            anew = source.vector.origins() - self.acked.origins()
            had = Had(self._had.upto, self._had.but_of | anew)
        rows, reached, complete = source.columns.missing(
            seen, after=after, limit=GOSSIP_ROWS_MAX, known=self._known, had=had
        )
        new = believed_of(source, withheld) if complete else self.acked
        delta = PackedDelta(self.acked, new, rows, clock)
        if len(rows) == 0 and complete:
            if not idle and self.acked.dominates(new):
                # The next stretch begins where the last one ended that the peer was told of.
                return None
            self._awaits, self._reached = False, {}
            self._after = self._known = reached
            self._had = HAD_NONE
            return delta, 0, (after, reached)
        self.number += 1
        self._awaits, self._repeat_at = True, repeat_at
        self._reached[self.number] = reached, complete
        if len(self._reached) > _UNANSWERED_MAX:
            del self._reached[min(self._reached)]
        return delta, self.number, (after, reached)
