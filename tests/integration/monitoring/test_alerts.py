"""Two real zones and a real Prometheus: each fault fires its alert, and `presence status` says why.

The tests share the zones. Each ends when its fault is mended and its alert has resolved.
"""

import contextlib
import itertools
import json
import math
import re
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from presence_actors.actors.health.metrics import METRICS, PREFIX
from presence_actors.actors.local.local_ray import processes_of
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.client.blocking import connect
from presence_actors.errors import PresenceError
from tests.integration.cli.conftest import Operator
from tests.integration.free_ports import first_of_free_ports
from tests.integration.monitoring.prometheus import (
    Prometheus,
    dashboard_queries,
    fetch,
    program,
    promtool,
    running,
)
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.slow]

TOKEN = "a-token-for-the-metrics-of-this-test"


class Zones:
    """Zone a with two nodes, and zone b with one."""

    prometheus: Prometheus

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.operator = Operator(folder / "state")
        first = first_of_free_ports(8)
        self.ports, self.metrics_ports = range(first, first + 3), range(first + 3, first + 6)
        self.link_port = first + 6
        self.token_file = folder / "token"
        self.token_file.write_text(TOKEN + "\n")
        self.token_file.chmod(0o600)
        self.printed_by_up = ""

    def run(self, *words: object) -> str:
        """Run a command that must succeed."""
        done = self.operator.run(*map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start(self) -> None:
        self.run("cert", "a", "b", "--dir", self.folder / "certs")
        self.printed_by_up = self._up("a", 0, "--link-port", self.link_port)
        self._up("b", 2, "--nodes", 1, "--join", f"127.0.0.1:{self.link_port}")

    def _up(self, zone: str, index: int, *words: object) -> str:
        return self.run(
            *(
                "up",
                "--dev",
                "--zone",
                zone,
                "--faults",
                "--shards",
                4,
                "--port",
                self.ports[index],
            ),
            *("--link-tls", self.folder / "certs" / zone, "--metrics-token-file", self.token_file),
            *("--metrics-port", self.metrics_ports[index], *words),
        )

    def process(self, name: str) -> psutil.Process:
        """Return the process of a worker or a gateway of zone a."""
        status = json.loads(self.operator.run("status", "--json").stdout)
        return psutil.Process(status[name]["description"]["process_id"])

    def control_service(self) -> psutil.Process:
        """Return the control service of the Ray of zone a."""
        ray = StateFolder(self.operator.state_dir / "a").read().local_ray
        (found,) = [one for one in processes_of(ray) if one.name() == "gcs_server"]
        return found

    def fires(self, alert: str, summary: str) -> None:
        """Wait until an alert fires with this summary."""
        self._until_firing(lambda firing: (alert, summary) in firing, f"{alert} fires")

    @contextlib.contextmanager
    def quiet_around(self, alert: str) -> Iterator[None]:
        """Wait until an alert does not fire, before a fault and after it."""

        def is_quiet(firing: set[tuple[str, str]]) -> bool:
            return alert not in dict(firing)

        self._until_firing(is_quiet, f"{alert} is quiet")
        yield
        self._until_firing(is_quiet, f"{alert} resolves")

    def is_calm(self) -> None:
        """Wait until no alert fires."""
        self._until_firing(lambda firing: not firing, "no alert fires")

    def _until_firing(self, holds, what: str) -> None:
        try:
            until(lambda: holds(self.prometheus.firing()), within_s=20, what=what)
        except AssertionError as error:
            error.add_note(f"{self.prometheus.firing()}\n{self.operator.run('status').stdout}")
            raise

    def says(self, pattern: str) -> re.Match[str]:
        """Wait until `presence status` fails with a trouble that matches."""
        printed = []

        def look() -> re.Match[str] | None:
            status = self.operator.run("status")
            printed[:] = [status.stdout + status.stderr]
            found = re.search(f"trouble: {pattern}", " ".join(status.stdout.split()))
            return found if status.returncode == 1 else None

        try:
            return until(look, within_s=10, what=pattern)
        except AssertionError as error:
            error.add_note(printed[0])
            raise


@contextlib.contextmanager
def traffic(zones: Zones) -> Iterator[None]:
    """Keep alice, at a/g0, and bob, at b/g0, changing in one room."""
    done = threading.Event()
    with (
        connect(f"ws://127.0.0.1:{zones.ports[0]}", "dev:alice") as alice,
        connect(f"ws://127.0.0.1:{zones.ports[2]}", "dev:bob") as bob,
    ):
        rooms = [alice.join("lobby"), bob.join("lobby")]

        def change() -> None:
            for turn in itertools.count():
                if done.wait(0.1):
                    return
                with contextlib.suppress(PresenceError):  # The faults may fail a request.
                    rooms[turn % 2].update(turn=turn)
                    if turn % 5 == 0:
                        alice.set_intent("dnd", text=f"turn {turn}")

        thread = threading.Thread(target=change)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


@pytest.fixture(scope="module")
def zones(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zones]:
    program("prometheus")
    zones = Zones(tmp_path_factory.mktemp("alerts"))
    with contextlib.ExitStack() as stack:
        zones.prometheus = prometheus = stack.enter_context(
            running(zones.folder, ports=zones.metrics_ports, token_file=zones.token_file)
        )
        for zone in "ab":
            stack.callback(zones.operator.run, "down", "--zone", zone)
        zones.start()
        stack.enter_context(traffic(zones))
        until(lambda: prometheus.value("sum(up)") == 3, within_s=20, what="all are scraped")
        zones.is_calm()
        yield zones
    assert zones.operator.processes() == []


@contextlib.contextmanager
def stopped(process: psutil.Process) -> Iterator[None]:
    process.suspend()
    try:
        yield
    finally:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.resume()


@contextlib.contextmanager
def limited(process: psutil.Process, resource: int, limit: int) -> Iterator[None]:
    soft, hard = process.rlimit(resource)
    process.rlimit(resource, (limit, hard))
    try:
        yield
    finally:
        process.rlimit(resource, (soft, hard))


@contextlib.contextmanager
def injected(zones: Zones, *words: str) -> Iterator[None]:
    zones.run(*words)
    try:
        yield
    finally:
        zones.run("fault", "heal")


def test_a_healthy_cluster_fires_no_alert(zones: Zones) -> None:
    """Several times longer than an alert takes to fire."""
    end = time.monotonic() + 4
    while time.monotonic() < end:
        assert zones.prometheus.firing() == set()
        time.sleep(0.1)
    assert zones.prometheus.rule_health() == {"ok"}
    address = f"http://127.0.0.1:{zones.metrics_ports[1]}/metrics"
    assert address in zones.printed_by_up
    assert address in zones.run("status")


def test_a_scrape_has_every_metric_and_no_user_and_passes_promtool(zones: Zones) -> None:
    text = fetch(f"http://127.0.0.1:{zones.metrics_ports[0]}/metrics", TOKEN)
    assert promtool("check", "metrics", text=text) == ""
    assert set(re.findall(rf"# TYPE {PREFIX}(\w+)", text)) == set(METRICS)
    assert not re.search("alice|bob|lobby", text)


def test_every_query_of_the_dashboard_returns_numbers(zones: Zones) -> None:
    empty = [
        query
        for queries in dashboard_queries().values()
        for query in queries
        if not any(math.isfinite(value) for _, value in zones.prometheus.query(query))
    ]
    assert empty == []


def test_the_dashboard_counts_no_worker_and_no_replica_twice(zones: Zones) -> None:
    """Both gateways of zone a report both workers, and both workers store every entry."""
    panels, value = dashboard_queries(zone="a"), zones.prometheus.value
    assert value('count(presence_replicas{zone="a"})') == 4
    assert value(panels["Users"][0]) == 1
    assert value(panels["Processes by release"][0]) == 2
    # Alice and bob each have an entry in the lobby and one in their own topic.
    assert value(panels["Entries and records"][0]) == 4


def test_the_delay_of_changes_is_measured_within_and_across_zones(zones: Zones) -> None:
    counts = zones.prometheus.query("presence_change_delay_seconds_count > 0")
    routes = {(labels["from_zone"], labels["gateway"]) for labels, _ in counts}
    assert routes == set(itertools.product("ab", ("a/g0", "b/g0")))


@pytest.mark.long
def test_a_gateway_that_refuses(zones: Zones) -> None:
    """The alert lasts 10 s longer than the fault. The last test sees it resolved."""
    with (
        limited(zones.process("gateway-1"), psutil.RLIMIT_NOFILE, 3),
        socket.create_connection(("127.0.0.1", zones.ports[1])),
    ):
        zones.fires("PresenceGatewayRefusing", "gateway-1 of zone a refuses clients")
        zones.says("gateway-1 refuses clients, because it has run out of file descriptors")


def test_a_node_that_hangs(zones: Zones) -> None:
    worker = zones.process("worker-1")
    with zones.quiet_around("PresenceProcessSilent"), stopped(worker):
        zones.fires("PresenceProcessSilent", "node-1 of zone a does not answer")
        assert zones.prometheus.value('count(presence_seat_up{seat="w1"} == 0)') == 1
        zones.says(rf"node-1 does not answer for .*: its process hangs; .* kill -9 {worker.pid}")
        worker.kill()


@pytest.mark.long
def test_a_silent_zone(zones: Zones) -> None:
    with zones.quiet_around("PresenceZoneSilent"), injected(zones, "cut", "a", "b"):
        zones.fires("PresenceZoneSilent", "Zone b is silent to zone a")
        zones.fires("PresenceOfflineUncertain", "An offline in zone a is not certain")
        zones.says("zone b is silent for .* unreachable: a cut is injected")


@pytest.mark.long
def test_a_clock_that_is_off(zones: Zones) -> None:
    with (
        zones.quiet_around("PresenceClockOff"),
        injected(zones, "fault", "clock", "w1", "30s", "--behind"),
    ):
        zones.fires("PresenceClockOff", "The clock of node-1 is off, seen from zone a")
        zones.says(r"the clock of node-1 is [\d.]+ s behind")
        offset = zones.prometheus.value('min(presence_clock_offset_seconds{seat="w1"})')
        assert offset == pytest.approx(-30, abs=3)


@pytest.mark.long
def test_a_full_disk(zones: Zones) -> None:
    """A limit on the size of files fails each write like a full disk, and needs no root."""
    with (
        zones.quiet_around("PresenceDiskFailing"),
        limited(zones.process("worker-0"), psutil.RLIMIT_FSIZE, 0),
    ):
        zones.fires("PresenceDiskFailing", "worker-0 of zone a cannot save to its disk")
        zones.says(r"worker-0 cannot save to \S+a\.w0\.sqlite: ")


@pytest.mark.long
def test_a_lag_that_grows(zones: Zones) -> None:
    lag = 'max(presence_replica_lag_seconds{seat="w1", peer="a/w0"})'
    with zones.quiet_around("PresenceReplicaLagging"), injected(zones, "fault", "cut", "w0", "w1"):
        zones.run("fault", "cut", "w0", "b/w0")  # Otherwise zone b would relay.
        zones.fires("PresenceReplicaLagging", "worker-1 of zone a lags behind a peer")
        first = zones.prometheus.value(lag)
        zones.says(r"worker-1 lags [\d.]+ s behind worker-0")
        until(lambda: zones.prometheus.value(lag) > first, within_s=5, what="the lag grows")


@pytest.mark.long
def test_rays_control_service_gone_and_a_node_that_stays_dead(zones: Zones) -> None:
    """With its control service, Ray restarts a dead worker before any alert."""
    worker = zones.process("worker-1")
    zones.is_calm()
    with stopped(zones.control_service()):
        zones.fires("PresenceRaySilent", "Ray's control service of zone a does not answer")
        zones.says(r"Ray's control service at \S+ has not answered for")
        worker.kill()
        zones.fires("PresenceProcessSilent", "node-1 of zone a does not answer")
        zones.says("node-1 does not answer for .*: its process is not running; once Ray is back")
    # A trouble is known before its alert fires, so calm alone does not mean that all is well.
    until(lambda: zones.operator.run("status").returncode == 0, within_s=20, what="all is well")
    zones.is_calm()
