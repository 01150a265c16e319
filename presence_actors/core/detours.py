"""Sends frames round a broken or late link, through a third worker of the zone.

Both ends of such a link keep their leases, so nothing else would end the doubt. The receiver
chooses the way, since only it knows what arrives:

* A seat that has not heard a peer directly and in time *asks* it through a worker that it does
  hear. It tries one after the other, and stays with the first that brings a frame back.
* A seat that is asked sends its frames through that worker. On the link itself it sends only
  *probes*, by which the asker finds out that the link is back.

So no frame travels twice, a dead peer costs the others only the questions, and an earlier release,
which never asks, is sent all directly. All ages are round trips (`core.shared.clocks`), so a detour
makes nothing look younger than it is. Frames can overtake each other as the way changes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, MessagesReceived
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Detour, PeerMessage
from presence_actors.core.shared.placement import worker_beside
from presence_actors.core.shared.returns import LONG_AGO

__all__ = ["Detours"]

#: A smaller zone has no third worker, and pays nothing.
_WORKERS_MIN: Final = 3


@dataclass(slots=True)
class _Peer:
    #: When it was last heard directly and in time, or else was first sent anything.
    heard_at: int | None = None
    #: Its incarnation, and when any frame of that last came.
    node: NodeId | None = None
    seen_at: int = LONG_AGO
    #: The worker that we ask through, and when that last brought a frame of the peer.
    carrier: NodeName | None = None
    carried_at: int = LONG_AGO
    #: The greatest `Detour.sent` that has come round.
    newest: int = LONG_AGO
    #: The worker that the peer has asked through, and until when that holds.
    way: NodeName | None = None
    way_until: int = LONG_AGO
    #: When the next question and the next probe may go.
    ask_at: int = LONG_AGO
    probe_at: int = LONG_AGO


class Detours:
    """The ways between one seat and the other seats of its zone."""

    def __init__(self, node: NodeId, knobs: Knobs) -> None:
        self._node, self._name, self._knobs = node, name_of(node), knobs
        self._workers: list[NodeName] = []
        #: Empty in a zone that is too small for detours.
        self.peers: dict[NodeName, _Peer] = {}

    def note_cluster(self, event: ClusterChanged) -> None:
        """Set the seats of the zone."""
        self._workers = sorted(one.name for one in event.workers)
        names = (*self._workers, *event.gateways) if len(self._workers) >= _WORKERS_MIN else ()
        self.peers = {one: self.peers.get(one) or _Peer() for one in names if one != self._name}

    def note_frame(self, frame: MessagesReceived, late_ms: int, now: Instant) -> None:
        """Record a frame that has come directly, with the age of its sender's last dated one."""
        if (peer := self.peers.get(name_of(frame.sender))) is None:
            return
        if peer.node != frame.sender:
            peer.node, peer.newest = frame.sender, LONG_AGO
        peer.seen_at = now
        if frame.messages and isinstance(probe := frame.messages[0], Detour):
            # A probe is as late as the frames that came round, plus its lag behind them. What we
            # are only to carry on says nothing of this link.
            is_probe = (probe.sender, probe.to) == (frame.sender, self._name)
            late_ms += peer.newest - probe.sent if is_probe else 0
        if late_ms < self._knobs.peer_silence_ms:
            peer.heard_at = now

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
            # A replaced incarnation may still run. As with links, only one has the name.
            is_older = peer.node is not None and is_newer(peer.node, detour.sender)
            if self._is_heard(name, now) or (is_older and peer.seen_at > oldest):
                return False, []
            peer.node, peer.newest = detour.sender, LONG_AGO
        peer.seen_at, peer.newest = now, max(peer.newest, detour.sent)
        if through == peer.carrier or peer.carried_at <= oldest:
            peer.carrier, peer.carried_at = through, now
        if detour.messages:
            return True, []
        peer.way, peer.way_until = through, now + 2 * self._knobs.peer_silence_ms
        # A worker sends a gateway nothing without a beat, so it cannot wait for a frame to ask.
        return False, [] if self._is_heard(name, now) else self._ask(name, peer, now)

    def route(self, sends: list[Send], now: Instant) -> list[Send]:
        """Return the frames to send in place of these, with at most one for each seat."""
        oldest = now - self._knobs.peer_silence_ms
        for send in sends:
            peer = self.peers.get(send.to)
            if peer and (peer.heard_at is None or peer.heard_at <= oldest or now < peer.way_until):
                break
        else:
            return sends
        frames: dict[NodeName, list[PeerMessage]] = {}
        for send in sends:
            for one in self._route(send, now):
                frames.setdefault(one.to, []).extend(one.messages)
        return [Send(to, messages) for to, messages in frames.items()]

    def _route(self, send: Send, now: Instant) -> list[Send]:
        name, peer = send.to, self.peers.get(send.to)
        if peer is None or isinstance(send.messages[-1], Detour):
            return [send]
        if peer.heard_at is None:
            peer.heard_at = now
        sends = [] if self._is_heard(name, now) else self._ask(name, peer, now)
        if peer.way is None or now >= peer.way_until or not self._is_heard(peer.way, now):
            return [send, *sends]
        sends.append(Send(peer.way, [Detour(self._node, name, now, send.messages)]))
        if now >= peer.probe_at:
            peer.probe_at = now + self._knobs.gateway_beat_ms // 2
            sends.append(Send(name, [Detour(self._node, name, now)]))
        return sends

    def _is_heard(self, name: NodeName, now: Instant) -> bool:
        heard_at = self.peers[name].heard_at if name in self.peers else None
        return heard_at is not None and now - heard_at < self._knobs.peer_silence_ms

    def _ask(self, name: NodeName, peer: _Peer, now: Instant) -> list[Send]:
        if now < peer.ask_at:
            return []
        if now - peer.carried_at >= self._knobs.peer_silence_ms:
            # Each pair begins with another worker.
            ends = [worker_beside(self._name), worker_beside(name)]
            # Workers without a common shard are silent to each other, but hear all gateways.
            heard = {worker_beside(one) for one in self.peers if self._is_heard(one, now)}
            thirds = [one for one in self._workers if one not in ends and one in heard]
            later = [one for one in thirds if one > (peer.carrier or ends[0])]
            peer.carrier = next(iter(later or thirds), None)
        if peer.carrier is None:
            return []
        peer.ask_at = now + self._knobs.gateway_beat_ms // 4
        return [Send(peer.carrier, [Detour(self._node, name, now)])]
