"""Socket.IO and Phoenix.Presence do the work of `presence bench`, or are left out with a remedy."""

import contextlib
import os
import shutil
from urllib.parse import urlsplit

import msgspec
import psutil
import pytest

from presence_actors.lab.bench.plan import Plan
from presence_actors.lab.bench.programs import build_c
from presence_actors.lab.bench.rooms import measure_system
from presence_actors.lab.bench.systems import PHOENIX, SOCKET_IO, Running
from tests.integration.serving import serving

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

PLAN = Plan(
    clients=8,
    room_size=4,
    rates=(8.0,),
    seconds=0.5,
    short_s=0.5,
    silent=False,
    large_clients=6,
    large_room_size=6,
    large_rate=6.0,
    search_steps=0,
    patience_s=30,
)


def require(*programs):
    for program in programs:
        if shutil.which(program) is None:
            (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(f"needs {program}")


@pytest.fixture(scope="module")
def generator(tmp_path_factory):
    require("cc")
    return build_c("change_load", tmp_path_factory.mktemp("generator"))


def measured(system, generator):
    """Return the outcome of a system that has done all the work, on loopback only."""

    @contextlib.contextmanager
    def run(setup):
        with system.run(setup) as running:
            for process in map(psutil.Process, running.process_ids):
                assert {one.laddr.ip for one in process.net_connections()} == {"127.0.0.1"}
            yield running

    outcome = measure_system(msgspec.structs.replace(system, run=run), PLAN, generator)
    assert (outcome.status, outcome.reason) == ("measured", "")
    assert outcome.checksum == outcome.expected_checksum != ""
    assert [section.deliveries for section in outcome.figures.changes] == [4 * 4]
    return outcome


@pytest.mark.long
def test_socket_io_delivers_every_change_across_its_two_servers(generator):
    require("node", "npm", "redis-server")
    assert measured(SOCKET_IO, generator).versions["socket.io"].startswith("4.")


def test_socket_io_is_left_out_with_a_redis_that_is_too_old(tmp_path, monkeypatch):
    redis = tmp_path / "redis-server"
    redis.write_text("#!/bin/sh\necho Redis server v=6.2.14 bits=64\n")
    redis.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    outcome = measure_system(SOCKET_IO, PLAN, [])
    assert outcome.status == "left out"
    assert outcome.reason == "Redis 6.2.14 has no sharded Pub/Sub; install 7 or newer"


def test_the_phoenix_dialect_follows_rooms_at_our_own_gateways(generator):
    @contextlib.contextmanager
    def run(_setup):
        with serving("--nodes=2") as served:
            ports = [urlsplit(url).port for url in served.urls]
            yield Running(ports=ports, process_ids=[served.process.pid])

    measured(msgspec.structs.replace(PHOENIX, run=run), generator)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("elixir"), reason="needs elixir")
def test_phoenix_is_left_out_without_its_packages(tmp_path, monkeypatch):
    monkeypatch.setenv("ERL_LIBS", str(tmp_path))
    outcome = measure_system(PHOENIX, PLAN, [])
    assert outcome.status == "left out"
    assert outcome.reason.startswith("Elixir does not find the package phoenix; set ERL_LIBS")


def test_phoenix_is_left_out_without_elixir(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    outcome = measure_system(PHOENIX, PLAN, [])
    assert outcome.status == "left out"
    assert outcome.reason.startswith("elixir is not installed; install it, and set ERL_LIBS")
