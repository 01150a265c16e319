"""Defines every metric. Names and labels are released; `docs/monitoring.md` lists them.

No label holds a user, a topic or a shard, so the number of series grows only with the processes.
"""

from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final, Literal, NamedTuple

from prometheus_client.metrics_core import Metric
from prometheus_client.utils import floatToGoString

from presence_actors.core.shared.histogram import BOUNDS_MS, Histogram

__all__ = ["METRICS", "PREFIX", "Reading", "families"]

PREFIX: Final = "presence_"

#: {name without `PREFIX`: help}. A name that ends in `_total` is a counter.
METRICS: Final = {
    # The zone.
    "trouble": "1 for each problem that `presence status` reports, and 0 for each kind.",
    "seat_up": "Whether the worker or gateway answered the scrape's question.",
    "clock_offset_seconds": "How far the seat's clock is ahead of the majority.",
    # Every process.
    "build_info": "The versions that the process runs.",
    "process_start_time_seconds": "When the process started, in Unix time.",
    "process_cpu_seconds_total": "CPU time of the process.",
    "process_resident_memory_bytes": "Memory of the process.",
    # Every seat.
    "seat_ready": "Whether the worker is synced, or the gateway takes clients.",
    "ray_silence_seconds": "How long Ray's control service has not answered the seat.",
    "queue_length": "Items that wait in the queue.",
    "link_up": "Whether the peer link is open.",
    "link_round_trip_seconds": "Round-trip time of the peer link.",
    "link_queued_bytes": "Bytes that wait to be sent on the peer link.",
    "link_sent_bytes_total": "Bytes sent on the peer link.",
    "link_dropped_frames_total": "Frames dropped because the peer link was closed or full.",
    "certificate_expiry_timestamp_seconds": "When the links' certificate expires, in Unix time.",
    # A gateway.
    "shards": "Shards of the zone.",
    "users": "Users with a session at the gateway.",
    "sessions": "Sessions at the gateway, including those in their grace period.",
    "sessions_in_grace": "Sessions that have lost their connection and may resume.",
    "connections": "Open WebSockets and event streams.",
    "connections_max": "The most connections that the gateway accepts.",
    "subscriptions": "Subscriptions to rooms and users.",
    "draining": "Whether the gateway is draining or drained.",
    "connects_total": "Connections opened.",
    "heartbeats_total": "Heartbeats received.",
    "changes_total": "Entries that the gateway's sessions have added, changed or ended.",
    "deliveries_total": "Frames about rooms and users, counted once per subscriber.",
    "batch_wait_seconds": "Time from a client's frame until the gateway handles it; a sample.",
    "change_delay_seconds": "Time from a change at its first replica to its frame for subscribers.",
    "zone_lag_seconds": "Age of the newest news from the other zone.",
    "refusals_total": "Error frames and HTTP errors sent to clients.",
    "limit_refusals_total": "Refusals by a limit of abuse.",
    "slow_readers": "Clients that are paused, or get only counts or periodic snapshots.",
    "slow_reader_steps_total": "Steps taken for clients that read too slowly.",
    # A worker.
    "replicas": "Replicas at the worker.",
    "replicas_ready": "Replicas at the worker that are synced.",
    "replica_lag_seconds": "Age of the newest news from the peer, on the shard that lags most.",
    "replica_entries": "Live entries in the worker's replicas.",
    "replica_tombstones": "Tombstones in the worker's replicas.",
    "replica_records": "Users' records in the worker's replicas.",
    "peer_messages_refused_total": "Deltas and other messages that the worker has refused.",
    "storage_failing": "Whether the worker cannot save to its file.",
    "storage_size_bytes": "Size of the worker's file, with its log.",
    "storage_free_bytes": "Free space in the worker's data folder.",
    "webhooks_total": "Webhooks that were delivered or abandoned, and attempts that failed.",
}

_BOUNDS: Final = (*(floatToGoString(bound / 1_000) for bound in BOUNDS_MS), "+Inf")  # type: ignore[no-untyped-call]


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
