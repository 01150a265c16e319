"""Decides which messages a worker takes from whom, so that a zone writes for its own gateways only.

1. A gateway attaches in its own zone, under its own id, and writes only entries that it holds.
2. Another zone sends only gossip, broadcasts and zone reports. It calls only its gateways silent.
3. In gossip from another zone, an entry's holder is in the zone of the entry's origin.
4. A replica takes news of an origin in its own zone from another zone only if it has no better
   source. Zones relay between replicas that cannot reach each other, and return the rows of ended
   incarnations. Neither can be told from a forgery, because rows are not signed.

A refused message is dropped like a lost one. A relay that has only overtaken the direct path passes
when it is repeated, since the replica has those rows by then.

A row from another zone must also decode. Otherwise every process that read it would fail.
"""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from crdt import LWWMap, Origin, Row, Stamp, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.config import Knobs
from presence_actors.core.effects import Report
from presence_actors.core.ids import NodeId, NodeName, ShardId, name_of, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import GOSSIP_ROWS_MAX, WORKERS_REPORTED_MAX
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Body,
    Broadcasts,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Layout,
    Operations,
    PeerMessage,
    Segment,
    Worker,
    ZoneReport,
)
from presence_actors.core.replica.machine import ReplicaMachine
from presence_actors.core.replica.records.erasure import is_receipt, vector_in
from presence_actors.core.shared.end_requests import end_requests_in
from presence_actors.core.shared.groups import key_in
from presence_actors.core.shared.rules import (
    MEMBER,
    activities_in,
    ends_at,
    is_activity,
    is_marker,
    is_nameless,
    is_progress,
    is_rule,
    is_trigger,
    marker_in,
)
from presence_actors.core.shared.trigger_records import absence_in, nameless_in, trigger_in
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    decode_end,
    decode_entry,
    decode_intent,
    decode_last_seen,
    decode_notified,
    entry_status,
)

#: The number of (sender, reason) pairs remembered, so that each is reported once.
_REPORTED_MAX: Final = 256

_Gossip = GossipDelta | GossipPromise


class Authorship:
    """Screens the messages that reach one worker."""

    def __init__(self, node: NodeId, knobs: Knobs, now: Now) -> None:
        self._zone = zone_of(node)
        self._knobs = knobs
        #: The ids of this zone's other replicas, and when one of them or we last started.
        self._incarnations: dict[tuple[ShardId, NodeName], NodeId] = {}
        self._restarted_at = now.instant
        #: When a replica last had all the writes of a local peer, by that peer's own promise.
        self._level_at: dict[tuple[ShardId, NodeName], Instant] = {}
        #: The number of refused messages.
        self.refused = 0
        self._reported: dict[tuple[NodeName, str], None] = {}
        self._reports: list[Report] = []

    def take_reports(self) -> list[Report]:
        """Return the refusals of a new kind or sender since the last call."""
        reports, self._reports = self._reports, []
        return reports

    def admits(self, sender: NodeId, message: PeerMessage) -> bool:
        """Return whether the sender may send this message at all. Count a refusal."""
        if zone_of(sender) != self._zone:
            return self._accept(sender, _offence_of_zone(sender, message))
        if isinstance(message, Segment):
            for body in message.bodies:
                if not self._accept(sender, _offence_of_gateway(sender, body)):
                    return False
        return True

    def note_promise(
        self, sender: NodeId, promise: GossipPromise, replica: ReplicaMachine, now: Now
    ) -> None:
        """Record a promise that the replica has handled, if it comes from this zone."""
        if zone_of(sender) != self._zone:
            return
        name, stamp = name_of(sender), promise.seen[PRESENCE][Origin(sender)]
        if self._incarnations.get((replica.shard, name)) != sender:
            self._incarnations[replica.shard, name], self._restarted_at = sender, now.instant
        # On a slow link, a relay through another zone is the better source.
        is_fresh = now.wall - stamp_wall(stamp) <= self._knobs.drift_ms_max
        is_level = replica.maps()[PRESENCE].vector.covers(Origin(sender), stamp)
        if promise.receiver == replica.node and is_fresh and is_level:
            self._level_at[replica.shard, name] = now.instant

    def screened(
        self, sender: NodeId, gossip: _Gossip, replica: ReplicaMachine, now: Now
    ) -> _Gossip | None:
        """Return gossip without the claims that its sender may not make, or None to refuse it."""
        if zone_of(sender) == self._zone:
            return gossip
        if isinstance(gossip, GossipPromise):
            presence, durable = (
                self._credible(sender, gossip.seen[which], which, replica, now)
                for which in (PRESENCE, DURABLE)
            )
            if presence is None or durable is None:
                return None
            return msgspec.structs.replace(gossip, seen=(presence, durable))
        if not self._accept(sender, self._offence_of_rows(gossip, replica, now)):
            return None
        seen = self._credible(sender, gossip.seen, gossip.map, replica, now)
        return None if seen is None else msgspec.structs.replace(gossip, seen=seen)

    def _offence_of_rows(self, delta: GossipDelta, replica: ReplicaMachine, now: Now) -> str | None:
        source, news = replica.maps()[delta.map], dict[Origin, None]()
        for row in _rows_of(delta, source):
            zone = zone_of(row.origin)
            if delta.map == PRESENCE and (row.live or row.holder) and zone_of(row.holder) != zone:
                return "sent an entry whose gateway is not in the zone of its origin"
            if not is_readable(delta.map, row):
                return "sent a row that cannot be read"
            if zone == self._zone and not source.vector.covers(row.origin, row.stamp):
                news[row.origin] = None
        if any(self._is_first_hand(origin, delta.map, replica, now) for origin in news):
            return f"sent rows in the name of zone {self._zone} that their origin has not sent"
        return None

    def _credible(
        self, sender: NodeId, seen: VersionVector, which: int, replica: ReplicaMachine, now: Now
    ) -> VersionVector | None:
        """Lower a vector to ours for first-hand origins. Refuse it if it is ahead of our writes."""
        ours = replica.believed(which, now)
        ahead = [origin for origin in seen.beyond(ours) if zone_of(origin) == self._zone]
        if Origin(replica.node) in ahead:
            self._accept(sender, "claims to have writes that this worker has not made")
            return None
        lowered = [one for one in ahead if self._is_first_hand(one, which, replica, now)]
        if not lowered:
            return seen
        return seen.without(lowered).merge(VersionVector({one: ours[one] for one in lowered}))

    def _is_first_hand(self, origin: str, which: int, replica: ReplicaMachine, now: Now) -> bool:
        """Return whether the replica needs no other zone to learn of an origin in its own zone."""
        knobs = self._knobs
        if origin == replica.node or not replica.is_ready:
            return origin == replica.node

        def is_in_contact(name: NodeName) -> bool:
            level_at = self._level_at.get((replica.shard, name))
            return level_at is not None and now.instant - level_at < knobs.peer_silence_ms

        if self._incarnations.get((replica.shard, name_of(origin))) == origin:
            return is_in_contact(name_of(origin))
        # An ended origin's records are relayed for ever, and its entries only for the horizon.
        is_settled = now.instant - self._restarted_at >= knobs.horizon_ms + knobs.outlasts_ms
        local = (peer.name for peer in replica.peers(now) if zone_of(peer.name) == self._zone)
        return which == PRESENCE and is_settled and all(map(is_in_contact, local))

    def _accept(self, sender: NodeId, offence: str | None) -> bool:
        """Return whether there is no offence. Otherwise count it, and report the first."""
        if offence is None:
            return True
        self.refused += 1
        key = name_of(sender), offence
        if key not in self._reported:
            if len(self._reported) >= _REPORTED_MAX:
                del self._reported[next(iter(self._reported))]
            self._reported[key] = None
            self._reports.append(Report("MessageRefused", sender, offence))
        return False


def _offence_of_gateway(sender: NodeId, body: Body) -> str | None:
    if isinstance(body, Attach):
        if body.gateway != sender or any(holder != sender for holder in body.rows.holders):
            return "announced the entries of another gateway"
    elif isinstance(body, Operations):
        for row in body.rows:
            if row.holder != sender:
                return "wrote an entry of another gateway"
        for row in body.end_requests:
            if row.live or row.holder:
                return "sent an entry as an end request"
    return None


def _offence_of_zone(sender: NodeId, message: PeerMessage) -> str | None:
    match message:
        case GossipDelta() if len(message.rows) + len(message.packed or ()) > GOSSIP_ROWS_MAX:
            return f"sent a delta of more than {GOSSIP_ROWS_MAX} rows"
        case GossipPromise(holders=reports) if any(
            zone_of(report.gateway) != zone_of(sender) for report in reports
        ):
            return "reported on a gateway of another zone"
        case GossipPromise(relayed=reports) if any(one.silent_since is not None for one in reports):
            return "reported a gateway of another zone as silent"
        case ZoneReport():
            return _offence_of_report(message)
        case GossipDelta() | GossipPromise() | GossipAck() if name_of(
            message.sender or sender
        ) != name_of(sender):
            return "gossiped in the name of another worker"
        case GossipDelta() | GossipPromise() | GossipAck() | Broadcasts():
            return None
        case _:
            return f"sent a {type(message).__name__}, which stays within a zone"


def _offence_of_report(report: ZoneReport) -> str | None:
    gateways = [*report.roster.running, *report.roster.ended] if report.roster else []
    if max(len(report.workers), len(gateways) // 2) > WORKERS_REPORTED_MAX:
        return f"reported more than {WORKERS_REPORTED_MAX} workers or gateways"
    if any(zone_of(name) != report.zone for name in (*(w.name for w in report.workers), *gateways)):
        return "reported a worker or a gateway in a zone that is not its own"
    if report.layout is not None and not _is_within(report.layout, report.workers):
        return "reported a layout with workers that the zone does not have"
    return None


def _is_within(layout: Layout, workers: list[Worker]) -> bool:
    names = {worker.name for worker in workers}
    return len(layout.resting) <= WORKERS_REPORTED_MAX and all(
        len(group) <= len(names) and names.issuperset(group)
        for group in (layout.hosts, *layout.leaving.values(), *layout.table.values())
    )


def _rows_of(delta: GossipDelta, source: LWWMap) -> Iterator[Row]:
    """Yield the rows of a delta, with their full keys. The merge refuses those that lack one."""
    yield from delta.rows
    if not delta.packed:
        return
    entries = source.columns.entries
    numbers = entries.find(delta.packed.keys).tolist()
    for number, row in zip(numbers, delta.packed.listed(), strict=True):
        key = row.id or (entries.row(number).key if number else None)
        if key is not None:
            stamp, origin = Stamp(row.stamp), Origin(row.origin)
            yield Row(key, stamp, origin, row.epoch, row.status, row.holder, row.value)


_RECORDS: Final[dict[str, Callable[[bytes], object]]] = {
    INTENT_KEY: decode_intent,
    LAST_SEEN_KEY: decode_last_seen,
    NOTIFIED_KEY: decode_notified,
}


def is_readable(which: int, row: Row) -> bool:
    """Return whether the status and the value of a row fit its map and its kind."""
    try:
        if which == PRESENCE:
            end_requests_in([row])
            if row.live:
                entry_status(row.status)
            (decode_entry if row.live else decode_end)(row.value)
        elif is_marker(row):
            marker_in(row)
        elif is_receipt(row):
            vector_in(row)
        elif is_activity(row):
            activities_in([row], WallMs(0))
        elif is_trigger(row):
            trigger_in(row)
        elif is_nameless(row):
            nameless_in(row)
        elif is_progress(row):
            absence_in(row)
        elif row.key[2].startswith(MEMBER):
            key_in(row)
        elif is_rule(row):
            ends_at(row)
        else:
            _RECORDS[row.key[2]](row.value)
    except msgspec.DecodeError, ValueError, RecursionError:
        return False
    return True
