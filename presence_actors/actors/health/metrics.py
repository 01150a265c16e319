"""Defines every metric, and reads them from surveys and a gateway's counters. Does no I/O.

Machines and drivers only count. Their figures become readings when a gateway is scraped, or a node
reports to Ray. The manual's table is made from `METRICS`. No label holds a user, a topic or a
shard, so the number of series grows only with the processes.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Final, Literal, NamedTuple

import msgspec
from prometheus_client.metrics_core import Metric
from prometheus_client.utils import floatToGoString

from presence_actors.actors.directory import Inspection
from presence_actors.actors.health.diagnosis import TroubleKind, diagnose
from presence_actors.actors.health.survey import Survey, clock_offsets
from presence_actors.config import AbuseLimits
from presence_actors.core.gateway.clients.slow_readers import LagStep
from presence_actors.core.gateway.measures import GatewayMeasures
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.shared.histogram import BOUNDS_MS, Histogram
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.runtime.timers import Ticker

PREFIX: Final = "presence_"

#: {name without `PREFIX`: help}. A name that ends in `_total` is a counter.
METRICS: Final = {
    # The zone.
    "trouble": "1 for each problem that `presence status` reports, and 0 for each kind.",
    "seat_up": "Whether the worker or gateway answered within 1 s. If not, it has no other series.",
    "clock_offset_seconds": "How far the seat's clock is ahead of the majority.",
    # Every process.
    "build_info": "The versions that the process runs.",
    "process_start_time_seconds": "When the process started, in Unix time.",
    "process_cpu_seconds_total": "CPU time of the process.",
    "process_cpu_wait_seconds_total": "Time in which the process had work, but no core. Linux "
    "only.",
    "process_cpu_throttled_seconds_total": "Time for which a CPU quota has stopped the process's "
    "control group, summed over cores. Linux only.",
    "process_resident_memory_bytes": "Memory of the process.",
    # Every seat.
    "seat_ready": "Whether the worker is synced, or the gateway takes clients.",
    "ray_silence_seconds": "How long Ray's control service has not answered the seat.",
    "queue_length": "Items that wait in the queue: `client_frames`, `connects`, `http_requests`, "
    "`socket_writes`, `unacknowledged_changes`, `webhooks` or `handover`.",
    "link_up": "Whether the peer link is open.",
    "link_round_trip_seconds": "Round-trip time of the peer link.",
    "link_queued_bytes": "Bytes that wait to be sent on the peer link.",
    "link_sent_bytes_total": "Bytes sent on the peer link.",
    "link_dropped_frames_total": "Frames dropped because the peer link was closed or full.",
    "certificate_expiry_timestamp_seconds": "When the links' certificate expires, in Unix time.",
    # A gateway.
    "shards": "Shards of the zone.",
    "users": "Users with a session at the gateway. A user at two gateways counts at both.",
    "sessions": "Sessions at the gateway, including those in their grace period.",
    "sessions_in_grace": "Sessions that have lost their connection and may resume.",
    "connections": "Open WebSockets and event streams.",
    "connections_max": "The most connections that the gateway accepts.",
    "subscriptions": "Subscriptions to rooms and users.",
    "draining": "Whether the gateway is draining or drained.",
    "offline_uncertain_ratio": "Share of the shards for whose users no `offline` is certain.",
    "connects_total": "Connections opened.",
    "heartbeats_total": "Heartbeats received.",
    "changes_total": "Entries that the gateway's sessions have added, changed or ended. A session "
    "has one for its user's status, and one in each room.",
    "deliveries_total": "Frames about rooms and users, counted once per subscriber.",
    "batch_wait_seconds": "Time from a client's frame until the gateway handles it; a sample.",
    "change_delay_seconds": "Time from a change at its first replica to its frame for subscribers, "
    "by two clocks. Under load it is a sample, without snapshots.",
    "zone_lag_seconds": "Age of the newest news from the other zone.",
    "refusals_total": "Error frames and HTTP errors sent to clients, by their code.",
    "limit_refusals_total": "Refusals by a limit of abuse, or by a fixed one.",
    "slow_readers": "Clients that are paused, or get only counts or periodic snapshots.",
    "slow_reader_steps_total": "Steps taken for clients that read too slowly: `paused`, then "
    "`snapshot`, `counts`, `sparse` or `closed`. `whole` means that one has caught up, and "
    "`overflowed` that it was closed at the hard limit.",
    # A worker.
    "replicas": "Replicas at the worker.",
    "replicas_ready": "Replicas at the worker that are synced.",
    "replica_lag_seconds": "Age of the newest news from the peer, on the shard that lags most. Up "
    "to 250 ms is normal.",
    "replica_entries": "Live entries in the worker's replicas.",
    "replica_tombstones": "Tombstones in the worker's replicas.",
    "replica_records": "Users' records in the worker's replicas.",
    "peer_messages_refused_total": "Deltas and other messages that the worker has refused.",
    "storage_failing": "Whether the worker cannot save to its file.",
    "storage_size_bytes": "Size of the worker's file, with its log.",
    "storage_free_bytes": "Free space in the worker's data folder.",
    "webhooks_total": "Webhooks that were `delivered`, and attempts that `failed`.",
    "triggers": "Triggers of the shards that the worker posts for. The states `armed`, `due` and "
    "`stuck` each include the next.",
    "triggers_fired_total": "Webhooks of triggers that were accepted.",
}

_BOUNDS: Final = (*(floatToGoString(bound / 1_000) for bound in BOUNDS_MS), "+Inf")  # type: ignore[no-untyped-call]
_WEBHOOK_OUTCOMES: Final = ("delivered", "failed")


class Reading(NamedTuple):
    """The value of one series of a metric in `METRICS`."""

    name: str
    labels: dict[str, str]
    value: float | Histogram


def families(readings: Iterable[Reading]) -> list[Metric]:
    """Group readings by metric. Of two readings of one series, the first counts."""
    series: dict[str, dict[tuple[str, ...], Reading]] = {}
    for reading in readings:
        series.setdefault(reading.name, {}).setdefault(tuple(reading.labels.values()), reading)
    return [_family([*by_labels.values()]) for by_labels in series.values()]


def _family(readings: list[Reading]) -> Metric:
    first = readings[0]
    family = Metric(PREFIX + first.name.removesuffix("_total"), METRICS[first.name], _kind(first))
    for reading in readings:
        for suffix, labels, value in _samples(reading):
            family.add_sample(PREFIX + reading.name + suffix, labels, value)
    return family


def _kind(reading: Reading) -> Literal["histogram", "counter", "gauge"]:
    if isinstance(reading.value, Histogram):
        return "histogram"
    return "counter" if reading.name.endswith("_total") else "gauge"


def _samples(reading: Reading) -> Iterator[tuple[str, dict[str, str], float]]:
    _, labels, value = reading
    if not isinstance(value, Histogram):
        yield "", labels, value
        return
    for bound, count in zip(_BOUNDS, accumulate(value.counts), strict=True):
        yield "_bucket", {**labels, "le": bound}, count
    yield "_count", labels, sum(value.counts)
    yield "_sum", labels, value.sum_ms / 1_000


# From figures to readings.


class _Labelled:
    """Makes readings that share some labels."""

    def __init__(self, **labels: str) -> None:
        self._labels = labels

    def __call__(self, name: str, value: float | Histogram, **labels: str) -> Reading:
        return Reading(name, {**self._labels, **labels}, value)


def _at_seat(name: NodeName) -> _Labelled:
    zone, _, seat = name.partition("/")
    return _Labelled(zone=zone, seat=seat)


def of_survey(survey: Survey) -> Iterator[Reading]:
    """Yield the readings of the zone, of the gateway that made the survey, and of all workers."""
    read = _Labelled(zone=survey.zone)
    for kind in TroubleKind:
        yield read("trouble", 0, kind=kind.value, subject="")
    for trouble in diagnose(survey):
        yield read("trouble", 1, kind=trouble.kind.value, subject=trouble.subject or survey.zone)
    offsets = clock_offsets(survey)
    for name, inspection in survey.seats.items():
        yield _at_seat(name)("seat_up", inspection is not None)
        if name in offsets:
            yield _at_seat(name)("clock_offset_seconds", offsets[name] / 1_000)
        if inspection and (name == survey.source or inspection.description.role == "worker"):
            yield from of_seat(_without_removed_peers(inspection, survey))


def _without_removed_peers(inspection: Inspection, survey: Survey) -> Inspection:
    """Leave out the links to seats that scaling has removed. They would show as down for good."""
    links = [
        link
        for link in inspection.links
        if link.name in survey.seats or zone_of(link.name) != survey.zone
    ]
    return msgspec.structs.replace(inspection, links=links)


def of_seat(inspection: Inspection) -> Iterator[Reading]:
    """Yield the readings in the inspection of a worker or a gateway."""
    read = _at_seat(inspection.description.name)
    yield from _of_process(inspection)
    yield from _of_links(read, inspection)
    if inspection.signals is not None:
        yield read("ray_silence_seconds", inspection.signals.ray_silent_ms / 1_000)
    if isinstance(inspection.view, WorkerView):
        yield from _of_replicas(read, inspection.view)
        yield from _of_totals(read, inspection, inspection.view)
        yield from _of_storage(read, inspection)
    elif isinstance(inspection.view, GatewayView):
        yield from _of_gateway(read, inspection.view)


def of_edge(
    name: NodeName, measures: GatewayMeasures, driver: GatewayDriver, ticker: Ticker
) -> Iterator[Reading]:
    """Yield the readings that a gateway has about itself besides its inspection."""
    read = _at_seat(name)
    yield read("users", measures.users)
    yield read("changes_total", measures.changes)
    yield read("offline_uncertain_ratio", measures.uncertain_share)
    yield read("connections", driver.connections)
    yield read("connections_max", driver.limits.connections_max)
    yield read("connects_total", driver.counts["opened"])
    yield read("batch_wait_seconds", ticker.waits)
    for zone, delays in measures.delays.items():
        yield read("change_delay_seconds", delays, from_zone=zone)
    for reason, count in driver.refusals.counts.items():
        yield read("refusals_total", count, reason=reason)
    for limit, count in _from_zero(AbuseLimits.__struct_fields__, driver.abuse.refusals):
        yield read("limit_refusals_total", count, limit=limit)
    yield read("slow_readers", measures.slow_readers)
    yield read("slow_reader_steps_total", driver.counts["too_slow"], step="overflowed")
    own = {"client_frames": ticker.waiting, "unacknowledged_changes": measures.unacknowledged}
    for queue, length in {**own, **driver.queue_lengths()}.items():
        yield read("queue_length", length, queue=queue)


def _from_zero(names: Iterable[str], counts: Mapping[str, int]) -> Iterable[tuple[str, int]]:
    """Add the names that have no count yet. Otherwise Prometheus would miss the first increase."""
    return {**dict.fromkeys(names, 0), **counts}.items()


def _of_process(inspection: Inspection) -> Iterator[Reading]:
    """Yield readings that both seats of a node have in common, without the label `seat`."""
    description = inspection.description
    read = _Labelled(zone=zone_of(description.name), process=description.actor)
    if inspection.usage is not None:
        yield read("process_start_time_seconds", inspection.usage.started / 1_000)
        yield read("process_cpu_seconds_total", inspection.usage.cpu_ms / 1_000)
        yield read("process_resident_memory_bytes", inspection.usage.memory_bytes)
        if inspection.usage.cpu_wait_ms is not None:
            yield read("process_cpu_wait_seconds_total", inspection.usage.cpu_wait_ms / 1_000)
        if inspection.usage.throttled_ms is not None:
            yield read("process_cpu_throttled_seconds_total", inspection.usage.throttled_ms / 1_000)
    if inspection.signals is not None and (runs := inspection.signals.environment) is not None:
        yield read("build_info", 1, version=runs.release, ray=runs.ray, python=runs.python)


def _of_links(read: _Labelled, inspection: Inspection) -> Iterator[Reading]:
    for link in inspection.links:
        yield read("link_up", link.open, peer=link.name)
        yield read("link_queued_bytes", link.queued_bytes, peer=link.name)
        yield read("link_sent_bytes_total", link.bytes_out, peer=link.name)
        yield read("link_dropped_frames_total", link.dropped, peer=link.name)
        if link.open and link.rtt_ms is not None:
            yield read("link_round_trip_seconds", link.rtt_ms / 1_000, peer=link.name)
    if inspection.certificate is not None:
        yield read("certificate_expiry_timestamp_seconds", inspection.certificate.expires / 1_000)


def _of_gateway(read: _Labelled, view: GatewayView) -> Iterator[Reading]:
    yield read("seat_ready", view.ready)
    yield read("draining", view.draining is not None)
    yield read("shards", len(view.attachments))
    yield read("sessions", view.sessions)
    yield read("sessions_in_grace", view.lingering)
    yield read("subscriptions", view.subscriptions)
    yield read("heartbeats_total", view.heartbeats)
    yield read("deliveries_total", view.deliveries_out)
    for step, count in _from_zero(("held", *LagStep, "closed"), view.lags):
        yield read("slow_reader_steps_total", count, step="paused" if step == "held" else str(step))
    for zone in view.zones:
        if zone.lag_ms is not None:
            yield read("zone_lag_seconds", zone.lag_ms / 1_000, from_zone=zone.zone)


def _of_replicas(read: _Labelled, view: WorkerView) -> Iterator[Reading]:
    replicas = view.replicas
    yield read("seat_ready", view.ready)
    yield read("replicas", len(replicas))
    yield read("replicas_ready", sum(replica.ready for replica in replicas))
    yield read("replica_entries", sum(replica.entries for replica in replicas))
    yield read("replica_tombstones", sum(replica.rows - replica.entries for replica in replicas))
    yield read("replica_records", sum(replica.durable for replica in replicas))
    yield read("queue_length", view.handing_over, queue="handover")
    worst_ms: dict[NodeName, int] = {}
    for peer in (peer for replica in replicas for peer in replica.peers):
        if peer.lag_ms is not None:
            worst_ms[peer.name] = max(peer.lag_ms, worst_ms.get(peer.name, 0))
    for name, lag_ms in worst_ms.items():
        yield read("replica_lag_seconds", lag_ms / 1_000, peer=name)


def _of_totals(read: _Labelled, inspection: Inspection, view: WorkerView) -> Iterator[Reading]:
    totals = Counter({} if inspection.usage is None else inspection.usage.totals)
    yield read("peer_messages_refused_total", view.messages_refused + totals["deltas_refused"])
    for outcome in _WEBHOOK_OUTCOMES:
        yield read("webhooks_total", totals[outcome], outcome=outcome)
    waiting = sum(replica.notices.waiting for replica in view.replicas if replica.notices)
    yield read("queue_length", waiting, queue="webhooks")
    yield read("triggers_fired_total", totals["triggers_fired"])
    shards = [replica.notices.triggers for replica in view.replicas if replica.notices]
    for state in ("armed", "due", "stuck"):
        yield read("triggers", sum(getattr(one, state) for one in shards), state=state)


def _of_storage(read: _Labelled, inspection: Inspection) -> Iterator[Reading]:
    if inspection.disk is None:
        return
    yield read("storage_failing", inspection.disk.trouble is not None)
    yield read("storage_size_bytes", inspection.disk.size_bytes)
    runs = None if inspection.signals is None else inspection.signals.environment
    if runs is not None and (folder := runs.folders.get("data")) and folder.total_bytes:
        yield read("storage_free_bytes", folder.free_bytes)
