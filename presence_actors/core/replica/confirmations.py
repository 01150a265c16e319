"""Decides when a replica confirms a gateway's writes of records.

A write is in force as soon as a replica has it. It is confirmed once two replicas of the zone have
synced it, or one if no other is in contact and able to save. Without a disk, memory counts. Other
zones are never awaited.

    gateway --Operations--> replica --GossipDelta.asks--> peer
                               | syncs its file             | syncs its file
    gateway <---Changed---- replica <--GossipAck.saved--- peer

The replica numbers the answers that it owes. A number stands for *all* records that it had by then,
because a command that finds its rule in place writes nothing, and that rule may be unsaved too. A
delta asks only if it reaches the end of the log, so the peer that has merged it has all of those.
Any number of answers share one sync, and so a slow disk gets larger batches.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import SAVE_SLOW_MS
from presence_actors.core.messages import Verdict
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.peers.gossip import Gossip, GossipReceiver
from presence_actors.core.vocabulary import ErrorCode

_COPIES: Final = 2
#: By then a disk that hangs counts as failing, so only a transfer that never ends takes this long.
_WAIT_MS_MAX: Final = 2 * SAVE_SLOW_MS
_MAY_HOLD: Final = "It is in force, but a restart may lose it: repeat the call"
_NO_DISK: Final = (
    f"the write is not saved: every disk for it is full or failing. {_MAY_HOLD} "
    "(see CHANGELOG.md#wait-for-the-disk)"
)
_TOO_SLOW: Final = f"the write is not saved twice yet: a replica is far behind. {_MAY_HOLD}"


class _Owed(NamedTuple):
    number: int
    until: Instant
    verdict: Verdict
    send: Callable[[Verdict], None]


class Confirmations:
    """Holds a replica's answers back until they are true, and tells peers what it has synced.

    Args:
        context: The replica.
        gossip: Asks the peers, and knows how far each has saved.
        receiver: Answers the peers.
    """

    def __init__(self, context: Context, gossip: Gossip, receiver: GossipReceiver) -> None:
        self._context = context
        self._gossip = gossip
        self._receiver = receiver
        #: In the order of their numbers.
        self._owed: deque[_Owed] = deque()
        #: The number of the newest answer, and the one up to which our own file is synced.
        self._number = self._saved = 0
        #: {replica that waits for our file, which may be this one: its number}, for the next save
        #: and for the one that is under way.
        self.asked: dict[NodeId, int] = {}
        self._saving: dict[NodeId, int] = {}

    @property
    def is_busy(self) -> bool:
        """Whether a gateway or a peer waits."""
        return bool(self._owed or self.asked or self._saving)

    def hold(self, verdict: Verdict, send: Callable[[Verdict], None]) -> None:
        """Send a verdict once all records so far are saved, or an error if they cannot be."""
        now = self._context.now
        self._number += 1
        self.save_at_once()
        self._owed.append(_Owed(self._number, Instant(now.instant + _WAIT_MS_MAX), verdict, send))
        self._gossip.ask_to_save(self._number, now)

    def save_at_once(self) -> None:
        """Have our file synced with all records so far, as soon as it is free."""
        self.asked[self._context.node] = self._number

    def begin_save(self) -> None:
        """Record that a save has begun which has all records, and will be synced."""
        self._saving, self.asked = self.asked, {}

    def end_save(self, *, is_saved: bool) -> None:
        """Record the outcome of that save."""
        saving, self._saving = self._saving, {}
        if not is_saved:
            self.asked = saving | self.asked
            return
        self._saved = saving.pop(self._context.node, self._saved)
        for peer, number in saving.items():
            self._receiver.report_saved(peer, number)

    def run_due(self, now: Now, *, can_save: bool, has_stalled: bool) -> Instant | None:
        """Send the answers that are decided. Return when the next peer will count as silent.

        Args:
            now: The current time.
            can_save: Whether our own disk works.
            has_stalled: Whether peers may seem silent only because their messages are unread.
        """
        peers = self._gossip.local_peers()
        awaited = [p for p in peers if p.saves_until > (0 if has_stalled else now.instant)]
        while self._owed:
            number, until, verdict, send = self._owed[0]
            copies = (self._saved >= number) + sum(peer.saved >= number for peer in peers)
            expects_more = (can_save and self._saved < number) or any(
                peer.saved < number for peer in awaited
            )
            if copies < _COPIES and expects_more:
                if now.instant < until:
                    ends = (peer.saves_until for peer in awaited if peer.saves_until > now.instant)
                    return min(ends, default=None)
                verdict = replace(verdict, code=ErrorCode.UNAVAILABLE, message=_TOO_SLOW)
            elif not copies:
                verdict = replace(verdict, code=ErrorCode.UNAVAILABLE, message=_NO_DISK)
            self._owed.popleft()
            send(verdict)
        self._gossip.ask_to_save(0, now)
        return None
