"""Read-only views of the machines, for operators and metrics."""

from collections.abc import Iterable
from typing import Literal

import msgspec

from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, zone_of
from presence_actors.core.instants import Instant, WallMs

#: Why a gateway should get no clients. `starting` also stands for too few shards or workers.
Unready = Literal["starting", "draining", "unsteady", "lapsed"]


class PeerLag(msgspec.Struct, frozen=True):
    """A replica's view of another replica of its shard."""

    name: NodeName
    node: NodeId | None
    ready: bool
    #: The age of the peer's newest stamp, which may have been relayed; None if there is none.
    lag_ms: int | None


class StuckTrigger(msgspec.Struct, frozen=True):
    """A trigger that has been due for `TRIGGER_STUCK_MS`."""

    namespace: str
    id: str
    #: A `core.trigger_views.Wait`.
    waits_for: str


class TriggersView(msgspec.Struct, frozen=True, kw_only=True):
    """The triggers of one shard. A replica that is not its sender gives only its own total."""

    fired: int = 0
    armed: int = 0
    #: Those whose users have been gone for their `after`, and the stuck ones among these.
    due: int = 0
    stuck: int = 0
    named: list[StuckTrigger] = []


class NoticesView(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one replica's notifications to app servers."""

    #: Users that wait for a status check or a notification.
    waiting: int
    #: Totals of accepted notifications, and of failed attempts.
    sent: int
    failed: int
    #: Always empty. A seat of 0.5.0 cannot decode a view without them.
    dead_total: int = 0
    dead: list[object] = []
    #: Why a notification keeps failing, if one does.
    failure: str | None = None
    triggers: TriggersView = TriggersView()


class AttachedView(msgspec.Struct, frozen=True, array_like=True):
    """A gateway that is attached to a replica."""

    gateway: NodeId
    #: None while the gateway sends beats; otherwise the wall time of its last message.
    silent_since: WallMs | None


class ReplicaView(msgspec.Struct, frozen=True):
    """One replica."""

    shard: ShardId
    ready: bool
    entries: int
    #: Entries and retained tombstones.
    rows: int
    #: Known incarnations of replicas.
    origins: int
    durable: int
    topics_watched: int
    gateways: list[AttachedView]
    peers: list[PeerLag]
    #: Of the live entries; empty if it was not asked for.
    digest: str
    deltas_refused: int
    #: None if notifications are disabled.
    notices: NoticesView | None = None
    #: False while the clock is too far behind the replica's own stamps.
    may_stamp: bool = True
    #: Whether the replica stays unready until a file, a peer or an operator opens the shard.
    awaits_records: bool = False
    #: The armed triggers that cannot be posted, because the zone has no webhook.
    unposted: int = 0


class WorkerView(msgspec.Struct, frozen=True):
    """One worker: a process with the replicas of several shards."""

    node: NodeId
    ready: bool
    replicas: list[ReplicaView]
    #: Records from disk that are still on their way to the replicas of their shards.
    handing_over: int = 0
    #: Messages that their senders had no right to send (`core.replica.authorship`).
    messages_refused: int = 0


class AttachmentView(msgspec.Struct, frozen=True):
    """A gateway's attachment to one shard."""

    shard: ShardId
    worker: NodeName | None
    node: NodeId | None
    number: int
    attached: bool
    ready: bool
    #: When the replica first sent its `Reach`.
    since: Instant | None = None


class ZoneView(msgspec.Struct, frozen=True):
    """Another zone, as reported to a gateway by the workers of its own zone."""

    zone: ZoneId
    #: The age and wall time of the newest stamp from the zone; None if a shard received none.
    lag_ms: int | None
    heard: WallMs | None
    #: Whether the zone has been silent so long that its users show as unreachable.
    silent: bool


class GatewayView(msgspec.Struct, frozen=True):
    """One gateway."""

    node: NodeId
    #: Whether a load balancer should send it clients. Some shards may be missing.
    ready: bool
    connections: int
    sessions: int
    lingering: int
    subscriptions: int
    topics: int
    attachments: list[AttachmentView]
    zones: list[ZoneView]
    heartbeats: int
    changes_in: int
    frames_out: int
    deliveries_out: int
    #: Why the gateway is draining or drained; None if it is neither.
    draining: str | None = None
    #: How often slow clients were paused, sent a snapshot, limited to counts, restored, or closed.
    lags: dict[str, int] = {}
    #: How many broadcasts originated here, came from elsewhere, were refused, or were not relayed.
    broadcasts: dict[str, int] = {}
    #: Until when the clients from before a restart of the cluster may return; None afterwards.
    awaits_clients_until: WallMs | None = None
    #: Why it is not `ready`.
    unready: Unready | None = None
    #: The shards without a synced replica here, except those that wait for their records.
    shards_missing: int = 0
    #: Those of them that have just left a synced replica for a better one, which is no trouble.
    shards_moving: int = 0
    #: Those of `sessions` that are past their time, while a silence or an overload keeps them. A
    #: drain awaits all others, since the replicas would begin the wait for their clients again.
    kept: int = 0
    #: The share of the shards for whose users no `offline` is certain.
    uncertain_share: float = 0.0

    @property
    def is_whole(self) -> bool:
        """Whether it is ready, and serves every open shard. Planned changes wait for this."""
        return self.ready and not self.shards_missing


class HttpSessionsView(msgspec.Struct, frozen=True):
    """The number of a gateway's HTTP sessions, and the one whose lease ends last.

    It names a user, so it belongs neither in the log nor in `GatewayView`, which users can read.
    """

    count: int
    namespace: str
    user: str
    name: str
    until: WallMs

    def __str__(self) -> str:
        minutes, seconds = divmod(self.until // 1_000, 60)
        time = f"{minutes // 60 % 24:02}:{minutes % 60:02}:{seconds:02} UTC"
        which = f"HTTP session {self.name!r} of {self.user!r} in namespace {self.namespace}"
        if self.count == 1:
            return f"{which}, until it is renewed elsewhere or ends at {time}"
        return (
            f"{which} and {self.count - 1} more, until they are renewed elsewhere or end by {time}"
        )


def zone_lags(own: ZoneId, shards: Iterable[Iterable[PeerLag]]) -> dict[ZoneId, int | None]:
    """Return the age of the newest stamp from each other zone, on the shard that lags most.

    The age is None if a shard has never received a stamp from that zone.

    Args:
        own: The local zone.
        shards: For each shard, the peers of a local replica.
    """
    worst: dict[ZoneId, int | None] = {}
    for peers in shards:
        newest: dict[ZoneId, int | None] = {}
        for peer in peers:
            zone = zone_of(peer.name)
            if zone != own:
                lags = [lag for lag in (newest.get(zone), peer.lag_ms) if lag is not None]
                newest[zone] = min(lags, default=None)
        for zone, lag in newest.items():
            before = worst.get(zone, 0)
            worst[zone] = None if lag is None or before is None else max(lag, before)
    return dict(sorted(worst.items()))


class ProcessSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A node, or a gateway or worker of its own. What it lacks or has not told is null."""

    name: str
    seats: list[NodeName]
    machine: str
    #: ready, syncing, silent, or why its gateway takes no clients.
    state: str
    connections: int | None = None
    sessions: int | None = None
    uncertain_share: float | None = None
    replicas: int | None = None
    #: Since its start. Two readings give its load.
    cpu_ms: int | None = None
    #: The share of the last minute in which it waited for a core.
    cpu_wait_share: float | None = None
    memory_bytes: int | None = None


class TroubleSummary(msgspec.Struct, frozen=True):
    """A problem that needs an operator, with its cause and its remedy."""

    kind: str
    subject: str
    text: str


class ZoneSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a zone, as one of its gateways has gathered it."""

    zone: str
    at: WallMs
    #: Whether every gateway that answers gives every `offline` without a mark.
    offline_is_certain: bool
    troubles: list[TroubleSummary]
    notes: list[str]
    processes: list[ProcessSummary]
    zones: list[ZoneView]
