"""Follows docs/ray.md on somebody else's Ray, before a crowd. Run with `-s` to see the figures."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.lab.experiments.real.network import HOME
from tests.integration.machines.hosts import SYSTEM_PYTHON
from tests.integration.machines.shared_ray import (
    SharedRay,
    report,
    seconds_since,
    section,
    shared_ray,
    within,
)

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_200)]

RECORDS, NOTICE_S = 100_000, 30
#: Stock Ray gives up a silent machine after about a minute, and a cold one must install the code.
REPLACED_S = 240


@pytest.fixture
def ray(hosts_folder: Path, wheels: Path, only_ray: Path) -> Iterator[SharedRay]:
    with shared_ray(hosts_folder, wheels, only_ray) as ray:
        yield ray


def loaded_code(ray: SharedRay) -> set[str]:
    """Return the module `errors` as it lies beside the libraries that each node has loaded."""
    folder = r"$(grep -om1 '/\S*/msgspec/' /proc/{}/maps)"
    return {
        one.host.machine.run(
            f"cat {folder.format(one.process_id)}../presence_actors/errors.py"
        ).stdout
        for one in ray.nodes().values()
    }


def test_jobs_start_upgrade_and_stop_the_service_and_a_cold_spare_takes_a_node(ray) -> None:
    machines = ray.join(3)
    ray.prepare()
    ray.start()
    with ray.crowd() as crowd:
        ray.submit(section("Start")[1])
        assert ray.runs_on(machines)
        (old,) = loaded_code(ray)

        # The source changes, and its version does not.
        ray.name_wheel("new", "echo '# Changed.' >>presence_actors/errors.py")
        began = time.monotonic()
        ray.submit(*section("Upgrade"))
        report(f"the upgrade took {seconds_since(began)}, and showed {crowd.marks} marks")
        assert loaded_code(ray) == {f"{old}# Changed.\n"}
        crowd.check()

        lost, began = ray.supervisor().host, time.monotonic()
        lost.machine.power_off()
        machines.remove(lost)
        machines += ray.join(1)
        ray.wait_until_on(machines, within_s=REPLACED_S)
        report(f"a cold spare has the node of a lost machine after {seconds_since(began)}")
        assert loaded_code(ray) == {f"{old}# Changed.\n"}
        crowd.check()

        shown = {name: one.shown_as for name, one in ray.actors().items()}
        report(f"Ray shows the actors as {shown}")
        assert len(shown) == len(machines) + 1
        for name, text in shown.items():
            assert (
                name.replace("node-", "gateway a/g") if "node" in name else "supervisor"
            ) in text
    ray.submit(*section("Stop"))
    within(10, lambda: not ray.actors(), "no actor is left")


@pytest.mark.parametrize("spares", [0, 2], ids=["no_spare", "spares"])
def test_two_of_three_machines_are_drained_together_and_no_record_is_lost(ray, spares) -> None:
    """A pool has no spares, since it uses every machine. So the zone with spares is none."""
    machines = ray.join(3)
    ray.prepare(nodes=3 if spares else 0)
    ray.start()
    others = ray.join(spares)
    with ray.crowd() as crowd:
        records = ray.add_records(RECORDS)
        ray.wait_until_on(machines, within_s=60)
        first = ray.supervisor().host
        second, survivor = (one for one in machines if one is not first)
        marks = crowd.marks
        deadline = ray.drain([first, second], NOTICE_S)
        left_s = 0.0
        while time.monotonic() < deadline - 1:
            if not left_s and {first, second}.isdisjoint(one.host for one in ray.actors().values()):
                left_s = deadline - time.monotonic()
            time.sleep(0.5)
        time.sleep(max(0, deadline - time.monotonic()))
        first.machine.power_off()
        second.machine.power_off()
        report(f"with {spares} spares, the last actor left {left_s:.0f} s before the deadline")

        def assert_nothing_is_lost() -> None:
            crowd.check()
            found = {user: row.value for user, row in ray.intents_in_backup().items()}
            assert len(records.items() - found.items()) == 0

        if not spares:
            # `status` rightly warns of replicas that share the only machine.
            within(REPLACED_S, lambda: ray.runs_on(3 * [survivor]), "all nodes on the survivor")
            assert_nothing_is_lost()
            report(f"one machine serves all records {seconds_since(deadline)} after the deadline")
            others = ray.join(2)
        ray.wait_until_on([survivor, *others], within_s=REPLACED_S)
        report(f"healthy {seconds_since(deadline)} after it, with {crowd.marks - marks} marks")
        assert_nothing_is_lost()


def test_an_installed_release_skips_a_spare_that_has_only_ray(ray, monkeypatch) -> None:
    machines, bare, fit = ray.join(3), ray.add(), ray.add()
    ray.prepare(nodes=3)
    ray.submit("sed -i /^backups/d presence.toml")
    shutil.copytree(ray.folder, ray.head.home / "presence")
    ray.head.run(
        f"chown -R ray: ray; {SYSTEM_PYTHON} -m venv release",
        "release/bin/pip install -q --compile ray/presence/*.whl",
    )
    for host in (*machines, fit):
        host.receive(ray.head.machine.disk / "release")
    command = f"{HOME}/release/bin/presence"
    monkeypatch.setattr(ray, "presence", lambda words: ray.head.ask(f"{command} {words}"))
    ray.head.shell("cd presence", command + section("Start")[0].partition(" -- presence")[2])
    bare.start_ray()
    fit.start_ray()
    with ray.crowd() as crowd:
        name, killed = min(ray.nodes().items())
        port = 4000 + int(name.removeprefix("node-"))
        ready = f"curl -fsm 1 http://{killed.host.address}:{port}/readyz"
        began = time.monotonic()
        killed.host.run(f"kill -KILL {killed.process_id}")
        ray.laptop.run(f"timeout 60 sh -c 'until sleep 0.1; {ready}; do :; done'")
        report(f"a killed node is ready again after {time.monotonic() - began:.1f} s")
        assert ray.nodes()[name].process_id != killed.process_id
        crowd.check()

        lost, began = machines.pop(), time.monotonic()
        lost.machine.power_off()
        within(REPLACED_S, lambda: ray.runs_on([*machines, fit]), "the node is on the fit spare")
        report(f"a lost machine's node has skipped the bare spare after {seconds_since(began)}")
        crowd.check()
        status = ray.presence("status --address auto").stdout
        assert f"machine {bare.address} gets no node" in status, status
