"""What the real targets leave out, inject, and start on each machine. Nothing is started."""

import re
import resource
import shutil

import pytest

from presence_actors.actors.directory import Fault
from presence_actors.config import Knobs
from presence_actors.errors import UsageError
from presence_actors.lab.experiments import real
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.real import boot, hosts
from presence_actors.lab.experiments.real.loopback import injected
from presence_actors.lab.experiments.real.outages import Outages
from presence_actors.lab.experiments.schedule import Form, Layout, SiteFault, SiteFaultKind
from presence_actors.lab.experiments.topologies import TOPOLOGIES
from presence_actors.lab.experiments.workload import draw_schedule
from tests.project_files import ROOT, text_of

pytestmark = pytest.mark.ray


def left_out(target: Target) -> list[str]:
    return [name for name in TOPOLOGIES if real.why_left_out(Experiment(topology=name, on=target))]


def test_ray_and_hosts_run_every_topology_but_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "why_unavailable", lambda **_: None)
    assert left_out(Target.RAY) == left_out(Target.HOSTS) == ["gateway-cut"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"on": Target.RAY, "users": 1_001}, "in bulk; use --users 1000 or fewer, or --on sim"),
        ({"on": Target.RAY, "users": 1_000}, "needs 6200 open files, and the limit is 4096; raise"),
        ({"on": Target.HOSTS, "sites": 4}, "needs 4 machines, and the limit is 3; use --on ray"),
        ({"on": Target.HOSTS, "sites": 8, "zones": 2}, "the limit is 6; use --on ray"),
        ({"on": Target.HOSTS, "one_zone": True, "skew_ms": 5}, "leave out --skew"),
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


def custom(*faults: str, **options: object) -> Experiment:
    options = {"on": Target.HOSTS, "sites": 6, "zones": 2, "strategies": ("ours",)} | options
    return Experiment(topology="custom", faults=faults, **options)


@pytest.mark.parametrize(
    ("experiment", "reason"),
    [
        (custom("5s kill e for 5s"), None),
        (custom("5s kill d"), None),
        (custom("5s pause d for 5s"), None),
        (custom("5s kill d for 5s", zones=0), None),
        (custom("5s kill d for 5s"), "restarts d, whose head of Ray needs valkey-server or redis"),
        (custom("5s kill b", sites=9, zones=3), "the limit is 6; use --on sim"),
        (custom("5s kill b", sites=9, zones=3, on=Target.SIM, systems=("x",)), None),
        (custom("9s cut-gateway b", zones=0), "from its own worker; use --on sim"),
        (custom("5s pause b", on=Target.RAY), "stops a machine"),
        (custom("5s cut b", on=Target.RAY), None),
    ],
)
def test_which_schedules_run_on_a_host_without_redis(
    experiment: Experiment, reason: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosts, "why_unavailable", lambda **_: None)
    monkeypatch.setattr(shutil, "which", {"pgrep": "pgrep"}.get)
    found = real.why_left_out(experiment)
    assert reason in found if reason else found is None


def test_ray_cuts_between_the_nodes_of_machines_within_and_across_zones() -> None:
    schedule = draw_schedule(custom("5s cut b -> c e", on=Target.RAY), 0)
    assert {(one.source, one.target) for one in injected(schedule, schedule.faults)} == {
        (source, target)
        for source in ("a/g1", "a/w1")
        for target in ("a/g2", "a/w2", "b/g1", "b/w1")
    }


def script_of(site: int, *, zones: int) -> str:
    layout = Layout(sites=6, form=Form.MACHINES, zones=zones)
    addresses = [f"10.0.0.{number}" for number in range(1, 7)]
    return boot.boot_script(layout, Knobs(heartbeat_ms=4_000), addresses, site, has_redis=False)


def test_a_machine_joins_the_ray_of_its_zone_and_a_head_joins_the_zones_before_it() -> None:
    first, head, worker = (script_of(site, zones=2) for site in (0, 3, 4))
    assert "--join" not in first
    assert "--head" in head
    assert "--zone b --nodes 3 --replicas 2 --address auto --machines 3" in head
    assert re.findall(r"--join (\S+)", head) == ["10.0.0.1:4050"]
    assert "--knob heartbeat_ms=4000ms" in head
    assert "--address=10.0.0.4:6379 --node-ip-address=10.0.0.5" in worker
    assert "--zone" not in worker


def test_a_zone_of_one_machine_starts_its_own_ray() -> None:
    script = script_of(1, zones=6)
    assert "--zone b --nodes 1 --replicas 1 --link-host 10.0.0.2" in script
    assert "--address" not in script


def test_the_ports_of_gateways_begin_anew_in_each_zone() -> None:
    layout = Layout(sites=4, form=Form.MACHINES, zones=2)
    assert [boot.gateway_port(layout, site) for site in range(4)] == [4000, 4001, 4000, 4001]


def test_machines_have_the_shipped_settings_of_ray() -> None:
    shipped = re.findall(r"(?m)^(\w+)=(.*)$", text_of(ROOT / "deploy/ray.env"))
    assert dict(shipped) == boot.RAY_SETTINGS


def test_a_lost_site_returns_once_and_only_when_no_fault_stops_it() -> None:
    kill, off, pause = (
        [SiteFault(kind=SiteFaultKind(kind), start_ms=0, end_ms=None, site=0)]
        for kind in ("kill", "power-off", "pause")
    )
    outages, nothing = Outages(), (set(), set())
    assert [outages.update(faults) for faults in (pause, [])] == [nothing] * 2
    assert outages.update(kill) == ({0}, set())
    assert [outages.update(faults) for faults in (kill, off, pause)] == [nothing] * 3
    assert outages.stopped == {0}
    assert [outages.update([]) for _ in range(2)] == [(set(), {0}), nothing]
