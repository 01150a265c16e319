"""When and with whom: the rounds in which a replica tells its peers what they lack.

What a peer lacks is its flows' matter. A delta names the life of the receiver that it was made for:
a late last part must not count at a receiver that has started anew and lacks the parts before it.

A promise, an empty delta towards our own newest vector, goes out when idle and is not answered.
Where both maps have no more to say than that, one message says it for both.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from crdt import LWWMap, Origin, Stamp, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
)
from presence_actors.core.replica.gateway_liveness import GatewayReports
from presence_actors.core.replica.transfer import Transfer, believed_of

__all__ = ["Gossip", "Peer"]


class Peer:
    """Another replica of the same shard."""

    __slots__ = (
        "asked",
        "bridges",
        "hears_us",
        "is_eager",
        "last_message_at",
        "node",
        "ready",
        "transfers",
    )

    def __init__(self) -> None:
        #: Its present life; None before it was heard.
        self.node: NodeId | None = None
        self.last_message_at: Instant | None = None
        #: Whether what it said last was no greeting: a link may be cut in one direction only.
        self.hears_us = False
        self.ready = False
        #: The zones to which it speaks for its own.
        self.bridges: tuple[ZoneId, ...] = ()
        #: When it spoke to us for its zone last, or looked for somebody who answers; None if what
        #: it said last was neither.
        self.asked: Instant | None = None
        #: Whether it has just answered a delta, and may lack more.
        self.is_eager = False
        self.transfers = (Transfer(), Transfer())

    def note(self, node: NodeId, now: Instant, *, ready: bool) -> None:
        """It was heard; a new life knows nothing of what the old one was told."""
        if node != self.node:
            self.node = node
            presence, durable = self.transfers
            self.transfers = (Transfer(presence.number), Transfer(durable.number))
        self.last_message_at = now
        self.ready = ready

    def is_silent(self, now: Instant, after_ms: int) -> bool:
        """Whether nothing was heard of it for `after_ms`, or ever."""
        return self.last_message_at is None or now - self.last_message_at >= after_ms


class Gossip:
    """All peers of one replica, and when they are due.

    A round is due `gossip_interval_ms` after a change, and `gossip_idle_ms` after the last promise
    at the latest. Peers that are silent get greetings only. Between two zones only the bridges
    speak: on each side the smallest name of those that hear the other one. The rest hears it there.
    """

    def __init__(self, node: NodeId, shard: ShardId, knobs: Knobs, now: Now) -> None:
        self._node = node
        self._shard = shard
        self._knobs = knobs
        #: The other replicas of the shard, in all zones.
        self._peers: dict[NodeName, Peer] = {}
        self._zone = zone_of(node)
        #: Those of our own zone, and those of each other one; each in the order of names.
        self._near: list[tuple[NodeName, Peer]] = []
        self._far: dict[ZoneId, list[tuple[NodeName, Peer]]] = {}
        self.next_round = now.instant
        self._next_promise = now.instant

    def __iter__(self) -> Iterator[tuple[NodeName, Peer]]:
        return iter(self._peers.items())

    def known(self) -> list[NodeId]:
        """The lives of the peers that were met."""
        return [peer.node for peer in self._peers.values() if peer.node is not None]

    def unmet(self) -> list[NodeId]:
        """For each peer that was never met a life that nobody has, older than all others."""
        return [NodeId(f"{name}/0") for name, peer in self._peers.items() if peer.node is None]

    def note_peers(self, names: Iterable[NodeName], now: Now) -> None:
        """The other replicas of the shard are these now."""
        self._peers = {name: self._peers.get(name) or Peer() for name in sorted(names)}
        self._near, self._far = [], {}
        for name, peer in self._peers.items():
            zone = zone_of(name)
            here = self._near if zone == self._zone else self._far.setdefault(zone, [])
            here.append((name, peer))
        self.next_round = now.instant

    def want_round(self, now: Now) -> None:
        """Something changed that peers lack."""
        soon = Instant(now.instant + self._knobs.gossip_interval_ms)
        self.next_round = min(self.next_round, soon)

    def is_idle_round(self, now: Now) -> bool:
        """Whether it is time for promises to all; if so, the next time is set."""
        idle = now.instant >= self._next_promise
        if idle:
            self._next_promise = Instant(now.instant + self._knobs.gossip_idle_ms)
        self.next_round = self._next_promise
        return idle

    def heed(
        self,
        node: NodeId,
        now: Now,
        *,
        ready: bool,
        greets: bool = False,
        bridges: tuple[ZoneId, ...] = (),
    ) -> Peer | None:
        """The peer that speaks, unless it is a stranger or an old life of one.

        Args:
            node: Its life.
            now: When it was heard.
            ready: Whether it may vouch for absence.
            greets: Whether it does not know yet that we are there.
            bridges: The zones to which it speaks for its own.
        """
        peer = self._peers.get(name_of(node))
        if peer is None:
            return None
        late = peer.node is not None and is_newer(peer.node, node)
        # One that speaks while the other is silent is no late word of an old life: the clock of
        # the new life's machine is behind.
        if late and not peer.is_silent(now.instant, self._knobs.peer_silence_ms):
            return None
        if peer.node != node:
            self.want_round(now)
        peer.note(node, now.instant, ready=ready)
        peer.hears_us = not greets
        peer.bridges = bridges
        peer.asked = now.instant if greets or self._zone in bridges else None
        return peer

    def note_ack(self, message: GossipAck, now: Now) -> None:
        """A peer answered a delta."""
        peer = self._peers.get(name_of(message.sender))
        if peer is None or message.sender != peer.node or message.receiver != self._node:
            return
        peer.last_message_at = now.instant
        flow = peer.transfers[message.map]
        lapsed = flow.note_seen(message.seen, Origin(message.sender))
        if not message.accepted:
            flow.note_refusal(message.transfer)
        answers = flow.note_answer(message.transfer, accepted=message.accepted)
        # What was refused since it built on what has lapsed there is made anew at once.
        if lapsed or (answers and message.accepted):
            peer.is_eager = True
            self.want_round(now)

    def is_bridge(self, now: Now) -> bool:
        """Whether we speak for our zone: the smallest name of those that hear each other does."""
        return not any(
            name < name_of(self._node) and self._talks_with(peer, now) for name, peer in self._near
        )

    def _is_silent(self, peer: Peer, now: Now) -> bool:
        return peer.is_silent(now.instant, self._silence_ms)

    def _talks_with(self, peer: Peer, now: Now) -> bool:
        """Whether we hear each other: who does not hear us cannot tell others what we know."""
        return peer.hears_us and not self._is_silent(peer, now)

    def bridges(self, now: Now) -> tuple[ZoneId, ...]:
        """The zones to which we speak for ours: we hear them, and nobody before us speaks."""
        ours = name_of(self._node)
        return tuple(
            zone
            for zone, peers in self._far.items()
            if not all(self._is_silent(peer, now) for _, peer in peers)
            and not any(name < ours for name in self._speakers(zone, now))
        )

    def relays(self, zones: Iterable[ZoneId], now: Now) -> dict[ZoneId, NodeName]:
        """Who of the others here speaks to each of these zones, where somebody does."""
        return {zone: names[0] for zone in zones if (names := self._speakers(zone, now))}

    def abroad(self, book: GatewayReports) -> list[GatewayReport]:
        """What other zones are told of gateways: what all of ours hear."""
        return book.summary([name_of(self._node), *(name for name, _ in self._near)])

    def _speakers(self, zone: ZoneId, now: Now) -> list[NodeName]:
        """Who of the others here has said that it speaks to the zone."""
        return [
            name
            for name, peer in self._near
            if zone in peer.bridges and self._talks_with(peer, now)
        ]

    def _spoken_to(self, bridges: tuple[ZoneId, ...], now: Now) -> list[tuple[NodeName, Peer]]:
        """Peers of our zone, and of each other one the first that hears us, if we speak to it.

        Also those before it, so that the first ones find each other again after a cut. While nobody
        speaks to a zone, all of us look for a way. Whoever looks for one to us, or has found it, is
        answered by anybody.
        """
        spoken = list(self._near)
        for zone, peers in self._far.items():
            looks = zone in bridges or not self._speakers(zone, now)
            for name, peer in peers:
                is_found = self._talks_with(peer, now)
                # Its answers alone do not count, or two would keep each other talking for ever.
                asks = peer.asked is not None and now.instant - peer.asked < self._silence_ms
                if looks or asks:
                    spoken.append((name, peer))
                looks = looks and not is_found
        return spoken

    @property
    def _silence_ms(self) -> int:
        """Who has nothing to say speaks in idle rounds only: of these one may be late or lost."""
        return max(self._knobs.peer_silence_ms, 2 * self._knobs.gossip_idle_ms)

    def silent_peers(self, now: Now) -> list[NodeName]:
        """Peers of whom nothing was heard for `peer_silence_ms`, or ever."""
        return [
            name
            for name, peer in self._peers.items()
            if peer.is_silent(now.instant, self._silence_ms)
        ]

    def all_restarted(self) -> bool:
        """Whether every peer of our zone was heard and none may vouch for absence, or none is."""
        return all(peer.last_message_at is not None and not peer.ready for _, peer in self._near)

    def round(
        self,
        maps: tuple[LWWMap, LWWMap],
        withheld: tuple[VersionVector, VersionVector],
        clock: Stamp,
        holders: list[GatewayReport],
        book: GatewayReports,
        now: Now,
        *,
        idle: bool,
        ready: bool,
    ) -> list[tuple[NodeName, GossipDelta | GossipPromise]]:
        """To each peer what it lacks of either map, or a promise if it is time for one.

        Nobody is told of origins that are `withheld`, up to those stamps: we may not speak for
        them. Of gateways we say in our zone what we hear ourselves (`holders`), as everybody there
        does, and what is said by zones that speak to us alone. Another zone hears us alone, so
        there we say what all of our zone hear (`book`).
        """
        abroad = self.abroad(book) if self._far else holders
        believed = (believed_of(maps[0], withheld[0]), believed_of(maps[1], withheld[1]))
        repeat_at = Instant(now.instant + self._knobs.resend_ms)
        messages: list[tuple[NodeName, GossipDelta | GossipPromise]] = []
        bridges = self.bridges(now)
        at_home = [*holders, *book.passed_on(bridges)] if bridges else holders
        for name, peer in self._spoken_to(bridges, now):
            quiet = peer.is_silent(now.instant, self._silence_ms)
            # Zones hear of each other at the idle pace, but a transfer goes on at once.
            urgent = zone_of(name) == self._zone or peer.is_eager
            peer.is_eager = False
            deltas: list[GossipDelta] = []
            for which, (flow, source) in enumerate(zip(peer.transfers, maps, strict=True)):
                waits = quiet or not urgent or flow.is_outdated or not flow.lags(source)
                if waits and not idle:
                    continue
                if quiet:
                    flow.break_off()
                step = flow.next_delta(
                    source,
                    withheld[which],
                    clock=clock,
                    now=now.instant,
                    repeat_at=repeat_at,
                    idle=idle,
                    greet=quiet,
                )
                if step is None:
                    continue
                delta, transfer, stretch = step
                message = GossipDelta(
                    shard=self._shard,
                    sender=self._node,
                    receiver=None if quiet or flow.acked is None else peer.node,
                    map=which,
                    delta=delta,
                    transfer=transfer,
                    seen=believed[which],
                    ready=ready,
                    holders=at_home if zone_of(name) == self._zone else abroad,
                    stretch=stretch,
                    bridges=bridges,
                )
                deltas.append(message)
            messages.extend((name, message) for message in _in_one(deltas))
        return messages


def _in_one(deltas: list[GossipDelta]) -> Sequence[GossipDelta | GossipPromise]:
    """The deltas that go to a peer in one round; in one message if they only promise."""
    if len(deltas) < len((PRESENCE, DURABLE)):
        return deltas
    first, second = deltas
    # A number is given to what has rows, and to each part of it.
    if first.transfer or second.transfer or first.receiver != second.receiver:
        return deltas
    promise = GossipPromise(
        shard=first.shard,
        sender=first.sender,
        receiver=first.receiver,
        clock=first.delta.clock,
        bases=(first.delta.base, second.delta.base),
        seen=(first.seen, second.seen),
        stretches=(first.stretch, second.stretch),
        ready=first.ready,
        holders=first.holders,
        bridges=first.bridges,
    )
    return [promise]
