"""Schedules the gossip rounds of a replica, and selects the peers of each round.

`Transfer` decides which rows a peer lacks. A delta names the incarnation of its receiver. Otherwise
a restarted receiver could accept a late final part without having the earlier parts.

An idle replica sends a *promise*: an empty delta up to its newest vector, which needs no
acknowledgement. Promises for both maps share one message. A *greeting* is an empty delta that names
no receiver. It is sent to a peer that is silent or has not reported its vector yet.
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
from presence_actors.core.replica.repair import Transfer, trusted_vector

__all__ = ["Gossip", "Peer"]


class Peer:
    """Another replica of the same shard."""

    __slots__ = (
        "bridges",
        "is_eager",
        "last_message_at",
        "node",
        "ready",
        "receives_from_us",
        "requested_at",
        "transfers",
    )

    def __init__(self) -> None:
        #: The peer's current incarnation. None until its first message.
        self.node: NodeId | None = None
        self.last_message_at: Instant | None = None
        #: False if the peer's last gossip was a greeting. A link may fail in one direction only.
        self.receives_from_us = False
        self.ready = False
        #: The zones to which the peer is the bridge of its own zone.
        self.bridges: tuple[ZoneId, ...] = ()
        #: When the peer last gossiped, if it greeted us or is a bridge to our zone. Otherwise None.
        self.requested_at: Instant | None = None
        #: Set when the peer acknowledges a delta and may still lack rows. Cleared by its next
        #: round.
        self.is_eager = False
        self.transfers = (Transfer(), Transfer())

    def note(self, node: NodeId, now: Instant, *, ready: bool) -> None:
        """Record a message from the peer. A different incarnation starts with fresh transfers."""
        if node != self.node:
            self.node = node
            presence, durable = self.transfers
            self.transfers = (Transfer(presence.number), Transfer(durable.number))
        self.last_message_at = now
        self.ready = ready

    def is_silent(self, now: Instant, after_ms: int) -> bool:
        """Return whether the peer has sent nothing for `after_ms`, or nothing at all."""
        return self.last_message_at is None or now - self.last_message_at >= after_ms


class Gossip:
    """Tracks the peers of one replica, and builds the messages of each round.

    A round is due `gossip_interval_ms` after a change, and at most `gossip_idle_ms` after the last
    promise. Silent peers receive only greetings.

    Only bridges gossip between two zones. On each side, the bridge is the replica with the smallest
    name among those that receive from the other zone. The other replicas get the changes from it.
    """

    def __init__(self, node: NodeId, shard: ShardId, knobs: Knobs, now: Now) -> None:
        self._node = node
        self._shard = shard
        self._knobs = knobs
        #: The other replicas of the shard, in all zones.
        self._peers: dict[NodeName, Peer] = {}
        self._zone = zone_of(node)
        #: The peers in our zone, and those in each other zone, sorted by name.
        self._local: list[tuple[NodeName, Peer]] = []
        self._remote: dict[ZoneId, list[tuple[NodeName, Peer]]] = {}
        self.next_round = now.instant
        self._next_promise = now.instant

    def __iter__(self) -> Iterator[tuple[NodeName, Peer]]:
        return iter(self._peers.items())

    def known(self) -> list[NodeId]:
        """Return the incarnations of the peers that have sent a message."""
        return [peer.node for peer in self._peers.values() if peer.node is not None]

    def unmet(self) -> list[NodeId]:
        """Return a placeholder incarnation, older than any real one, for each peer never seen."""
        return [NodeId(f"{name}/0") for name, peer in self._peers.items() if peer.node is None]

    def note_peers(self, names: Iterable[NodeName], now: Now) -> None:
        """Set the other replicas of the shard, and schedule a round immediately."""
        self._peers = {name: self._peers.get(name) or Peer() for name in sorted(names)}
        self._local, self._remote = [], {}
        for name, peer in self._peers.items():
            zone = zone_of(name)
            group = self._local if zone == self._zone else self._remote.setdefault(zone, [])
            group.append((name, peer))
        self.next_round = now.instant

    def want_round(self, now: Now) -> None:
        """Schedule a round within `gossip_interval_ms`."""
        soon = Instant(now.instant + self._knobs.gossip_interval_ms)
        self.next_round = min(self.next_round, soon)

    def is_idle_round(self, now: Now) -> bool:
        """Return whether promises to all peers are due, and schedule the next idle round."""
        idle = now.instant >= self._next_promise
        if idle:
            self._next_promise = Instant(now.instant + self._knobs.gossip_idle_ms)
        self.next_round = self._next_promise
        return idle

    def note_message(
        self,
        node: NodeId,
        now: Now,
        *,
        ready: bool,
        greets: bool = False,
        bridges: tuple[ZoneId, ...] = (),
    ) -> Peer | None:
        """Record gossip and return its peer, or None for an unknown node or an old incarnation.

        Args:
            node: The sender's incarnation.
            now: The time of arrival.
            ready: Whether the sender is synced.
            greets: Whether the message is a greeting.
            bridges: The zones to which the sender is a bridge.
        """
        peer = self._peers.get(name_of(node))
        if peer is None:
            return None
        late = peer.node is not None and is_newer(peer.node, node)
        # If the stored incarnation is silent, this is not a late message from an older one. It
        # comes from a new incarnation on a host with a clock that is behind.
        if late and not peer.is_silent(now.instant, self._knobs.peer_silence_ms):
            return None
        if peer.node != node:
            self.want_round(now)
        peer.note(node, now.instant, ready=ready)
        peer.receives_from_us = not greets
        peer.bridges = bridges
        peer.requested_at = now.instant if greets or self._zone in bridges else None
        return peer

    def note_ack(self, message: GossipAck, now: Now) -> None:
        """Record a peer's answer to a delta."""
        peer = self._peers.get(name_of(message.sender))
        if peer is None or message.sender != peer.node or message.receiver != self._node:
            return
        peer.last_message_at = now.instant
        transfer = peer.transfers[message.map]
        lapsed = transfer.note_seen(message.seen, Origin(message.sender))
        if not message.accepted:
            transfer.note_refusal(message.transfer)
        was_pending = transfer.note_answer(message.transfer, accepted=message.accepted)
        # Rebuild a delta immediately if its base has an origin that the peer stopped trusting.
        if lapsed or (was_pending and message.accepted):
            peer.is_eager = True
            self.want_round(now)

    def is_zone_leader(self, now: Now) -> bool:
        """Return whether we act for our zone, as the smallest name among its connected replicas."""
        return not any(
            name < name_of(self._node) and self._is_connected(peer, now)
            for name, peer in self._local
        )

    def _is_silent(self, peer: Peer, now: Now) -> bool:
        return peer.is_silent(now.instant, self._silence_ms)

    def _is_connected(self, peer: Peer, now: Now) -> bool:
        """Return whether the link works both ways. Only then can the peer relay our changes."""
        return peer.receives_from_us and not self._is_silent(peer, now)

    def bridges(self, now: Now) -> tuple[ZoneId, ...]:
        """Return the zones that we receive from and that have no bridge with a smaller name."""
        ours = name_of(self._node)
        return tuple(
            zone
            for zone, peers in self._remote.items()
            if not all(self._is_silent(peer, now) for _, peer in peers)
            and not any(name < ours for name in self._bridging_peers(zone, now))
        )

    def relays(self, zones: Iterable[ZoneId], now: Now) -> dict[ZoneId, NodeName]:
        """Return the first local peer that is a bridge, for each of these zones that has one."""
        return {zone: names[0] for zone in zones if (names := self._bridging_peers(zone, now))}

    def zone_summary(self, reports: GatewayReports) -> list[GatewayReport]:
        """Return the merged gateway reports of our whole zone, to be sent to other zones."""
        return reports.summary([name_of(self._node), *(name for name, _ in self._local)])

    def _bridging_peers(self, zone: ZoneId, now: Now) -> list[NodeName]:
        """Return the connected local peers that claim to be a bridge to the zone."""
        return [
            name
            for name, peer in self._local
            if zone in peer.bridges and self._is_connected(peer, now)
        ]

    def _recipients(self, bridges: tuple[ZoneId, ...], now: Now) -> list[tuple[NodeName, Peer]]:
        """Return all local peers, and the first connected peer of each zone that we bridge to.

        Peers that sort before that one are included, so that the preferred bridges reconnect after
        a partition. While a zone has no bridge, every replica probes it. Every replica also answers
        remote peers that probe our zone or bridge to it.
        """
        recipients = list(self._local)
        for zone, peers in self._remote.items():
            probes = zone in bridges or not self._bridging_peers(zone, now)
            for name, peer in peers:
                is_found = self._is_connected(peer, now)
                # Acknowledgements do not count. Otherwise two non-bridges would gossip forever.
                is_requested = (
                    peer.requested_at is not None
                    and now.instant - peer.requested_at < self._silence_ms
                )
                if probes or is_requested:
                    recipients.append((name, peer))
                probes = probes and not is_found
        return recipients

    @property
    def _silence_ms(self) -> int:
        """The silence timeout. It tolerates one late or lost idle round."""
        return max(self._knobs.peer_silence_ms, 2 * self._knobs.gossip_idle_ms)

    def silent_peers(self, now: Now) -> list[NodeName]:
        """Return the peers that have sent nothing within the silence timeout."""
        return [
            name
            for name, peer in self._peers.items()
            if peer.is_silent(now.instant, self._silence_ms)
        ]

    def all_restarted(self) -> bool:
        """Return whether every local peer has reported that it is not synced, or there is none."""
        return all(peer.last_message_at is not None and not peer.ready for _, peer in self._local)

    def round(
        self,
        maps: tuple[LWWMap, LWWMap],
        withheld: tuple[VersionVector, VersionVector],
        clock: Stamp,
        holders: list[GatewayReport],
        reports: GatewayReports,
        now: Now,
        *,
        idle: bool,
        ready: bool,
    ) -> list[tuple[NodeName, GossipDelta | GossipPromise]]:
        """Return for each peer the rows that it lacks of either map, or a promise if one is due.

        Origins in `withheld` are beyond the horizon, so their rows up to those stamps are not sent.

        Local peers receive our own gateway reports (`holders`) and those of the zones that we
        bridge to. Another zone has no source but us, so it receives the `reports` of our whole
        zone.
        """
        for_remote = self.zone_summary(reports) if self._remote else holders
        trusted = (trusted_vector(maps[0], withheld[0]), trusted_vector(maps[1], withheld[1]))
        repeat_at = Instant(now.instant + self._knobs.resend_ms)
        messages: list[tuple[NodeName, GossipDelta | GossipPromise]] = []
        bridges = self.bridges(now)
        for_local = [*holders, *reports.relayed(bridges)] if bridges else holders
        for name, peer in self._recipients(bridges, now):
            quiet = peer.is_silent(now.instant, self._silence_ms)
            # Other zones are updated in idle rounds, but a running transfer continues immediately.
            urgent = zone_of(name) == self._zone or peer.is_eager
            peer.is_eager = False
            deltas: list[GossipDelta] = []
            for which, (transfer, source) in enumerate(zip(peer.transfers, maps, strict=True)):
                waits = quiet or not urgent or transfer.is_outdated or not transfer.lags(source)
                if waits and not idle:
                    continue
                if quiet:
                    transfer.interrupt()
                step = transfer.next_delta(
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
                delta, number, stretch = step
                message = GossipDelta(
                    shard=self._shard,
                    sender=self._node,
                    receiver=None if quiet or transfer.acked is None else peer.node,
                    map=which,
                    delta=delta,
                    transfer=number,
                    seen=trusted[which],
                    ready=ready,
                    holders=for_local if zone_of(name) == self._zone else for_remote,
                    stretch=stretch,
                    bridges=bridges,
                )
                deltas.append(message)
            messages.extend((name, message) for message in _combine_promises(deltas))
        return messages


def _combine_promises(deltas: list[GossipDelta]) -> Sequence[GossipDelta | GossipPromise]:
    """Combine the two deltas for a peer into one message if both are promises."""
    if len(deltas) < len((PRESENCE, DURABLE)):
        return deltas
    first, second = deltas
    # Only a delta with rows, or a part of one, has a transfer number.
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
