"""A pool on somebody else's Ray comes back by itself, with all records. `-s` shows the figures."""

import contextlib
import random
import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.lab.experiments.real.network import HOME
from tests.integration.machines.crowd import Crowd
from tests.integration.machines.shared_ray import (
    RayHost,
    SharedRay,
    report,
    seconds_since,
    section,
    shared_ray,
    within,
)

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_800)]

DEPLOY = "deploy --config presence.toml"
DATA = ".local/state/presence-actors/a/data"
RECORDS, OUTAGE_S = 1_000_000, 300
BREAK = (
    "sed -i 's/self._settings = settings$/raise RuntimeError(1)/' presence_actors/actors/node.py"
)
MEND = "sed -i 's/raise RuntimeError(1)/self._settings=settings/' presence_actors/actors/node.py"


@pytest.fixture
def ray(request, hosts_folder: Path, wheels: Path, only_ray: Path) -> Iterator[SharedRay]:
    has_redis = getattr(request, "param", False)
    with shared_ray(hosts_folder, wheels, only_ray, has_redis=has_redis) as ray:
        yield ray


def said(ray: SharedRay, words: str, status: int) -> str:
    """Run a job that must end with this status, and return its output as one line."""
    done = ray.presence(words)
    text = " ".join((done.stdout + done.stderr).split())
    lines = re.findall(
        r"(?m)^(?:presence:|note:|trouble:|cluster a|wrote|restored|opened).*", done.stdout
    )
    report(f"`presence {words}`: {' | '.join(dict.fromkeys(lines))[:900]}")
    assert done.returncode == status, text
    return text


def has_left(ray: SharedRay, host: RayHost) -> bool:
    return host not in (one.host for one in ray.actors().values())


def kill(ray: SharedRay, name: str) -> None:
    """Kill an actor's process, and wait for its successor."""
    killed = ray.actors()[name]
    killed.host.run(f"kill -KILL {killed.process_id}")
    within(180, lambda: ray.actors().get(name, killed) != killed, f"{name} is back")


def test_after_a_power_cut_it_serves_what_it_has_and_opens_the_rest_later(ray) -> None:
    ray.join(3)
    ray.prepare()
    ray.start()
    with ray.crowd() as crowd:
        ray.join(2)
        ray.wait_until_on(ray.workers, within_s=300)
        crowd.check()
        for host in (*ray.workers, ray.head):
            host.machine.power_off()
        for host in (ray.head, *ray.workers[:3]):
            host.power_on()
        (closed,) = {*re.findall(r"(\d+) of 16 shards may have records", said(ray, DEPLOY, 1))}
        assert 0 < int(closed) < 8
        within(90, lambda: crowd.gateways().total() > 500, "most clients are served")
        report(f"with {closed} closed shards, {crowd.gateways().total()} clients are served")
        crowd.check_safety()
        began = time.monotonic()
        for host in ray.workers[3:]:
            host.power_on()
        ray.wait_until_on(ray.workers, within_s=300)
        report(f"healthy {seconds_since(began)} after the other two have returned")
        crowd.check()


def test_a_bucket_brings_every_record_back_after_all_machines_are_replaced(ray) -> None:
    old = ray.join(3)
    ray.prepare()
    ray.start()
    with ray.crowd() as crowd:
        records = ray.add_records(RECORDS)
        crowd.check()
        marks, began = crowd.marks, time.monotonic()
        said(ray, "backup --address auto", 0)
        report(f"the backup took {seconds_since(began)}, with {crowd.marks - marks} marks")
        assert crowd.marks == marks

        faults = {
            "does not answer in time": lambda: ray.laptop.run("pkill -STOP -x minio"),
            "cannot be used": lambda: ray.start_bucket("another-password"),
        }
        for cause, begin in faults.items():
            begin()
            within(
                120,
                lambda cause=cause: cause in ray.presence("status --address auto").stdout,
                cause,
            )
        assert "could not write its last backup" in said(ray, "down --address auto", 1)
        crowd.check()
        ray.start_bucket()
        ray.wait_until_on(old, within_s=60)

        began = time.monotonic()
        ray.submit(*section("Stop"))
        report(f"`down` took {seconds_since(began)}")
        for host in (*old, ray.head):
            host.machine.power_off()
        ray.replace_head()
        new = ray.join(3)
        ray.laptop.run("pkill -KILL -x minio")
        assert "the backups are out of reach" in said(ray, DEPLOY, 1)
        assert not crowd.gateways()
        began = time.monotonic()
        ray.start_bucket()
        ray.wait_until_on(new, within_s=400)
        report(f"all records are back {seconds_since(began)} after the bucket")
        said(ray, DEPLOY, 0)
        crowd.check()
        found = {user: row.value for user, row in ray.intents_in_backup().items()}
        assert len(records.items() - found.items()) == 0


def test_after_a_crash_the_backup_waits_for_the_operator_and_no_neighbour_pays(ray) -> None:
    old = ray.join(3)
    ray.prepare()
    ray.start()
    with ray.crowd():
        said(ray, "backup --address auto", 0)
    for host in old:
        host.machine.power_off()
    ray.head.machine.power_off()
    ray.replace_head()
    new = ray.join(3)
    ray.add().start_ray("RAY_NODE_TYPE_NAME=neighbours")  # As an autoscaler starts it.
    assert "the newest backup is of" in said(ray, DEPLOY, 1)
    ray.submit(*section("Keys and records"))
    ray.wait_until_on(new, within_s=60)
    assert "absent0" in ray.intents_in_backup()
    time.sleep(45)
    assert ray.runs_on(new)

    # A job runs on the head, which has no node.
    ray.submit(*section("Stop"), "sed -i /^backups/d presence.toml")
    for host in new:
        host.shell("rm -r .local/state")
    said(ray, f"restore {HOME}/ray/backup.sqlite --data {HOME}/ray/{DATA}", 0)
    said(ray, DEPLOY, 0)
    assert "absent0" in ray.intents_in_backup()
    assert "in a job's folder" in said(ray, "backup lost.sqlite --address auto", 1)


@contextlib.contextmanager
def sending(ray: SharedRay, crowd: Crowd) -> Iterator[list[object]]:
    """Send messages through a proxy that repeats nothing, and yield the outcome of each."""
    ray.submit("sed -i '/retry-on/d; s/option redispatch 1/retries 0/; s/inter 1s/inter 4s/' *.cfg")
    ray.submit("printf 'HTTP/1.1 502 Bad Gateway\\r\\nContent-Length: 0\\r\\n\\r\\n' >502.http")
    ray.submit("sed -i '/mode http/a errorfile 503 ray/presence/502.http' haproxy.cfg")
    ray.laptop.run(
        "haproxy -D -f ray/presence/haproxy.cfg -sf $(pgrep -x haproxy) >>haproxy.log 2>&1"
    )
    time.sleep(10)  # It finds out which machines exist.
    outcomes, is_done = [], threading.Event()

    def send() -> None:
        while not is_done.wait(0.05):
            try:
                outcomes.append(crowd.send())
            except Exception as error:  # noqa: BLE001  # the test counts them
                outcomes.append(error)

    (thread := threading.Thread(target=send)).start()
    try:
        yield outcomes
    finally:
        is_done.set()
        thread.join()


def test_a_broken_release_stays_contained_and_the_next_goes_in(ray) -> None:
    machines = ray.join(4)
    ray.prepare()
    ray.start()
    with ray.crowd() as crowd:
        ray.name_wheel("broken", BREAK)
        began = time.monotonic()
        assert "runs again" in said(ray, DEPLOY, 1)
        report(f"the broken release was taken back after {seconds_since(began)}")
        before = ray.nodes()
        assert "deploy another" in said(ray, DEPLOY, 1)
        assert ray.nodes() == before

        drained = machines.pop()
        with sending(ray, crowd) as outcomes:
            ray.drain([drained], 120)
            within(100, lambda: has_left(ray, drained), "it's empty")
            time.sleep(10)
        report(
            f"during the drain, {len([*filter(None, outcomes)])} of {len(outcomes)} sends failed"
        )
        assert (len(outcomes) > 100, [*filter(None, outcomes)]) == (True, [])
        drained.machine.power_off()
        within(90, ray.is_healthy, "healthy after a planned drain")
        kill(ray, "node-0")
        crowd.check()

        name, hung = next(iter(ray.nodes().items()))
        began = time.monotonic()
        hung.host.run(f"kill -STOP {hung.process_id}")
        within(90, lambda: ray.nodes().get(name, hung) != hung, "a node that hangs is replaced")
        within(60, ray.is_healthy, "its successor serves")
        report(f"a node that hangs was replaced after {seconds_since(began)}")
        crowd.check()

        ray.name_wheel("mended", MEND)
        said(ray, DEPLOY, 0)
        assert all(before[name] != one for name, one in ray.nodes().items())
        before = ray.nodes()
        said(ray, DEPLOY, 0)
        assert ray.nodes() == before
        crowd.check()


def test_a_full_disk_a_killed_node_and_a_drain_close_no_shard(ray) -> None:
    """The disk is that of the supervisor's machine, which must leave too."""
    machines = [ray.add() for _ in range(3)]
    for host in machines:
        host.run("mkdir /tmp/ray; mount -t tmpfs -o size=1500m,mode=1777 disk /tmp/ray")
        host.shell("mkdir /tmp/ray/local; ln -s /tmp/ray/local .local")
        host.start_ray()
    ray.prepare()
    ray.start()
    full = ray.supervisor().host
    drained, _ = (host for host in machines if host is not full)
    with ray.crowd() as crowd:
        full.run(
            "setsid sh -c 'while sleep 1; do cat /dev/zero >>/tmp/ray/full; done' &>/dev/null &"
        )
        time.sleep(10)
        (name,) = (name for name, one in ray.nodes().items() if one.host is full)
        began = time.monotonic()
        kill(ray, name)
        within(120, lambda: len(ray.nodes()) == 3 and has_left(ray, full), "it runs elsewhere")
        report(f"{name} runs again after {seconds_since(began)}")
        crowd.check()
        ray.drain([drained], 120)
        within(120, lambda: has_left(ray, drained), "it is empty")
        drained.machine.power_off()
        crowd.check()
        status = said(ray, "status --address auto", 1)
        assert "lack their records" not in status
        assert f"machine {full.address} gets no node" in status


@pytest.mark.parametrize("ray", [True], indirect=True, ids=["redis"])
def test_it_outlasts_the_cleaner_a_restart_of_the_head_and_the_index(ray) -> None:
    machines = ray.join(3)
    ray.prepare()
    ray.start()
    with ray.crowd() as crowd:
        for host in (ray.head, *machines):
            host.run(
                "mkdir /tmp/ray/other; touch /tmp/ray/other/file; sleep 2",
                "echo 'd /tmp/ray - - - 1s' | systemd-tmpfiles --clean -",
                "test ! -e /tmp/ray/other/file",
            )
        kill(ray, "node-1")
        kill(ray, "supervisor")
        ray.wait_until_on(machines, within_s=90)
        crowd.check()

        ray.head.reboot()
        ray.head.start_ray(*ray.head_variables)
        within(120, ray.is_healthy, "the head is back")
        time.sleep(45)
        machines += ray.join(1)
        within(240, lambda: ray.runs_on(machines), "a new machine gets the code")
        ray.wait_until_on(machines, within_s=120)
        crowd.check()

        for host in machines:
            host.machine.power_off()
            (host.machine.disk / "wheels").rename(host.machine.disk / "away")
        began = time.monotonic()
        for host in machines:
            host.power_on()
        time.sleep(began + OUTAGE_S - time.monotonic())
        assert not ray.actors()
        for host in machines:
            (host.machine.disk / "away").rename(host.machine.disk / "wheels")
        began = time.monotonic()
        within(300, lambda: ray.runs_on(machines), "the nodes are back")
        within(300, ray.is_healthy, "the service is healthy", since=began)
        report(f"healthy {seconds_since(began)} after the index has returned")
        crowd.check()


def test_a_deploy_can_be_stopped_at_any_moment(ray) -> None:
    machines, draw = ray.join(3), random.Random(1)
    ray.prepare()
    job = section("Start")[0].replace("submit", "submit --no-wait --submission-id {}")

    def stop_and_repeat(number: int, actors: int, after_s: float) -> None:
        """Stop a job some time after it runs and so many actors do."""
        ray.submit(job.replace("{}", f"job{number}"))
        within(300, lambda: ray.head.ask("pgrep -f 'bin/presence [d]eploy'").stdout, "it runs")
        within(300, lambda: len(ray.actors()) >= actors, f"{actors} actors run")
        time.sleep(after_s + draw.random())
        had = sorted(ray.actors())
        ray.submit(f"ray job stop job{number}")
        said(ray, DEPLOY, 0)
        ray.wait_until_on(machines, within_s=60)
        report(f"stopped {after_s} s after {actors} actors, with {had}: the next job ended healthy")

    stop_and_repeat(0, 0, 20)
    with ray.crowd() as crowd:
        for number, moment in enumerate([(0, 0), (0, 4), (1, 0), (1, 2), (2, 0), (4, 0)], 1):
            ray.submit(*section("Stop"))
            stop_and_repeat(number, *moment)
            crowd.check_safety()
        for number in range(7, 10):
            ray.submit(f"sed -i '/^log_mega/d; 1i log_megabytes = {50 + number}' presence.toml")
            stop_and_repeat(number, 0, 8 * (number - 7))
        crowd.check()
