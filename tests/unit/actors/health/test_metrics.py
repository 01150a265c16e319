"""From surveys to series, and from there to Ray."""

from collections import Counter

import pytest
from msgspec.structs import replace

from presence_actors.actors import node
from presence_actors.actors.directory import Usage
from presence_actors.actors.health.diagnosis import diagnose
from presence_actors.actors.health.metrics import Reading, families, of_survey
from presence_actors.actors.health.monitor import UsageMeter
from presence_actors.config import ClusterConfig
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.views import (
    NoticesView,
    PeerLag,
    ReplicaView,
    StuckTrigger,
    TriggersView,
    WorkerView,
)
from tests.unit.actors.surveys import REFUSED, Zone


def series(zone: Zone, name: str, *labels: str) -> list[tuple[object, ...]]:
    """Return these labels and the value of each series of a metric, as the last gateway has it."""
    return [
        (*(sample.labels[label] for label in labels), sample.value)
        for family in families(of_survey(zone.survey()))
        for sample in family.samples
        if sample.name == f"presence_{name}"
    ]


def test_a_gateway_reports_itself_and_all_workers() -> None:
    zone = Zone(nodes=3)
    assert series(zone, "seat_ready", "seat") == [("w0", 1), ("w1", 1), ("w2", 1), ("g2", 1)]
    assert {value for (value,) in series(zone, "trouble")} == {0}


def test_a_dead_worker_is_down_and_a_trouble_and_has_no_other_series() -> None:
    zone = Zone()
    zone.silence("a/w1", "a/g1", trouble=REFUSED)
    assert series(zone, "seat_up", "seat") == [("w0", 1), ("w1", 0), ("g0", 1), ("g1", 0)]
    assert series(zone, "replicas", "seat") == [("w0", 1)]
    assert ("process_silent", "node-1", 1) in series(zone, "trouble", "kind", "subject")


def test_a_seat_that_scaling_has_removed_has_no_link() -> None:
    zone = Zone(nodes=1, replicas=1)
    zone.set_link("a/w0", "a/w1", REFUSED)
    zone.set_link("a/w0", "b/w0", REFUSED)
    assert series(zone, "link_up", "peer") == [("b/w0", 0)]


def test_the_two_seats_of_a_node_are_one_process() -> None:
    zone = Zone(nodes=2)
    for name in zone.names:
        zone.change(name, "description", actor=f"node-{name[-1]}")
        zone.change(name, usage=Usage(cpu_ms=1_500))
    cpu = series(zone, "process_cpu_seconds_total", "process")
    assert cpu == [("node-0", 1.5), ("node-1", 1.5)]


def test_only_a_process_that_knows_its_wait_for_a_core_reports_one() -> None:
    zone = Zone(nodes=2)
    zone.change("a/w0", usage=Usage(cpu_wait_ms=2_500, throttled_ms=500))
    zone.change("a/w1", usage=Usage())
    assert series(zone, "process_cpu_wait_seconds_total") == [(2.5,)]
    assert series(zone, "process_cpu_throttled_seconds_total") == [(0.5,)]


def test_more_shards_make_no_more_series_and_the_worst_lag_counts() -> None:
    zone = Zone()
    before = len(list(of_survey(zone.survey())))
    (first,) = zone.seats["a/w0"].view.replicas
    replicas = [
        replace(first, shard=shard, entries=2, peers=[PeerLag("a/w1", None, True, shard % 2_001)])
        for shard in range(4_096)
    ]
    zone.change("a/w0", "view", replicas=replicas)
    assert len(list(of_survey(zone.survey()))) == before
    assert ("w0", 8_192) in series(zone, "replica_entries", "seat")
    assert ("w0", "a/w1", 2.0) in series(zone, "replica_lag_seconds", "seat", "peer")


def test_triggers_are_counted_and_those_that_are_stuck_are_named() -> None:
    zone, notices = Zone(), NoticesView(waiting=0, sent=0, failed=0)
    zone.change_replica("a/w0", notices=replace(notices, triggers=TriggersView(armed=9, due=3)))
    assert diagnose(zone.survey()) == []
    view = TriggersView(armed=9, due=3, stuck=2, named=[StuckTrigger("prod", "seat-1", "contact")])
    zone.change_replica("a/w0", notices=replace(notices, triggers=view))
    counts = series(zone, "triggers", "seat", "state")
    assert counts[:3] == [("w0", "armed", 9), ("w0", "due", 3), ("w0", "stuck", 2)]
    (trouble,) = diagnose(zone.survey())
    assert trouble.text.startswith("2 triggers have been due for over 2 minutes")
    assert "prod/seat-1 waits for contact with a silent server" in trouble.text


def test_a_histogram_has_cumulative_buckets_in_seconds() -> None:
    delays = Histogram()
    for delay_ms in (2, 250, 251, 3_600_000):
        delays.add(delay_ms)
    (family,) = families([Reading("change_delay_seconds", {}, delays)])
    values = {
        one.labels.get("le") or one.name.rpartition("_")[2]: one.value for one in family.samples
    }
    wanted = {"0.002": 1, "0.1": 1, "0.25": 2, "60.0": 3, "+Inf": 4, "count": 4, "sum": 3_600.503}
    assert {key: values[key] for key in wanted} == wanted


def test_a_workers_totals_never_fall_when_shards_leave_and_return() -> None:
    meter = UsageMeter(started=0)

    def delivered(sent_by_shard: dict[int, int]) -> int:
        replicas = [
            ReplicaView(shard, True, 0, 0, 1, 0, 0, [], [], "", 0, notices)
            for shard, sent in sent_by_shard.items()
            for notices in [NoticesView(waiting=0, sent=sent, failed=0)]
        ]
        return meter.measure(WorkerView("a/w0/00", True, replicas)).totals["delivered"]

    steps = ({0: 5, 1: 7}, {0: 5, 1: 7}, {0: 6}, {0: 6, 1: 2}, {0: 1, 1: 2})
    assert [delivered(step) for step in steps] == [12, 12, 13, 15, 16]


def test_ray_gets_the_growth_of_counters_and_the_values_of_gauges(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reported: Counter[str] = Counter()

    class Recorder:
        def __init__(self, name: str, _help: str, keys: tuple[str, ...]) -> None:
            self.name, self.keys = name, keys

        def inc(self, growth: float, tags: dict[str, str]) -> None:
            assert growth > 0, "Ray raises otherwise"
            assert tuple(tags) == self.keys
            reported[self.name] += growth

        def set(self, value: float, tags: dict[str, str]) -> None:
            assert tuple(tags) == self.keys
            reported[self.name] = value

    monkeypatch.setattr(node, "Counter", Recorder)
    monkeypatch.setattr(node, "Gauge", Recorder)
    rounds = iter([(0, 9), (5, 8), (5, 8), (7, 3)])

    def read() -> list[Reading]:
        changes, users = next(rounds)
        labels = {"seat": "g0"}
        return [Reading("changes_total", labels, changes), Reading("users", labels, users)]

    export = node.RayExport(read)
    for _ in range(4):
        export.report()
    assert reported == {"presence_changes": 7, "presence_users": 3}


def test_rays_port_without_a_token_gets_only_public_metrics(monkeypatch) -> None:
    monkeypatch.setattr(node, "_AGENT_PACKAGES", ())
    public = {"metrics_public": True}
    configs = [ClusterConfig(**one) for one in ({}, public, public | {"metrics_port": None})]
    assert [*map(node.ray_exports_metrics, configs)] == [False, True, False]
