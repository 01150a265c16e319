"""The capacity model: its inputs, the work that they cause, and the measured cost of that work.

The work of a zone is counted in events per second and objects in memory. The counts follow from the
architecture and hold on any machine. Clients, or their homes, are spread over all gateways at
random, and events arrive independently of each other.

Take Z zones of N nodes, with R replicas of each shard, and C connections that each join r rooms.

A change costs more as the cluster grows. A session has r + 1 entries, and a connect, a disconnect
and a new status each write all of them. Every zone merges each write R times, and then sends it to
each gateway that has one of the topic's k subscribers. Those are `N*(1-(1-1/(N*Z))^k)` gateways. On
200 nodes, a change in a room of 20 goes to 19 gateways. With homes it goes to one; `--at-home` is
the share of subscribers that are there.

A busy node pays less for each change. A quiet node passes each change on at once, while a busy one
batches them. CPU use thus rises steeply with the first users, and more slowly later.

An idle cluster has a cost too. Nodes keep telling each other that they are alive, in about `4N^2`
frames per second, or `2N^2` with a pulse. In the end, this limits the size of a zone. More shards
even out the load, but each adds idle gossip of its own.

Much of the memory is for sessions that have ended. The replicas of a zone store `C*(r+1)*R`
entries, and an entry that ends stays as a tombstone for 92 minutes. With sessions of half an hour,
there are three tombstones for each live entry. Each gateway also has a copy of the topics that its
clients follow, even of users who are offline, and keeps up to as many users again whom nobody
watches.
"""

import math
from collections import defaultdict
from collections.abc import Iterator
from statistics import NormalDist
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.limits import TOMBSTONES_PER_TOPIC_VIEW_MAX
from presence_actors.core.shared.pulse import pulse_ms_of
from presence_actors.core.shared.ticks import busy_above
from presence_actors.errors import UsageError
from presence_actors.links.link import LinkLimits

# --- inputs ---------------------------------------------------------------------------------------


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """The clients of all zones. Each device has a connection, and follows all its rooms."""

    #: Users online at once.
    users: int
    #: Rooms per user, and online users per room.
    rooms: float = 0.0
    room_size: float = 20.0
    devices: float = 1.0
    #: The online users whose status each user watches.
    watched: float = 0.0
    #: Per user: changes of the meta in one room, and of a device's status in all its rooms.
    changes_per_s: float = 0.0
    status_changes_per_s: float = 0.0
    #: The mean length of a session, and the interval of heartbeats. None means never.
    session_s: float | None = None
    heartbeat_s: float | None = None
    #: The offline users that each user watches, and all those that they are chosen from.
    offline_watched: float = 0.0
    offline_users: int = 0
    #: The users with a last seen, online or not.
    stored_users: int = 0
    #: The share of a room's members and of a user's watchers that are at the gateway of its home.
    at_home: float = 0.0

    def part(self, users: int) -> Workload:
        """Return the workload of some online users, with their share of the other users."""
        return msgspec.structs.replace(
            self,
            users=users,
            offline_users=self.offline_users * users // self.users,
            stored_users=self.stored_users * users // self.users,
        )

    @property
    def connections(self) -> float:
        """The open connections."""
        return self.users * self.devices

    @property
    def connects_per_s(self) -> float:
        """The sessions that start per second. As many end."""
        return 0.0 if self.session_s is None else self.connections / self.session_s


class Hardware(msgspec.Struct, frozen=True, kw_only=True):
    """One machine, and the share of each of its resources that stays free."""

    cores: int
    memory_bytes: float
    #: In each direction.
    network_bits_per_s: float
    headroom: float


class Size(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster of equal zones. `nodes` and `replicas` are per zone."""

    nodes: int
    shards: int
    replicas: int
    zones: int = 1

    @property
    def has_spares(self) -> bool:
        """Whether only one replica of a shard has gateways."""
        return self.nodes > self.replicas

    @property
    def serving(self) -> int:
        """The replicas of a shard that have gateways."""
        return 1 if self.has_spares else self.replicas


# --- work -----------------------------------------------------------------------------------------

#: {term: its count}. A missing term counts 0.
Work = dict[str, float]

_KNOBS: Final = Knobs()
_RETENTION_S: Final = _KNOBS.horizon.retention_ms / 1_000
_KEEPALIVES_PER_S: Final = 1_000 / LinkLimits().keepalive_ms
#: The frames with which a node of a large zone reads clocks and answers (`actors.health.monitor`).
_CLOCK_FRAMES_PER_S: Final = 8
#: Keeps `exp` in range. A view with this many subscribers at one gateway is never dropped.
_SUBSCRIBERS_MAX: Final = 50.0
#: The steps of the search for how long a gateway keeps a user.
_KEPT_STEPS: Final = 4
#: The idle rounds until the replicas of a shard agree on their vectors again after a last seen.
_RECORD_ROUNDS: Final = 10
#: A quiet node joins only what arrives during one tick, which takes about this long.
_TICK_MS: Final = 2


class _Topics(NamedTuple):
    """All topics of one kind: rooms, online users, or offline users."""

    topics: float
    #: Per topic: its entries, the connections that get its diffs, and those that need it loaded.
    entries: float
    subscribers: float
    followers: float
    writes_per_s: float
    #: A room's subscribers get diffs with rows and a cursor. A user's get one short status.
    is_room: bool
    #: The share of the topics that have a last seen.
    stored: float = 0.0


class _Interest(NamedTuple):
    """The pairs of a topic of one kind and a gateway that are equally likely to get a follower."""

    kind: _Topics
    pairs: float
    #: The mean followers of a pair, and its chances to have none, and none besides a given one.
    followers: float
    unfollowed: float
    first: float

    def lapse(self, sessions: float) -> float:
        """Return the chance that no follower has left within this many lengths of a session."""
        return 1.0 if self.kind.is_room else math.exp(-self.followers * sessions)


def count_work(
    workload: Workload,
    size: Size,
    *,
    busy: float = 1.0,
    age_s: float = math.inf,
    knobs: Knobs = _KNOBS,
) -> Work:
    """Return the work of one zone, once the workload has run for `age_s`.

    `busy` is the share of the time in which the nodes work in batches (`core.shared.ticks`).
    """
    if 0 < busy < 1:
        quiet, full = (count_work(workload, size, busy=n, age_s=age_s, knobs=knobs) for n in (0, 1))
        return quiet | {one: (1 - busy) * quiet[one] + busy * full[one] for one in quiet | full}
    batch_ms = knobs.batch_ms if busy else _TICK_MS
    work: Work = defaultdict(float)
    connections = workload.connections / size.zones
    work["connection"] = connections
    work["connect"] = workload.connects_per_s / size.zones
    work["heartbeat"] = connections / (workload.heartbeat_s or math.inf)
    work["record"] = workload.stored_users * size.replicas
    kinds, session_s = _topics_of(workload), workload.session_s or math.inf
    interests = [one for kind in kinds for one in _interests_in(kind, size, workload.at_home)]
    kept = _kept_for(interests, min(age_s, knobs.horizon_ms / 1_000) / session_s)
    for topics in kinds:
        _count_topics(work, topics, size, session_s, min(age_s, _RETENTION_S))
        _count_deliveries(work, topics, size, session_s, batch_ms)
    for interest in interests:
        _count_views(work, interest, kept, session_s, min(age_s, _RETENTION_S))
    _count_mesh(work, size, knobs)
    _count_promises(work, size, knobs)
    _count_transport(work, size, knobs, batch_ms)
    changes = workload.users * (workload.changes_per_s + workload.status_changes_per_s) / size.zones
    # A session joins and follows each room, may ask for a list, and says goodbye.
    work["request"] = changes + work["connect"] * (2 * workload.rooms + bool(work["watch"]) + 1)
    inputs = changes + 2 * work["connect"] + work["frame"] + work["pulse_frame"]
    work["batch" if busy else "tick"] = ticks = _batched(inputs, size.nodes, batch_ms)
    # In a tick, each seat visits its streams twice, and each replica its gateways.
    work["scan"] = ticks * (4 * size.nodes + size.shards)
    return work


def replica_skew(workload: Workload, size: Size, *, serving: bool = False) -> float:
    """Return how many times the mean share of the replicas' work the busiest node has.

    Shards are dealt evenly. Few rooms leave a random part of them without work. With `serving`, it
    is the work for gateways, of which a spare has none.
    """
    copies = size.serving if serving else size.replicas
    rooms = workload.users * workload.rooms / _room_size(workload)
    shards = min(size.shards, math.ceil(rooms) or size.shards)
    share, mean = copies / size.nodes, shards * copies / size.nodes
    if shards == size.shards:
        return math.ceil(mean) / mean
    # Blom's approximation of the expected greatest of normal variables.
    deviations = NormalDist().inv_cdf((size.nodes - 0.375) / (size.nodes + 0.25))
    most = mean + deviations * math.sqrt(mean * (1 - share))
    return min(max(most, 1), shards) / mean


def _room_size(workload: Workload) -> float:
    return max(1, min(workload.room_size, workload.users))


def _topics_of(workload: Workload) -> list[_Topics]:
    users, rooms, devices = workload.users, workload.rooms, workload.devices
    if not users:
        return []
    changes = users * workload.changes_per_s
    # A change of status, a connect and a disconnect each write all entries of the session.
    everywhere = users * workload.status_changes_per_s + 2 * workload.connects_per_s
    watchers = workload.watched * devices
    offline = workload.offline_users
    stored = min(1, workload.stored_users / (users + offline))
    writes = everywhere + (0 if rooms else changes)
    # A gateway also follows the topics of its own users.
    followers = watchers + devices
    kinds = [_Topics(users, devices, watchers, followers, writes, is_room=False, stored=stored)]
    if offline and workload.offline_watched:
        watchers = workload.connections * workload.offline_watched / offline
        kinds.append(_Topics(offline, 0, watchers, watchers, 0, is_room=False, stored=stored))
    if rooms:
        members = _room_size(workload) * devices
        topics = workload.connections * rooms / members
        writes = changes + rooms * everywhere
        kinds.append(_Topics(topics, members, members, members, writes, is_room=True))
    return kinds


def _interests_in(kind: _Topics, size: Size, at_home: float) -> Iterator[_Interest]:
    """Yield the interest at each topic's home, and that at the zone's other gateways."""
    elsewhere = (1 - at_home) / size.nodes
    alike = [(1, at_home + elsewhere), (size.nodes - 1, elsewhere)]
    for gateways, share in alike if at_home else [(size.nodes, elsewhere)]:
        if not (gateways and (chance := min(1, share / size.zones))):
            continue
        if kind.entries:
            unfollowed, first = (1 - chance) ** kind.followers, (1 - chance) ** (kind.followers - 1)
        else:
            # An offline user may have no follower at all: their number has a Poisson distribution.
            unfollowed = first = math.exp(-kind.followers * chance)
        yield _Interest(kind, kind.topics * gateways, kind.followers * chance, unfollowed, first)


def _kept_for(interests: list[_Interest], sessions_max: float) -> float:
    """Return for how many lengths of a session the gateways keep a user whom nobody watches.

    They keep at most as many as are watched (`core.gateway.topics.kept_users`).
    """
    users = [one for one in interests if not one.kind.is_room]
    watched, sessions = sum(one.pairs * (1 - one.unfollowed) for one in users), 0.0
    for _ in range(_KEPT_STEPS):  # Newton's method. The curve is concave, so it never overshoots.
        lapsed = [one.pairs * one.unfollowed * one.lapse(sessions) for one in users]
        kept = sum(one.pairs * one.unfollowed for one in users) - sum(lapsed)
        slope = sum(pairs * one.followers for pairs, one in zip(lapsed, users, strict=True))
        if watched - kept >= slope * (sessions_max - sessions):
            return sessions_max
        sessions += (watched - kept) / slope if slope else 0
    return sessions


def _count_topics(
    work: Work, kind: _Topics, size: Size, session_s: float, retention_s: float
) -> None:
    """Count the entries and their replicas."""
    entries = kind.topics * kind.entries
    work["entry"] += entries / size.zones
    work["row"] += entries * size.replicas
    work["subscription"] += kind.topics * kind.subscribers / size.zones
    work["write"] += kind.writes_per_s / size.zones
    work["merge"] += kind.writes_per_s * size.replicas
    work["tombstone"] += entries * size.replicas * retention_s / session_s
    if not kind.is_room:
        # The end of a session makes a replica write a last seen.
        work["last_seen"] += entries / session_s
        work["merge"] += entries / session_s * size.replicas


def _count_views(
    work: Work, interest: _Interest, kept: float, session_s: float, retention_s: float
) -> None:
    """Count the gateways' copies of topics, and what fills them. `kept` is from `_kept_for`."""
    kind, lapse = interest.kind, interest.lapse(kept)
    views = interest.pairs * (1 - interest.unfollowed * lapse)
    work["view" if kind.is_room else "user_view"] += views
    work["viewed_record"] += views * kind.stored
    work["viewed_row"] += views * kind.entries
    work["forward"] += views * kind.writes_per_s / kind.topics

    # The first follower at a gateway loads the topic from a replica, unless it was kept.
    loads = interest.pairs * interest.followers / session_s * interest.first * lapse
    lookups = 0 if kind.is_room else loads * kind.subscribers / kind.followers
    work["lookup"] += lookups
    work["load"] += loads - lookups
    work["loaded_row"] += loads * kind.entries
    work["loaded_record"] += loads * kind.stored
    if not kind.is_room:
        work["forwarded_record"] += views * kind.entries / session_s

    # A view collects tombstones for as long as its gateway has a follower, which is the busy period
    # of a queue with unlimited servers. Keeping a user prolongs each stay.
    stay = 1 if kind.is_room else 1 + kept
    local = min(interest.followers * stay, _SUBSCRIBERS_MAX)
    sessions = min(stay * math.expm1(local) / local, retention_s / session_s)
    work["tombstone"] += views * min(kind.entries * sessions, TOMBSTONES_PER_TOPIC_VIEW_MAX)


def _count_deliveries(
    work: Work, kind: _Topics, size: Size, session_s: float, batch_ms: int
) -> None:
    """Count the frames for this zone's subscribers of each topic, and their contents."""
    subscribers, rest_ms = kind.subscribers / size.zones, max(batch_ms, _KNOBS.gateway_tick_ms)
    deliveries = _batched(kind.writes_per_s, kind.topics, rest_ms) * subscribers
    subscribes = kind.topics * subscribers / session_s
    work["delivery"] += deliveries
    work["delivered_row"] += kind.writes_per_s * subscribers
    if not kind.is_room:
        work["watch"] += subscribes
        if kind.entries:
            work["status_frame"] += deliveries + subscribes
        else:
            work["listed_record"] += subscribes * kind.stored
            work["listed_name"] += subscribes * (1 - kind.stored)
        return
    work["subscribe"] += subscribes
    leaves = kind.topics * kind.entries / session_s
    work["room_frame"] += deliveries + subscribes
    work["leave_row"] += leaves * subscribers
    work["entry_row"] += (kind.writes_per_s - leaves) * subscribers + subscribes * kind.entries
    work["bulk_row"] += subscribes * kind.entries


def _count_transport(work: Work, size: Size, knobs: Knobs, batch_ms: int) -> None:
    """Count the messages and frames that carry the rows."""
    nodes, shards, replicas, zones = size.nodes, size.shards, size.replicas, size.zones
    writes = work["write"] * zones + work["last_seen"]
    remote, pairs, pulse_ms = (
        1 - size.serving / nodes,
        nodes * (nodes - 1),
        pulse_ms_of(nodes, knobs),
    )
    # Each load is requested, answered, and cancelled later.
    asked, down = 2 * work["load"], work["forward"] + work["load"]
    # So are the lookups of a list, but together: in a message per shard, and a frame per node.
    by_shard, by_node = (_filled(work["lookup"], work["connect"] * n) for n in (shards, nodes))
    # A replica passes a row on to each peer that is not known to have it, and once to each zone.
    gossip, bridged = writes * (replicas - 1) ** 2, writes * (zones - 1) / zones
    peers, bridges = shards * size.serving * (replicas - 1), shards * (zones - 1)
    # A spare gets its rows with the idle rounds, in the frames that those have anyway.
    gossip_ms = knobs.gossip_idle_ms if size.has_spares else batch_ms

    # With a pulse, writes still go at once.
    streams, at_once, waiting = nodes * shards, work["write"], asked + 2 * by_shard
    if pulse_ms:
        streamed = _batched(at_once, streams, batch_ms) + _batched(waiting, streams, pulse_ms)
    else:
        streamed = _batched(at_once + waiting, streams, batch_ms)
    streamed += _batched(down + by_shard, streams, pulse_ms or batch_ms)
    deltas = _batched(gossip, peers, gossip_ms) + _batched(bridged, bridges, knobs.gossip_idle_ms)
    work["message"] = streamed + deltas
    work["link_message"] = streamed * remote + deltas
    work["link_row"] = (work["write"] + work["forward"] + work["loaded_row"]) * remote
    work["link_row"] += gossip + bridged
    work["link_lookup"] = work["lookup"] * remote
    work["link_record"] = (work["loaded_record"] + work["forwarded_record"]) * remote
    # The cursor in a client's frame names each replica of the shard.
    work["cursor_origin"] = work["room_frame"] * replicas * zones
    work["bulk_row"] += work["loaded_row"]

    up, down = (asked + 2 * by_node) * remote, (down + by_node) * remote
    if pulse_ms:
        # A slot without the beat has a frame only if anything waits, or is to be acknowledged.
        without_beat = 1 - pulse_ms / knobs.gateway_beat_ms
        frames = without_beat * _batched(2 * (up + down), pairs, pulse_ms)
        # The topic of a new session's own user loads at once, and that is acknowledged.
        frames += _batched(at_once * remote, pairs, batch_ms) + 2 * work["connect"] * remote
    else:
        frames = _batched(at_once * remote + up, pairs, batch_ms) + _batched(down, pairs, batch_ms)
    work["frame"] = (
        frames
        + (0 if size.has_spares else _batched(gossip, min(pairs, peers), batch_ms))
        + _batched(bridged, min(nodes * nodes * (zones - 1), bridges), knobs.gossip_idle_ms)
    )


def _count_mesh(work: Work, size: Size, knobs: Knobs) -> None:
    """Count the work of a zone without clients."""
    nodes, shards, replicas, zones = size.nodes, size.shards, size.replicas, size.zones
    beats, pairs = 1_000 / knobs.gateway_beat_ms, nodes * (nodes - 1)
    work["node"] = nodes
    work["beat_message"] = 2 * beats * pairs
    if pulse_ms_of(nodes, knobs):
        # Workers of two zones have a link only if they share a shard or their rank.
        far = _filled(shards * replicas**2 + nodes, nodes * nodes) * (zones - 1)
        work["pulse_frame"], work["pulse_message"] = beats * pairs, work["beat_message"]
        frames: float = _CLOCK_FRAMES_PER_S * nodes
    else:
        far, frames = nodes * nodes * (zones - 1), work["beat_message"]
    # Two nodes of a zone share one link, whose keep-alives ride with the beats.
    work["link"], work["beat"] = pairs + far, frames + _KEEPALIVES_PER_S * far
    work["replica"] = shards * replicas
    # Each gateway attaches to each shard, and the replicas report on the gateways of all zones.
    work["attachment"] = nodes * shards * zones


def _count_promises(work: Work, size: Size, knobs: Knobs) -> None:
    """Count the gossip of idle rounds. Two workers share a message for their unchanged shards."""
    nodes, zones, rounds = size.nodes, size.zones, 1_000 / knobs.gossip_idle_ms
    peers = size.replicas * (size.replicas - 1) + zones - 1
    # A spare gets the writes with the round itself. Its message differs from a serving replica's.
    writes, roles = (0, 2) if size.has_spares else (work["write"] * zones, 1)
    changes = writes + _RECORD_ROUNDS * work["last_seen"]
    work["promise"] = size.shards * peers * rounds
    alone = _filled(changes, size.shards * rounds) * peers
    shared = _filled(work["promise"] - alone, roles * nodes * (nodes * zones - 1) * rounds)
    work["promise_message"] = alone + shared
    work["gateway_report"] = work["promise_message"] * nodes * zones


def _batched(rate: float, queues: float, interval_ms: int) -> float:
    """Return the batches per second, if each queue sends what it has once in each interval."""
    return _filled(rate, queues * 1_000 / interval_ms)


def _filled(items: float, slots: float) -> float:
    """Return how many slots get an item, if each item takes one at random."""
    return -slots * math.expm1(-items / slots) if slots else 0.0


# --- costs ----------------------------------------------------------------------------------------

#: The costs that come with the package, in this folder.
FILE_NAME: Final = "costs.json"

Resource = Literal["cpu_us", "memory_bytes", "client_bytes", "link_bytes"]

#: {resource: the terms that use it}. Memory is per object, and the others are per event.
TERMS: Final[dict[Resource, tuple[str, ...]]] = {
    "cpu_us": (
        *("node", "beat", "replica", "attachment", "scan", "heartbeat", "batch", "write", "merge"),
        *("message", "frame", "forward", "delivery", "connect", "subscribe", "bulk_row"),
        *("watch", "lookup", "loaded_record", "tick"),
    ),
    "memory_bytes": (
        *("node", "link", "replica", "attachment", "connection", "entry", "row", "subscription"),
        *("view", "viewed_row", "tombstone", "user_view", "record", "viewed_record"),
    ),
    "client_bytes": (
        *("heartbeat", "write", "connect", "status_frame", "room_frame", "entry_row", "leave_row"),
        *("cursor_origin", "listed_record", "listed_name"),
    ),
    "link_bytes": (
        *("beat_message", "promise", "promise_message", "gateway_report", "frame"),
        *("link_message", "link_row", "link_lookup", "link_record"),
    ),
}
#: {term of the CPU that only unmeasured sizes have: the term whose cost it takes}.
_PRICED_AS: Final = {"pulse_frame": "frame", "pulse_message": "message"}
#: {term that the files of earlier releases lack: the term whose cost it then takes}.
_STAND_INS: Final = {
    "watch": "subscribe",
    "lookup": "message",
    "loaded_record": "bulk_row",
    "user_view": "view",
    "record": "row",
    "viewed_record": "viewed_row",
    "listed_record": "status_frame",
    "listed_name": "status_frame",
    "tick": "frame",
    "promise_message": "link_message",
    "gateway_report": "promise",
    "link_lookup": "link_row",
    "link_record": "link_row",
}

_Cost = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
_Measured = Annotated[int, msgspec.Meta(ge=1)]


class Largest(msgspec.Struct, frozen=True, kw_only=True):
    """The greatest value of each dimension in any measured cluster."""

    connections: _Measured
    connections_per_node: _Measured
    writes_per_s: _Measured
    nodes: _Measured
    shards: _Measured


class Costs(msgspec.Struct, frozen=True, kw_only=True):
    """One calibration."""

    machine: str
    commit: str
    date: str
    largest: Largest
    #: Ray's own processes and the supervisor, on each machine.
    ray_cores: _Cost
    ray_memory_bytes: _Cost
    #: {resource: {term: the cost of one}}.
    units: dict[Resource, dict[str, _Cost]]

    def of(self, resource: Resource, work: Work) -> dict[str, float]:
        """Return how much of a resource each term of the work uses."""
        units = {term: self.units[resource][term] for term in TERMS[resource]}
        if resource == "cpu_us":
            units |= {term: units[like] for term, like in _PRICED_AS.items()}
        return {term: cost * work.get(term, 0.0) for term, cost in units.items()}

    def total(self, resource: Resource, work: Work) -> float:
        """Return how much of a resource the work uses."""
        return sum(self.of(resource, work).values())

    def busy_share(self, workload: Workload, size: Size) -> float:
        """Return the share of the time in which nodes batch: enough to hold their load down."""
        works = [count_work(workload, size, busy=busy) for busy in (0, 1)]
        quiet, batched = (self.total("cpu_us", work) / 1e6 / size.nodes for work in works)
        frames = works[0]["request"] / size.nodes * _KNOBS.batch_ms / 1_000
        excess = quiet - busy_above(frames) / replica_skew(workload, size)
        return excess / max(excess, quiet - batched) if excess > 0 else 0.0


def decode_costs(data: bytes, *, name: str) -> Costs:
    """Decode a costs file.

    Raises:
        UsageError: The file is malformed, or lacks a term.
    """
    remedy = "write one with: python -m benchmarks.bench_plan --costs FILE"
    try:
        costs = msgspec.json.decode(data, type=Costs)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UsageError(f"{name} is not a costs file: {error}", remedy=remedy) from error
    for resource, terms in TERMS.items():
        units = costs.units.get(resource, {})
        for term in terms:
            if _STAND_INS.get(term) in units:
                units.setdefault(term, units[_STAND_INS[term]])
            if term not in units:
                raise UsageError(f"{name} lacks units.{resource}.{term}", remedy=remedy)
    return costs
