"""`presence serve`, with the other commands beside it."""

import contextlib
import json
import re
import signal
import socket
import time
import urllib.error
import urllib.request

import psutil
import pytest

from presence_actors import Knobs
from presence_actors.actors.local.local_ray import settings_of
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.backend import Backend
from presence_actors.client import blocking
from presence_actors.embedded import Server
from tests.command_line import run_here
from tests.integration.cli.conftest import operator  # noqa: F401  # a fixture
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.serving import serving
from tests.long_runs import variants

# ruff: noqa: F811  # the fixture

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


def test_commands_work_against_it_or_name_presence_up(operator, tmp_path):
    states = {"PRESENCE_STATE_DIR": str(operator.state_dir)}
    (key := tmp_path / "key").touch(0o600)
    key.write_text(32 * "k")

    def prints(*words):
        done = run_here(*words, **states)
        assert done.returncode == 0, done
        return done.stdout

    flags = ("--port", first_of_free_ports(1), "--jwt-key-file", key)
    with serving(*flags, **states) as served:
        with blocking.connect(
            served.url, prints("token", "alice", "--join=lobby").strip()
        ) as alice:
            alice.join("lobby")
            assert "alice" in prints("who", "lobby")
            assert "online" in prints("explain", "alice")
        assert json.loads(prints("status", "--json")).keys() == {"worker-0", "gateway-0"}
        assert "serves metrics" in prints("doctor")
        assert "worker-0" in prints("webhooks")
        assert "ActorStarted" in prints("logs")
        assert prints("pseudonym", "alice")
        for words in ("scale --nodes 3", "restart --rolling", "drain g0", "fault heal", "cut a b"):
            assert "presence up" in operator.is_refused_at_once(*words.split())
        assert "presence down" in operator.is_refused_at_once("up", "--dev")
        assert "already running" in operator.is_refused("serve", "--dev")
        assert prints("down") == "cluster a is down\n"
        assert served.process.wait(20) == 0
    assert "no cluster a" in operator.is_refused_at_once("status")


def test_what_is_taken_or_needs_a_cluster_is_refused_in_one_line(operator, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken, Server(data=tmp_path / "data"):
        port, free = taken.getsockname()[1], first_of_free_ports(1)
        for flag, cause in (
            (f"--port={port}", "choose another with --port"),
            (f"--data={tmp_path}/data", "another server is using it"),
            ("--address=auto", "presence up"),
            ("--join=127.0.0.1:1", "presence up"),
        ):
            assert cause in operator.is_refused("serve", "--dev", f"--port={free}", flag)
    assert "no cluster a" in operator.is_refused_at_once("status")


@pytest.mark.parametrize("number", variants(signal.SIGTERM, signal.SIGINT, signal.SIGHUP))
def test_a_throwaway_server_answers_its_input_and_leaves_no_file(tmp_path, number):
    with serving("--nodes=2", folder=tmp_path, PRESENCE_STATE_DIR=str(tmp_path)) as served:
        assert [served.order(line) for line in ("cut", "Heal\r", "kill 1")] == 3 * ["ok"]
        assert served.order("cut 2").startswith("error: there is no node 2")
        assert served.order("snip").startswith("error: 'snip' is no order")
        served.process.send_signal(number)
        assert served.process.wait(20) == 0
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("next_states", ["first", "those of a new container"])
def test_after_a_kill_nobody_is_certainly_offline_and_no_invisible_user_shows(
    tmp_path, next_states
):
    flags = ("--port", first_of_free_ports(1), "--data", tmp_path / "data")
    first = {"PRESENCE_STATE_DIR": str(tmp_path / "first")}
    with contextlib.ExitStack() as stack:
        served = stack.enter_context(serving(*flags, **first))
        backend = stack.enter_context(Backend(served.url))
        knobs = Knobs(reconnect_jitter_ms=1_000, reconnect_ms_max=2_000)
        clients = {
            user: stack.enter_context(blocking.connect(served.url, f"dev:{user}", knobs=knobs))
            for user in ("quick", "slow", "hidden")
        }
        backend.set_intent("hidden", "invisible")
        time.sleep(1)  # A crash may lose the intents of its last 100 ms.
        served.process.kill()
        served.process.wait()
        clients["slow"].abandon()
        assert "its process is gone" in run_here("status", **first).stderr
        stack.enter_context(serving(*flags, PRESENCE_STATE_DIR=str(tmp_path / next_states)))
        assert not backend.statuses(["slow"])["slow"].certain
        # This device has never heard of the intent.
        stack.enter_context(blocking.connect(served.url, "dev:hidden")).join("lobby")

        def is_back():
            found = backend.statuses(clients)
            assert not any(one.certain and one.status == "offline" for one in found.values())
            assert found["hidden"].status == found["slow"].status
            assert not backend.room("lobby").entries
            return found["quick"].status == "online"

        until(is_back, within_s=10, what="the client returns")


def test_down_cleans_up_after_a_crash_and_remembers_it(tmp_path):
    flags = ("--port", first_of_free_ports(1), "--data=none")
    states = {"PRESENCE_STATE_DIR": str(tmp_path)}
    with serving(*flags, **states) as served:
        served.process.kill()
    assert run_here("down", **states).returncode == 0
    assert "no cluster a" in run_here("status", **states).stderr
    with serving(*flags, **states) as served, Backend(served.url) as backend:
        assert not backend.statuses(["bob"])["bob"].certain


def test_a_flag_skips_the_wait_after_a_restart(tmp_path):
    for flags, is_certain in (((), True), ((), False), (["--no-wait"], True)):
        with serving("--data", tmp_path, *flags) as served, Backend(served.url) as backend:
            assert backend.statuses(["bob"])["bob"].certain == is_certain
            backend.publish("ann", "phone")


def test_a_client_that_returns_brings_no_wait_back(tmp_path):
    flags = f"--data={tmp_path}", f"--port={first_of_free_ports(1)}", "--no-wait"
    with contextlib.ExitStack() as stack:
        with serving(*flags, PRESENCE_STATE_DIR=str(tmp_path / "state")) as served:
            ann = stack.enter_context(blocking.connect(served.url, "dev:ann"))
            time.sleep(Knobs().drift_ms_max / 1_000)  # A younger session shows no restart.
        with serving(*flags, PRESENCE_STATE_DIR=str(tmp_path / "state")):
            backend = stack.enter_context(Backend(served.url))
            ann.set_status("away")
            until(lambda: backend.statuses(["ann"])["ann"].status == "away", within_s=5, what="ann")
            bob = backend.statuses(["bob"])["bob"]
            assert (bob.status, bob.certain) == ("offline", True)


def test_a_running_server_is_backed_up_and_restored(tmp_path):
    backup, port = tmp_path / "backup.sqlite", first_of_free_ports(2)
    # No socket can have the second as its path.
    first, second = ({"PRESENCE_STATE_DIR": str(tmp_path / name)} for name in ("a", 120 * "b"))
    (killed := tmp_path / ".partial-backup-killed").mkdir()
    (killed / "backup").write_text("half")
    with serving("--port", port, "--nodes=2", **first) as served, Backend(served.url) as backend:
        backend.set_intent("bob", "invisible")
        backend.publish("ann", "phone")
        assert "intents: 1," in run_here("backup", str(backup), **first).stdout
        assert (tmp_path / "a/a/control").stat().st_mode & 0o777 == 0o600
        refused = run_here("restore", str(backup), f"--data={tmp_path}/a/a/data", **first)
        assert "another server is using it); leave out --data to restore" in refused.stderr
    assert not list(tmp_path.glob(".partial*"))
    with serving("--port", port, **second) as served, Backend(served.url) as backend:
        assert "2 added" in run_here("restore", str(backup), **second).stdout
        assert backend.intent("bob").status == "invisible"
        server = psutil.Process(served.process.pid)
        room = server.rlimit(psutil.RLIMIT_FSIZE)
        backend.set_intent("bob", "dnd")
        server.rlimit(psutil.RLIMIT_FSIZE, (0, room[1]))
        assert "not saved" in run_here("restore", str(backup), "--replace", **second).stderr
        server.rlimit(psutil.RLIMIT_FSIZE, room)

    (tmp_path / "damaged").mkdir()
    (tmp_path / "damaged/a.w0.sqlite").touch()
    for folder in (tmp_path / "new", tmp_path / "damaged"):
        assert run_here("restore", str(backup), f"--data={folder}", **first).returncode == 0
        with Server(data=folder) as server:
            assert server.backend.intent("bob").status == "invisible"
            assert not server.backend.statuses(["ann"])["ann"].certain


def test_an_empty_file_stops_the_start_until_a_flag_accepts_the_loss(operator, tmp_path):
    (tmp_path / "a.w0.sqlite").touch()
    done = operator.run("serve", "--dev", "--port=0", f"--data={tmp_path}")
    assert (done.returncode, done.stdout) == (2, "")
    line = done.stderr.splitlines()[-1]
    assert f"{tmp_path}/a.w0.sqlite was damaged (it is empty)" in line
    assert "--open-shards" in line
    with serving("--data", tmp_path, "--open-shards") as served, Backend(served.url) as backend:
        assert backend.statuses(["bob"])["bob"].certain


@pytest.mark.ray
@pytest.mark.long
def test_a_cluster_without_its_records_stays_closed_until_open_shards(operator, tmp_path):
    data, port = tmp_path / "data", first_of_free_ports(2)
    with Server(data=data) as server:
        server.backend.set_intent("bob", "invisible")
    (data / "a.w0.sqlite").write_bytes(b"")
    try:
        for _ in range(2):
            assert operator.run("down").returncode == 0
            done = operator.run("up", "--dev", f"--port={port}", f"--data={data}")
            assert done.returncode == 1, done
            assert re.search(r"a\.w0\.sqlite was damaged.*presence open-shards", done.stderr)
        with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                f"http://127.0.0.1:{port}/readyz"
            )
        refusal.value.close()
        done = operator.run("doctor")
        assert (done.returncode, "a.w0.sqlite" in done.stdout) == (1, True)
        with Backend(f"ws://127.0.0.1:{port}") as backend:
            assert backend.statuses(["bob"])["bob"].status == "unknown"
            assert "opened without their records" in operator.run("open-shards").stdout
            until(lambda: backend.statuses(["bob"])["bob"].certain, within_s=10, what="it serves")
    finally:
        assert operator.run("down").returncode == 0


@pytest.mark.ray
@pytest.mark.long
def test_a_cluster_awaits_a_client_that_has_missed_a_whole_run(operator):
    port = first_of_free_ports(1)
    try:
        for run in range(3):
            done = operator.run("up", "--dev", f"--port={port}", "--nodes=1")
            assert ("clients from before the restart" in done.stdout) == (run > 0), done
            with Backend(f"ws://127.0.0.1:{port}") as backend:
                if run:
                    assert not backend.statuses(["bob"])["bob"].certain
                else:
                    backend.publish("bob", "phone")
            assert operator.run("down").returncode == 0
    finally:
        operator.run("down")


@pytest.mark.long
@pytest.mark.ray
def test_a_folder_moves_to_a_cluster_and_back(operator, tmp_path):
    port, states = first_of_free_ports(2), {"PRESENCE_STATE_DIR": str(operator.state_dir)}
    flags, url = (f"--port={port}", f"--data={tmp_path}/data"), f"ws://127.0.0.1:{port}"
    texts = {}

    def finds_all_and_adds(text):
        with Backend(url) as backend:
            for user in texts:
                backend.publish(user, "phone")
            until(
                lambda: {user: one.text for user, one in backend.statuses(texts).items()} == texts,
                within_s=5,
                what="all intents show",
            )
            for user in (f"{text}-{index}" for index in range(20)):
                backend.set_intent(user, "dnd", text=texts.setdefault(user, text))

    with serving(*flags, **states):
        finds_all_and_adds("served")
    assert operator.run("up", "--dev", *flags, "--replicas=1").returncode == 0
    try:
        finds_all_and_adds("clustered")
        assert "another process is using" in operator.is_refused(
            "serve", "--dev", *flags, "--port=0"
        )
        # An operator whose laptop serves a zone of the same name can still stop the cluster.
        laptop, folder = {"PRESENCE_STATE_DIR": str(tmp_path / "laptop")}, operator.state_dir / "a"
        with serving("--port", first_of_free_ports(1), **laptop):
            address = StateFolder(folder).read().address
            done = operator.run("down", "--address", address, **laptop, **settings_of(folder))
            assert done.returncode == 0, done.stderr
            assert run_here("status", **laptop).returncode == 0
    finally:
        assert operator.run("down").returncode == 0
    with serving(*flags, **states):
        finds_all_and_adds("again")
