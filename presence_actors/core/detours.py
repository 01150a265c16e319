"""Sends frames round a broken or late link, through a third worker of the zone.

Both ends of such a link keep their leases, so nothing else would end the doubt. The receiver
chooses the way, since only it knows what arrives:

* A seat that has not heard a peer directly and in time *asks* it through a worker that it does
  hear. It tries one after the other, and stays with the first that brings a frame back.
* A seat that is asked sends its frames through that worker. On the link itself it sends only
  *probes*, by which the asker finds out that the link is back.
* A question that is late itself is ignored. Its way would be no use, and would be taken up even
  after the link has healed.

The two directions are independent, so a peer has a state for each: `_Inbound` and `_Outbound`.
`Detours._inbound` and `_outbound` derive them from the times in `_Peer`.

No frame travels twice, and a dead peer costs the others only the questions. All ages are round
trips (`core.shared.clocks`), so a detour makes nothing look younger than it is. Frames can overtake
each other as the way changes.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, MessagesReceived
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Detour, PeerMessage
from presence_actors.core.shared.clocks import PeerClocks
from presence_actors.core.shared.placement import worker_beside
from presence_actors.core.shared.returns import LONG_AGO

#: A smaller zone has no third worker, and pays nothing.
_WORKERS_MIN: Final = 3


class _Inbound(Enum):
    """How a peer's frames reach us. Each finding lasts for `peer_silence_ms`."""

    #: On the link, and in time. There is nothing to ask.
    DIRECT = auto()
    #: Through our carrier. We keep asking through it, or the peer would return to the link.
    CARRIED = auto()
    #: Late or not at all. Each question goes through the next worker.
    MISSING = auto()


class _Outbound(Enum):
    """How our frames go to a peer."""

    #: On the link, since the peer has not asked lately.
    DIRECT = auto()
    #: Through the worker that it has asked through. The link gets only probes.
    ROUND = auto()
    #: It has asked, but we no longer hear that worker. The link is the better chance.
    STRANDED = auto()


@dataclass(slots=True)
class _Peer:
    """The facts about another seat of the zone."""

    #: Its incarnation, when any frame of that last came, and the greatest `Detour.sent` among them.
    node: NodeId | None = None
    seen_at: int = LONG_AGO
    newest: int = LONG_AGO

    # Inbound.
    #: When it was last heard directly and in time, or else was first sent anything.
    heard_at: int = LONG_AGO
    #: The worker that we ask through, and when that last brought a frame of the peer.
    carrier: NodeName | None = None
    carried_at: int = LONG_AGO
    #: When more than a question last came round.
    detoured_at: int = LONG_AGO
    #: When the next question may go.
    ask_at: int = LONG_AGO

    # Outbound.
    #: The worker that the peer has asked through, and until when that holds.
    way: NodeName | None = None
    way_until: int = LONG_AGO
    #: When the next probe may go.
    probe_at: int = LONG_AGO


class Detours:
    """The ways between one seat and the other seats of its zone."""

    def __init__(self, node: NodeId, knobs: Knobs, clocks: PeerClocks) -> None:
        self._clocks = clocks
        self._node, self._name, self._knobs = node, name_of(node), knobs
        #: Two frames that are each this late make a worker's answer late, which can cause marks.
        self._late_ms = knobs.peer_silence_ms // 2
        self._workers: list[NodeName] = []
        #: Empty in a zone that is too small for detours.
        self.peers: dict[NodeName, _Peer] = {}

    # States.

    def _inbound(self, peer: _Peer, now: Instant) -> _Inbound:
        if now - peer.heard_at < self._knobs.peer_silence_ms:
            return _Inbound.DIRECT
        if now - peer.carried_at < self._knobs.peer_silence_ms:
            return _Inbound.CARRIED
        return _Inbound.MISSING

    def _outbound(self, peer: _Peer, now: Instant) -> _Outbound:
        if peer.way is None or now >= peer.way_until:
            return _Outbound.DIRECT
        worker = self.peers.get(peer.way)
        if worker is not None and self._inbound(worker, now) is _Inbound.DIRECT:
            return _Outbound.ROUND
        return _Outbound.STRANDED

    def indirect(self, now: Instant) -> list[NodeName]:
        """Return the peers with which frames go round, in either direction."""
        return [
            name
            for name, peer in self.peers.items()
            if now < peer.way_until or self._inbound(peer, now) is _Inbound.CARRIED
        ]

    # Input.

    def note_cluster(self, event: ClusterChanged) -> None:
        """Set the seats of the zone."""
        self._workers = sorted(worker.name for worker in event.workers)
        names = (*self._workers, *event.gateways) if len(self._workers) >= _WORKERS_MIN else ()
        self.peers = {name: self.peers.get(name) or _Peer() for name in names if name != self._name}

    def note_frame(self, frame: MessagesReceived, late_ms: int, now: Instant) -> None:
        """Record a frame that has come directly, with the age of its sender's last dated one."""
        if (peer := self.peers.get(name_of(frame.sender))) is None:
            return
        if peer.node != frame.sender:
            if self._is_outdone(peer, frame.sender, now):
                return
            peer.node, peer.newest = frame.sender, LONG_AGO
        peer.seen_at = now
        span_ms = self._knobs.peer_silence_ms
        has_detours = frame.messages and isinstance(frame.messages[0], Detour)
        if has_detours and (probe := self._probe_in(frame)):
            # A probe is as late as the frames that came round, plus its lag behind them.
            late_ms += peer.newest - probe.sent
        elif now - peer.detoured_at < span_ms <= now - peer.heard_at:
            return  # `late_ms` may be that of a frame which has overtaken this one.
        if late_ms < self._late_ms:
            peer.heard_at = now

    def _is_outdone(self, peer: _Peer, node: NodeId, now: Instant) -> bool:
        """Return whether we hear a newer incarnation. An old one may run on, or only be late."""
        is_older = peer.node is not None and is_newer(peer.node, node)
        return is_older and now - peer.seen_at < self._knobs.peer_silence_ms

    def _probe_in(self, frame: MessagesReceived) -> Detour | None:
        """Return the sender's probe. It may follow what we are to carry to others."""
        detours = (one for one in frame.messages if isinstance(one, Detour))
        return next(
            (one for one in detours if (one.sender, one.to) == (frame.sender, self._name)), None
        )

    def take(self, carrier: NodeId, detour: Detour, now: Instant) -> tuple[bool, list[Send]]:
        """Return whether a detour's messages are for us, and what to send because of it."""
        if detour.to != self._name:
            is_first_leg = detour.sender == carrier and detour.to in self.peers
            return False, [Send(detour.to, [detour])] * is_first_leg
        name, through = name_of(detour.sender), name_of(carrier)
        peer = self.peers.get(name)
        if peer is None or through == name or through not in self._workers:
            return False, []
        oldest = now - self._knobs.peer_silence_ms
        if peer.node != detour.sender:
            # As with links, only one incarnation has the name.
            is_direct = self._inbound(peer, now) is _Inbound.DIRECT
            if is_direct or self._is_outdone(peer, detour.sender, now):
                return False, []
            peer.node, peer.newest = detour.sender, LONG_AGO
        peer.seen_at, peer.newest = now, max(peer.newest, detour.sent)
        # We stay with a carrier for as long as it brings frames.
        if through == peer.carrier or peer.carried_at <= oldest:
            peer.carrier, peer.carried_at = through, now
        if detour.messages:
            peer.detoured_at = now
            return True, []
        if self._clocks.age_ms(detour.sender, detour.sent, now) < self._late_ms:
            peer.way, peer.way_until = through, now + 2 * self._knobs.peer_silence_ms
        # A worker sends a gateway nothing without a beat, so it cannot wait for a frame to ask.
        return False, self._ask(name, peer, now)

    # Output.

    def route(self, sends: list[Send], now: Instant) -> list[Send]:
        """Return the frames to send in place of these, with at most one for each seat."""
        oldest = now - self._knobs.peer_silence_ms
        for send in sends:
            # Every frame passes here, so this tests for `DIRECT` in both directions without a call.
            peer = self.peers.get(send.to)
            if peer and (peer.heard_at <= oldest or now < peer.way_until):
                break
        else:
            return sends
        frames: dict[NodeName, list[PeerMessage]] = {}
        for send in sends:
            for routed in self._route(send, now):
                frames.setdefault(routed.to, []).extend(routed.messages)
        return [Send(to, messages) for to, messages in frames.items()]

    def _route(self, send: Send, now: Instant) -> list[Send]:
        name, peer = send.to, self.peers.get(send.to)
        if peer is None or isinstance(send.messages[-1], Detour):
            return [send]
        if peer.heard_at == LONG_AGO:
            peer.heard_at = now  # It is not missing before it has had the time to answer.
        sends = self._ask(name, peer, now)
        if peer.way is None or self._outbound(peer, now) is not _Outbound.ROUND:
            return [send, *sends]
        sent = self._clocks.shown_to(name, now)
        sends.append(Send(peer.way, [Detour(self._node, name, sent, send.messages)]))
        if now >= peer.probe_at:
            peer.probe_at = now + self._knobs.gateway_beat_ms // 2
            sends.append(Send(name, [Detour(self._node, name, sent)]))
        return sends

    def _ask(self, name: NodeName, peer: _Peer, now: Instant) -> list[Send]:
        """Return the question to a peer, if one is due."""
        inbound = self._inbound(peer, now)
        if inbound is _Inbound.DIRECT or now < peer.ask_at:
            return []
        if inbound is _Inbound.MISSING:
            peer.carrier = self._next_carrier(name, peer, now)
        if peer.carrier is None:
            return []
        peer.ask_at = now + self._knobs.gateway_beat_ms // 4
        return [Send(peer.carrier, [Detour(self._node, name, self._clocks.shown_to(name, now))])]

    def _next_carrier(self, name: NodeName, peer: _Peer, now: Instant) -> NodeName | None:
        """Return the next worker of a third machine that we hear. Each seat begins with another."""
        ends = [worker_beside(self._name), worker_beside(name)]
        oldest = now - self._knobs.peer_silence_ms
        direct = (seat for seat, other in self.peers.items() if other.heard_at > oldest)
        # Workers without a common shard are silent to each other, but hear all gateways.
        heard = {worker_beside(seat) for seat in direct}
        thirds = [worker for worker in self._workers if worker not in ends and worker in heard]
        later = [worker for worker in thirds if worker > (peer.carrier or ends[0])]
        return next(iter(later or thirds), None)
