"""Decides when a replica confirms a gateway's writes of records.

A write is in force as soon as a replica has it. It is confirmed once two replicas of the zone have
synced it, or one if no other is in contact and able to save. Without a disk, memory counts. Other
zones are never awaited. A later start must know which files those are, so the answer also waits
until half of the machines have saved that (`witnesses`).

    gateway --Operations--> replica --GossipDelta.asks--> peer
                               | syncs its file             | syncs its file
    gateway <---Changed---- replica <--GossipAck.saved--- peer

The replica numbers the answers that it owes. A number stands for *all* records that it had by then,
because a command that finds its rule in place writes nothing, and that rule may be unsaved too. A
delta asks only if it reaches the end of the log, so the peer that has merged it has all of those.
Any number of answers share one sync, and so a slow disk gets larger batches.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.core.ids import NodeId, RequestId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.limits import SAVE_SLOW_MS
from presence_actors.core.messages import Keeper, Verdict
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.peers.gossip import Gossip, GossipReceiver, Peer
from presence_actors.core.replica.roll import keeper_of
from presence_actors.core.replica.witnesses import COPIES, Witnesses
from presence_actors.core.vocabulary import ErrorCode

#: By then a disk that hangs counts as failing, so only a transfer that never ends takes this long.
_WAIT_MS_MAX: Final = 2 * SAVE_SLOW_MS
_MAY_HOLD: Final = "It is in force, but a restart may lose it: repeat the call"
_NO_DISK: Final = (
    f"the write is not saved: every disk for it is full or failing. {_MAY_HOLD} "
    "(see CHANGELOG.md#wait-for-the-disk)"
)
_TOO_SLOW: Final = f"the write is not saved twice yet: a replica is far behind. {_MAY_HOLD}"
_NO_WITNESSES: Final = f"the write is not saved: most machines are out of contact. {_MAY_HOLD}"
_SEALED: Final = (
    "the write is not confirmed: the service has not reached its backups since its start "
    f"(see presence status). {_MAY_HOLD}"
)


class _Owed(NamedTuple):
    number: int
    until: Instant
    verdict: Verdict
    #: None if nobody waits, and the replica only finds out who has its records.
    send: Callable[[Verdict], None] | None
    is_restore: bool


class Confirmations:
    """Holds a replica's answers back until they are true, and tells peers what it has synced.

    Args:
        context: The replica.
        gossip: Asks the peers, and knows how far each has saved.
        receiver: Answers the peers.
        witnesses: Those of the worker; None without a disk.
    """

    def __init__(
        self,
        context: Context,
        gossip: Gossip,
        receiver: GossipReceiver,
        witnesses: Witnesses | None,
    ) -> None:
        self._witnesses = witnesses
        #: Without witnesses, a gateway soon lapses. Its clients then repeat their writes elsewhere,
        #: which they would not do after an error.
        self._lapse_ms = min(context.knobs.lease_ms, 2 * _WAIT_MS_MAX)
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
        #: Whether this replica could save, and which peers could, when the claim was last checked.
        #: Only a `hold` changes a claim.
        self._claimed_for: tuple[bool, list[NodeId | None]] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a gateway or a peer waits."""
        return bool(self._owed or self.asked or self._saving)

    def hold(
        self, verdict: Verdict, send: Callable[[Verdict], None] | None, *, is_restore: bool = False
    ) -> None:
        """Send a verdict once all records so far are saved, or an error if they cannot be."""
        now = self._context.now
        self._number += 1
        self._claimed_for = None
        self.save_at_once()
        until = Instant(now.instant + _WAIT_MS_MAX)
        self._owed.append(_Owed(self._number, until, verdict, send, is_restore))
        self._gossip.ask_to_save(self._number, now)

    def renew_claim(self, now: Now, *, can_save: bool) -> None:
        """Have all records saved as for a write, if other files than the claimed ones get them."""
        if (witnesses := self._witnesses) is None or self._owed:
            return
        peers = [p for p in self._gossip.local_peers() if p.ready and p.saves_until > now.instant]
        able = can_save, [one.node for one in peers]
        if able == self._claimed_for:
            return
        if len(self._context.store.durable) or witnesses.roll.has_claims:
            self._claimed_for = able
            if witnesses.is_outdated(self._context.shard, self._keepers(peers, with_us=can_save)):
                self.hold(Verdict(RequestId(0)), None)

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
            number, until, verdict, send, is_restore = self._owed[0]
            savers = [peer for peer in peers if peer.saved >= number]
            saved = self._keepers(savers, with_us=self._saved >= number)
            expects_more = (can_save and self._saved < number) or any(
                peer.saved < number for peer in awaited
            )
            if len(saved) < COPIES and expects_more:
                trouble = _TOO_SLOW
            elif saved:
                able = self._keepers(awaited, with_us=can_save)
                trouble = self._claim(saved, able, now, is_restore=is_restore)
            else:
                trouble = _NO_DISK
            if trouble is _NO_WITNESSES:
                until = Instant(until + self._lapse_ms)
            is_awaited = trouble is _TOO_SLOW or (trouble and send and saved)
            if is_awaited and now.instant < until:
                ends = (peer.saves_until for peer in awaited if peer.saves_until > now.instant)
                return min(ends, default=None)
            self._owed.popleft()
            if trouble:
                verdict = replace(verdict, code=ErrorCode.UNAVAILABLE, message=trouble)
            if send is not None:
                send(verdict)
        self._gossip.ask_to_save(0, now)
        return None

    def _keepers(self, peers: list[Peer], *, with_us: bool) -> list[Keeper]:
        nodes = [self._context.node] * with_us + [peer.node for peer in peers if peer.node]
        return [*map(keeper_of, nodes)]

    def _claim(self, saved: list[Keeper], able: list[Keeper], now: Now, *, is_restore: bool) -> str:
        """Return why a write that these keepers have saved cannot be confirmed yet, or ""."""
        if (witnesses := self._witnesses) is None:
            return ""
        if not witnesses.claim(self._context.shard, saved, able, now):
            return _NO_WITNESSES
        return _SEALED if witnesses.is_sealed and not is_restore else ""
