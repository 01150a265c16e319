"""`presence status` and `presence doctor` against real gateways, workers and links, without Ray."""

import asyncio
import contextlib
import http.server
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import actors_of
from presence_actors.actors.health.monitor import ray_answers
from presence_actors.actors.local.secret_files import write_secret
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.actors.seats.gateway import HostedGateway
from presence_actors.actors.seats.hosting import host_node
from presence_actors.actors.seats.process import SeatRuntime
from presence_actors.actors.seats.worker import HostedWorker
from presence_actors.actors.settings import Secret, Settings
from presence_actors.cli.examine.checks import check_ports, check_socket
from presence_actors.config import ClusterConfig
from presence_actors.core.grants import Scope
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.links.cluster_secret import ClusterSecret
from presence_actors.runtime.gateway_urls import get
from presence_actors.signing.tokens import mint
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.key_pairs import KeyPair, jwks
from tests.unit.actors import surveys

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

SECRET, KEY = b"s" * 32, b"k" * 32


class Zone:
    """Runs two nodes in a thread. Nothing listens at its Ray's address."""

    def __init__(self, states: Path) -> None:
        self.states, self.folder = states, StateFolder(states / "a")
        port = first_of_free_ports(3)
        self.config = ClusterConfig(shards=2, port=port, metrics_port=0)
        self.urls = [f"ws://127.0.0.1:{port + index}" for index in range(2)]
        address = f"127.0.0.1:{port + 2}"
        self.folder.write(ClusterState(config=self.config, address=address, local_ray=None))
        self.folder.write_link_secret(SECRET)
        self.folder.note_gateways(self.urls)
        self.seats: dict[str, HostedWorker | HostedGateway] = {}
        self.loop: asyncio.AbstractEventLoop
        self._tasks: list[asyncio.Task[None]] = []

    def call(self, function: Callable[[], object]):
        async def in_loop():
            result = function()
            return await result if asyncio.iscoroutine(result) else result

        return asyncio.run_coroutine_threadsafe(in_loop(), self.loop).result(60)

    async def start(self) -> None:
        settings = Settings(config=self.config, link_secret=Secret(SECRET), token_key=Secret(KEY))
        supervision = Supervision(self.config, started=0)
        runtime = partial(SeatRuntime, ray_node="127.0.0.1", link_host="127.0.0.1")
        for seats in actors_of(self.config).values():
            for hosted in host_node(seats, settings, runtime, first=True):
                self.seats[hosted.describe().name] = hosted
                await hosted.start()
                self._tasks.append(asyncio.create_task(hosted.process.health.run()))
                supervision.learn(hosted.describe())
        supervision.renew_directory(instant=0, wall=1)
        for hosted in self.seats.values():
            hosted.set_directory(supervision.directory)

    async def stop(self, *names: str) -> None:
        for name in names or list(self.seats):
            hosted = self.seats.pop(name)
            await hosted.stop()
            await hosted.process.close()
        for task in () if self.seats else self._tasks:
            task.cancel()
            await asyncio.wait([task])
        if not self.seats:
            await self.loop.shutdown_default_executor()

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        return run_here(words[0], "--timeout=10s", *words[1:], PRESENCE_STATE_DIR=str(self.states))

    def troubles(self) -> list[str]:
        result = self.run("status", "--json")
        assert result.returncode == bool(result.stderr), result.stderr
        return result.stderr.splitlines()

    def get(self, path: str, token: str) -> int:
        return get(self.urls[0], path, token, silence_s=60)[0]


@pytest.fixture
def zone(tmp_path: Path) -> Iterator[Zone]:
    zone = Zone(tmp_path)
    zone.loop = asyncio.new_event_loop()
    thread = threading.Thread(target=zone.loop.run_forever)
    thread.start()
    try:
        zone.call(zone.start)
        until(lambda: not zone.troubles(), within_s=10, what="the zone is healthy")
        yield zone
    finally:
        zone.call(zone.stop)
        zone.loop.call_soon_threadsafe(zone.loop.stop)
        thread.join()
        zone.loop.close()


def test_status_answers_without_importing_ray(zone: Zone) -> None:
    program = "import sys; sys.modules['ray'] = None; from presence_actors.cli import main; main()"
    result = subprocess.run(
        [sys.executable, "-c", program, "status", "--timeout=10s"],
        env={**os.environ, "PRESENCE_STATE_DIR": str(zone.states)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    assert result.stdout.startswith("zone a is healthy: 2 workers, 2 gateways, 0 sessions\n")
    assert all(word in result.stdout for word in ("worker-1", "2/2", zone.urls[1]))


def test_an_avoided_machine_is_named_and_leaves_the_zone_healthy(zone: Zone) -> None:
    def avoid() -> None:
        for seat in zone.seats.values():
            old = seat.directory()
            avoided = {"10.0.0.7": "no package"}
            seat.set_directory(replace(old, version=old.version + 1, avoided=avoided))

    zone.call(avoid)
    plain, as_json = zone.run("status"), zone.run("status", "--json")
    assert (plain.returncode, as_json.returncode) == (0, 0)
    assert plain.stdout.startswith("zone a is healthy")
    assert len(json.loads(as_json.stdout)) == 4
    for text in (plain.stdout, as_json.stderr):
        assert "note: machine 10.0.0.7 gets no node, because none can start there: no pa" in text


def test_a_gateway_without_public_keys_is_a_trouble(zone: Zone, tmp_path: Path) -> None:
    cache = KeyCache("idp_jwks", str(tmp_path / "keys"))
    zone.seats["a/g1"]._driver.verifier._caches.append(cache)
    zone.call(cache.load)
    [trouble] = zone.troubles()
    assert "gateway-1 refuses tokens, because it has no keys from --idp-jwks" in trouble
    assert "No such file" in trouble
    (tmp_path / "keys").write_bytes(jwks(KeyPair("one")))
    zone.call(cache.load)
    assert zone.troubles() == []


def test_digests_are_computed_only_on_request_and_only_if_cheap(zone: Zone, monkeypatch) -> None:
    def digest() -> str:
        seats = json.loads(zone.run("status", "--json").stdout)
        return seats["worker-0"]["view"]["replicas"][0]["digest"]

    survey = zone.call(lambda: zone.seats["a/g0"].process.health.survey(timeout_s=10))
    assert survey.seats["a/w0"].view.replicas[0].digest == ""
    assert len(digest()) == 32
    monkeypatch.setattr("presence_actors.actors.seats.worker._DIGEST_ENTRIES_MAX", -1)
    assert digest() == ""


def test_a_gateway_that_is_full_or_drains_still_answers(zone: Zone) -> None:
    driver = zone.seats["a/g0"]._driver
    driver.limits = replace(driver.limits, connections_max=0)
    zone.call(lambda: zone.seats["a/g1"].drain(0))
    for url in zone.urls:
        line, note = zone.run("status", "--json", "--url", url).stderr.splitlines()
        assert note.startswith("note: gateway-1 is drained")
        assert line.startswith("trouble: gateway-0 refuses clients: this gateway has 0 connections")
    doctor = zone.run("doctor")
    assert doctor.returncode == 1
    assert "failure  ports     gateway-0 refuses clients" in doctor.stdout
    assert "ok       ports     gateway-1 is drained" in doctor.stdout


def test_a_gateway_that_the_directory_lacks_is_found_through_its_links(zone: Zone) -> None:
    first = zone.seats["a/g0"]
    directory = replace(first.directory(), version=99, gateways=first.directory().gateways[:1])
    zone.call(lambda: first.set_directory(directory))
    assert "gateway-1" in json.loads(zone.run("status", "--json", "--url", zone.urls[0]).stdout)


def test_many_refused_tokens_are_a_trouble(zone: Zone) -> None:
    assert {zone.get("/v1/users?ids=a", mint("a", key=b"x" * 32)) for _ in range(20)} == {401}
    (line,) = zone.troubles()
    assert line.startswith("trouble: gateway-0 refused 20 of 20 tokens")
    assert zone.run("status").stdout.startswith("zone a has 1 trouble\ntrouble: gateway-0 refused")


def test_only_the_cluster_secret_opens_the_status(zone: Zone, tmp_path: Path) -> None:
    for token in ("", ".", "é", "dev-server:x", mint("shop", key=KEY, scopes=list(Scope))):
        assert zone.get("/v1/status", token) == 401
    remote = ("status", "--zone", "elsewhere", "--url", zone.urls[1])
    assert "pass it with --secret-file" in zone.run(*remote).stderr
    write_secret(file := tmp_path / "secret", b"x" * 32)
    assert "another cluster secret" in zone.run(*remote, "--secret-file", str(file)).stderr
    # The file is ahead of the gateways during a change of the secret.
    write_secret(file, ClusterSecret(SECRET, (b"n" * 32, SECRET)).encode())
    assert zone.run(*remote, "--secret-file", str(file)).returncode == 0


def test_status_learns_where_the_gateways_are_and_survives_all_but_the_last(zone: Zone) -> None:
    zone.folder.note_gateways(zone.urls[:1])
    assert zone.troubles() == []
    zone.call(lambda: zone.stop("a/g0", "a/w0"))
    # This port accepts connections and never answers, like that of a stopped process.
    with socket.create_server(("127.0.0.1", zone.config.port)):
        (line,) = zone.troubles()
    assert line.startswith("trouble: node-0 does not answer")
    zone.call(lambda: zone.stop("a/g1"))
    (line,) = zone.troubles()
    assert "Ray cannot be reached, and no gateway answers" in line
    assert f"{zone.urls[0]}: Connection refused" in line
    doctor = zone.run("doctor")
    assert (doctor.returncode, doctor.stdout.split()[:2]) == (1, ["failure", "cluster"])


def test_doctor_passes_a_healthy_zone_without_a_session_and_finds_an_open_secret(zone) -> None:
    def checks() -> list[dict[str, str]]:
        return json.loads(zone.run("doctor", "--json").stdout)["checks"]

    until(lambda: "are unknown" not in str(checks()), within_s=5, what="all are measured")
    found = checks()
    assert "failure" not in {check["level"] for check in found}
    assert len({check["area"] for check in found}) == 6
    for words in ("accepts WebSockets", "serves metrics", "listens for peer links"):
        assert sum(words in check["text"] for check in found) == 2
    counts = zone.seats["a/g0"]._driver.counts
    assert (counts["opened"] > 0, counts["greeted"]) == (True, 0)
    (zone.folder.path / "cluster_secret").chmod(0o644)
    result = zone.run("doctor")
    assert result.returncode == 1
    assert f"run: chmod 600 {zone.folder.path}/cluster_secret" in result.stdout


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--url", "nonsense"), "write ws://HOST:PORT"),
        (("--url", "ws://h:99999"), "write ws://HOST:PORT"),
        (("--url", "ws://h", "--address", "auto"), "exclude each other"),
        (("--timeout", "2m"), "between 1ms and 1m"),
    ],
)
def test_bad_options_are_one_line(tmp_path: Path, words, error) -> None:
    result = Zone(tmp_path).run("status", *words)
    assert (result.returncode, result.stderr.count("\n")) == (2, 1)
    assert error in result.stderr


@contextlib.contextmanager
def plain_http_server() -> Iterator[str]:
    """Yield the address of a server that answers every request with 501."""
    with http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def test_a_proxy_that_drops_the_upgrade_fails_the_handshake() -> None:
    with plain_http_server() as address:
        assert "with status 501; check --public-url" in check_socket(f"ws://{address}").text
    assert "(Connection refused)" in check_socket(f"ws://{address}").text


def test_doctor_leaves_loopback_of_other_machines_alone_and_names_a_ray_without_a_token() -> None:
    zone = surveys.Zone(nodes=1)
    for name in zone.names:
        zone.change(name, "description", host="far", url="ws://127.0.0.1:1")
        zone.change(name, "signals", ray_address="127.0.0.1:1", ray_has_token=False)
    (check,) = check_ports(zone.survey())
    assert (check.level, check.text[:18]) == ("warning", "Ray needs no token")


def test_the_probe_tells_a_running_server_from_a_stopped_or_missing_one() -> None:
    with plain_http_server() as address:
        assert asyncio.run(ray_answers(address, timeout_s=30)) is True
    assert asyncio.run(ray_answers(address, timeout_s=30)) is False
    with socket.create_server(("127.0.0.1", 0)) as stopped:
        address = f"127.0.0.1:{stopped.getsockname()[1]}"
        assert asyncio.run(ray_answers(address, timeout_s=0.1)) is False
