"""Turns surveys, inspections and a gateway's counters into readings. Does no I/O."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from presence_actors.actors.directory import Inspection
from presence_actors.actors.health.clock_offsets import clock_offsets
from presence_actors.actors.health.diagnosis import TroubleKind, diagnose
from presence_actors.actors.health.survey import Survey
from presence_actors.actors.metrics.catalog import Reading
from presence_actors.config import AbuseLimits
from presence_actors.core.gateway.measures import GatewayMeasures
from presence_actors.core.gateway.slow_reader_policy import LagStep
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.runtime.ticker import Ticker

__all__ = ["of_edge", "of_seat", "of_survey"]

_WEBHOOK_OUTCOMES: Final = ("delivered", "failed", "abandoned")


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


def _of_storage(read: _Labelled, inspection: Inspection) -> Iterator[Reading]:
    if inspection.disk is None:
        return
    yield read("storage_failing", inspection.disk.trouble is not None)
    yield read("storage_size_bytes", inspection.disk.size_bytes)
    runs = None if inspection.signals is None else inspection.signals.environment
    if runs is not None and (folder := runs.folders.get("data")) and folder.total_bytes:
        yield read("storage_free_bytes", folder.free_bytes)
