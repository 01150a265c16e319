"""What the real targets leave out, and the faults that `ray` injects. Nothing is started."""

import resource

import pytest

from presence_actors.actors.directory import Fault
from presence_actors.errors import UsageError
from presence_actors.lab.experiments import real
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.real import hosts
from presence_actors.lab.experiments.real.loopback import injected
from presence_actors.lab.experiments.topologies import TOPOLOGIES
from presence_actors.lab.experiments.workload import draw_schedule

pytestmark = pytest.mark.ray


def left_out(target: Target) -> list[str]:
    return [name for name in TOPOLOGIES if real.why_left_out(Experiment(topology=name, on=target))]


def test_ray_runs_every_topology_and_hosts_all_but_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "why_unavailable", lambda **_: None)
    assert left_out(Target.RAY) == []
    assert left_out(Target.HOSTS) == ["gateway-cut"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"on": Target.RAY, "users": 1_001}, "in bulk; use --users 1000 or fewer, or --on sim"),
        ({"on": Target.RAY, "users": 1_000}, "needs 6200 open files, and the limit is 4096; raise"),
        ({"on": Target.HOSTS, "sites": 4}, "needs 4 machines, and the limit is 3; use --on ray"),
        ({"on": Target.HOSTS, "one_zone": True}, "each machine is a zone; use --on ray"),
        ({"on": Target.HOSTS, "systems": ("x",), "skew_ms": 5}, "leave out --skew"),
        ({"on": Target.HOSTS, "systems": ("x",), "one_zone": True}, "leave out --system"),
        ({"on": Target.HOSTS}, "needs root; or use --on ray"),
    ],
)
def test_a_run_that_cannot_work_is_refused_with_reason_and_remedy(
    options: dict[str, object], reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosts, "why_unavailable", lambda **_: "needs root")
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (1_024, 4_096))
    experiment = Experiment(topology="halves", **options)
    assert reason in real.why_left_out(experiment)
    with pytest.raises(UsageError, match=f"halves cannot run on {experiment.on}: .*{reason}"):
        real.play(experiment, draw_schedule(experiment, 0), lambda _step, _share: None)


@pytest.mark.parametrize(
    ("topology", "present", "absent"),
    [
        ("one-way", Fault("cut", "b/w0", "a/w0"), Fault("cut", "a/w0", "b/w0")),
        ("lossy", Fault("loss", "a/w0", "b/w0", loss=0.2), Fault("cut", "a/w0", "b/w0")),
        ("slow", Fault("delay", "a/w0", "b/w0", delay_ms=200), Fault("cut", "a/w0", "b/w0")),
        ("gateway-cut", Fault("cut", "a/g1", "a/w1"), Fault("cut", "a/w1", "a/w0")),
    ],
)
def test_a_fault_of_the_schedule_becomes_faults_of_links(
    topology: str, present: Fault, absent: Fault
) -> None:
    schedule = draw_schedule(Experiment(topology=topology), 0)
    faults = injected(schedule, schedule.faults)
    assert present in faults
    assert absent not in faults


def test_the_clocks_stay_shifted_after_the_heal() -> None:
    schedule = draw_schedule(Experiment(topology="halves", skew_ms=1_000), 0)
    behind_ms = {fault.source: fault.delay_ms for fault in injected(schedule, [])}
    assert behind_ms == {"a/g0": -500, "a/w0": -500, "b/g0": 500, "b/w0": 500}
