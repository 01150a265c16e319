"""`presence up | status | down | fault` with real processes, and their one-line errors."""

import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import psutil
import pytest
from ray import cluster_resources
from ray import kill as kill_actor
from ray.util import placement_group

from presence_actors.actors.directory import SUPERVISOR
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.local_ray import LocalRay
from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.actors.ray import actor_factory, connection
from presence_actors.config import ClusterConfig
from tests.command_line import run_here
from tests.integration.cli.conftest import UP_S, Operator, remember
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.long_runs import variants
from tests.project_files import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def unused_proxy():
    """Yield proxy variables that point to a local socket. Fail if any request arrives there."""
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        url = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        yield {"http_proxy": url, "https_proxy": url, "no_proxy": "127.0.0.1"}
        arrived, _, _ = select.select([proxy], [], [], 0)
        assert not arrived, "a process sent a request that was meant for another machine"


def left_besides_logs(operator: Operator) -> list[Path]:
    files = (path for path in operator.state_dir.rglob("*") if path.is_file())
    return [path for path in files if path.parent.name != "logs"]


def check_doctor(operator: Operator) -> None:
    doctor = operator.run("doctor", "--timeout", "10s")
    assert doctor.returncode == 0, doctor.stdout
    for words in ("Ray's control service answers", "Ray's ports need a token"):
        assert f"ok       ports     {words}" in doctor.stdout


@pytest.mark.ray
def test_a_cluster_comes_up_answers_and_goes_down_without_a_trace(operator, unused_proxy):
    """Also covers the commands that are refused while the cluster runs."""
    port = first_of_free_ports(2)
    key = operator.state_dir / "key"
    key.write_text("k" * 32)
    key.chmod(0o600)
    options = ("--port", str(port), "--jwt-key-file", str(key))
    up = operator.run("up", *options, "--knob", "grace_connection=5s", **unused_proxy)
    assert up.returncode == 0, up.stderr
    assert f"ws://127.0.0.1:{port}, ws://127.0.0.1:{port + 1}" in up.stdout
    assert operator.processes()

    for secret in ("ray_token", "cluster_secret", "client_key", "state.json"):
        assert (operator.state_dir / "a" / secret).stat().st_mode & 0o077 == 0

    table = operator.run("status")
    assert table.returncode == 0, table.stderr
    for word in ("worker-0", "worker-1", "gateway-0", "gateway-1", "16/16", "0-15"):
        assert word in table.stdout
    assert re.search(r"node-1 .* worker-1 and gateway-1 .* \d+", table.stdout)
    inspections = json.loads(operator.run("status", "--json").stdout)
    assert inspections["worker-0"]["view"]["ready"] is True
    assert inspections["gateway-1"]["description"]["url"] == f"ws://127.0.0.1:{port + 1}"
    described = [inspection["description"] for inspection in inspections.values()]
    assert [one["actor"] for one in described] == ["node-0", "node-1"] * 2
    assert len({one["process_id"] for one in described}) == 2

    check_doctor(operator)

    again = operator.run("up", *options, "--knob", "grace_connection=5s")
    assert (again.returncode, again.stdout) == (0, up.stdout)
    line = operator.is_refused("up", *options, "--nodes", "1")
    assert line == (
        "presence: cluster a is already running, and this would change nodes: 2 -> 1, "
        "replicas: 2 -> 1, grace_connection_ms: 5000 -> 15000; apply that with: "
        "presence restart --rolling --nodes 1 --replicas 1 --unset grace-connection-ms"
    )
    # The command finds the port and the key without options.
    who = operator.run("who", "lobby", "--json")
    assert who.returncode == 0, who.stderr
    assert json.loads(who.stdout)["quality"] == "complete"
    assert json.loads(operator.run("webhooks", "--json").stdout)["workers"][1]["sent"] == 0
    assert "knows no zone zz" in operator.is_refused("retire-zone", "zz")
    assert "presence up --faults" in operator.is_refused("fault", "cut", "w0", "w1")

    assert "a/g0 is empty" in operator.run("drain", "g0", "--over", "1ms").stdout
    line = operator.is_refused("drain", "g1")
    assert "no gateway other than a/g1 accepts clients" in line
    assert "presence drain g0 --undo" in line
    worker = json.loads(operator.run("status", "--json").stdout)["worker-0"]["view"]
    assert (worker["node"], worker["ready"]) == (inspections["worker-0"]["view"]["node"], True)
    assert operator.run("drain", "g0", "--undo").returncode == 0

    shown = operator.run("config", "show", "--running").stdout
    assert shown == run_here("config", "show", *options, "--knob", "grace_connection=5s").stdout
    assert operator.run("config", "check", *options).returncode == 0

    down = operator.run("down")
    assert down.returncode == 0, down.stderr
    assert operator.processes() == []
    assert left_besides_logs(operator) == [key]
    entries = map(json.loads, operator.run("logs", "--json").stdout.splitlines())
    events = {(entry["process"], entry["event"]) for entry in entries}
    assert events >= {("a/node-1", "Listening"), ("a/supervisor", "DirectoryChanged")}


@pytest.mark.ray
def test_a_cluster_that_cannot_start_leaves_nothing_behind(operator: Operator) -> None:
    """Ray starts but the actors fail, so Ray is stopped again."""
    port = first_of_free_ports(2)
    line = operator.is_refused(
        "up", "--dev", "--port", str(port), "--link-host", "192.0.2.1", "--shards", "4"
    )
    assert "cannot start" in line
    assert "StartFailed" in operator.run("logs", "--level", "error").stdout
    assert "Ray runtime started" in (operator.state_dir / "a" / local_ray.LOG_FILE).read_text()
    assert operator.processes() == []
    assert left_besides_logs(operator) == []


@pytest.mark.ray
@pytest.mark.parametrize(
    ("ending", "status", "moment"),
    [
        pytest.param(signal.SIGTERM, 143, "Starting", marks=pytest.mark.long),
        (signal.SIGKILL, -9, "Connecting"),
        pytest.param(signal.SIGINT, 130, "Waiting", marks=pytest.mark.long),
        pytest.param(signal.SIGINT, 130, "Starting", marks=pytest.mark.long),
        pytest.param(signal.SIGKILL, -9, "Starting", marks=pytest.mark.long),
        pytest.param(signal.SIGINT, 130, "Connecting", marks=pytest.mark.long),
        pytest.param(signal.SIGTERM, 143, "Connecting", marks=pytest.mark.long),
        pytest.param(signal.SIGTERM, 143, "Waiting", marks=pytest.mark.long),
        pytest.param(signal.SIGKILL, -9, "Waiting", marks=pytest.mark.long),
    ],
)
def test_an_interrupted_start_leaves_nothing_behind(
    operator: Operator, ending: signal.Signals, status: int, moment: str
) -> None:
    """No manual cleanup is needed, whichever signal interrupts the start."""
    port = first_of_free_ports(2)
    up = operator.begin("up", "--dev", "--port", str(port))
    log = operator.state_dir / "a" / local_ray.LOG_FILE
    sign = b"Ray runtime started" if moment == "Connecting" else b""

    def is_there() -> bool | None:
        if moment == "Waiting":
            return (operator.state_dir / "a" / "state.json").exists() or None
        return (log.exists() and sign in log.read_bytes()) or None

    until(is_there, within_s=UP_S, what=f"the moment of {moment}")
    up.send_signal(ending)
    _output, errors = up.communicate(timeout=30)
    assert up.returncode == status, errors
    assert [line for line in errors.splitlines() if not line.startswith("waiting for ")] == []
    until(lambda: not operator.processes() or None, within_s=20, what="no process is left")
    assert left_besides_logs(operator) == []


@pytest.mark.ray
@pytest.mark.long
def test_after_ray_crashes_status_names_the_remedy_and_a_new_start_works(
    operator: Operator,
) -> None:
    """Stale state, as after a reboot, does not block a new start."""
    port = first_of_free_ports(1)
    shape = ("--port", str(port), "--nodes", "1")
    assert operator.run("up", "--dev", *shape).returncode == 0
    state = json.loads((operator.state_dir / "a" / "state.json").read_text())
    ray = msgspec.convert(state["local_ray"], LocalRay)
    psutil.Process(ray.process_id).kill()
    # Ray's agents outlive its head for long. The next start has to remove them.
    until(lambda: not local_ray.is_running(ray) or None, within_s=10, what="the head has exited")
    assert "presence down" in operator.is_refused("status")
    # Containers and service managers run it in the foreground.
    up = operator.begin("up", "--dev", "--foreground", *shape)
    assert up.stdout is not None
    assert "cluster a is up" in up.stdout.readline()
    up.terminate()
    output, errors = up.communicate(timeout=UP_S)
    assert (up.returncode, output.splitlines()[-1]) == (0, "cluster a is down"), errors
    assert errors.count(f" Listening host=127.0.0.1 port={port}") == 1
    # The clients from before the crash have not had their time, so the next start waits too.
    assert left_besides_logs(operator) == [operator.state_dir / "a" / "last_end"]
    assert not Path(state["local_ray"]["folder"]).exists()


@contextmanager
def own_cluster(operator: Operator) -> Iterator[Path]:
    """Fake a running local cluster `a`, and yield the path of its state file."""
    folder = str(operator.state_dir / "presence-ray-own")
    with subprocess.Popen(
        ["/bin/sleep", "600"], env={"PRESENCE_RAY_FOLDER": folder}, start_new_session=True
    ) as process:
        own = LocalRay("127.0.0.1:1", process.pid, folder)
        state = ClusterState(config=ClusterConfig(), address=own.address, local_ray=own)
        StateFolder(operator.state_dir / "a").write(state)
        try:
            yield operator.state_dir / "a" / "state.json"
        finally:
            process.kill()


def end_supervisor(address: str, settings: dict[str, str]) -> None:
    """Kill the supervisor, the only source for the number of actors."""
    connection.open_to(address, zone="a", settings=settings)
    kill_actor(actor_factory.find_actor(SUPERVISOR, "a"), no_restart=True)
    connection.close()


def actors_in(address: str, settings: dict[str, str]) -> list[str]:
    """Return the names of zone `a`'s actors on a Ray."""
    connection.open_to(address, zone="a", settings=settings)
    names = actor_factory.actor_names("a")
    connection.close()
    return names


def reserve_all_cpus(address: str, settings: dict[str, str]) -> None:
    """Take every CPU of a Ray, as its owner's tasks might."""
    connection.open_to(address, zone="a", settings=settings)
    group = placement_group([{"CPU": cluster_resources()["CPU"]}], lifetime="detached")
    assert group.wait(UP_S)
    connection.close()


def start_ray_by_hand(home: Path, flags: str = "") -> tuple[LocalRay, dict[str, str]]:
    """Start a Ray on loopback with `deploy/ray.env`. Also return the commands' environment."""
    port = first_of_free_ports(1)
    folder = tempfile.mkdtemp(prefix="presence-ray-")
    here = f"--port={port} --node-ip-address=127.0.0.1 --temp-dir={folder}"
    script = f"""
        set -ae; . {ROOT}/deploy/ray.env
        ray get-auth-token --generate && chmod 600 ~/.ray/auth_token
        ray start --head --disable-usage-stats {here} {flags}
    """
    settings = {
        "HOME": str(home),
        "RAY_AUTH_MODE": "token",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    }
    # Otherwise Ray queries cloud metadata services.
    (home / local_ray.LAUNCHER_FILE).write_text("{}")
    subprocess.run(
        ["/bin/bash", "-c", script],
        env={
            **os.environ,
            **settings,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PRESENCE_RAY_FOLDER": folder,
            "SPT_NOENV": "1",
        },
        stdout=subprocess.DEVNULL,
        timeout=UP_S,
        check=True,
    )
    ray = LocalRay(f"127.0.0.1:{port}", 0, folder)
    head = next(one.pid for one in local_ray.processes_of(ray) if one.name() == "gcs_server")
    return msgspec.structs.replace(ray, process_id=head), settings


@pytest.mark.ray
@pytest.mark.long
def test_stopping_a_cluster_leaves_an_external_ray_running(
    operator: Operator, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The cluster also needs none of that Ray's CPUs."""
    ray, settings = start_ray_by_hand(tmp_path_factory.mktemp("theirs"))
    try:
        port = first_of_free_ports(3)
        at = ("--address", ray.address)
        reserve_all_cpus(ray.address, settings)
        (foreign := tmp_path_factory.mktemp("data") / "eu.w0.sqlite").write_text("records")
        line = operator.is_refused(
            "up", "--dev", *at, "--data", str(foreign.parent), settings=settings
        )
        assert "records of zone eu" in line
        up = operator.run("up", "--dev", "--port", str(port), "--nodes", "3", *at, **settings)
        assert up.returncode == 0, up.stderr
        assert "16/16" in operator.run("status", **settings).stdout
        line = operator.is_refused("up", "--dev", *at, "--port", str(port + 2), settings=settings)
        assert "already running" in line
        # The gateways can be on any machine, so the command queries the cluster.
        assert operator.run("who", "lobby", **settings).returncode == 0
        # Simulate another machine, which has only Ray's address.
        elsewhere = Operator(operator.state_dir / "elsewhere")
        assert "16/16" in elsewhere.run("status", *at, **settings).stdout
        line = elsewhere.is_refused("up", "--dev", *at, "--port", str(port + 2), settings=settings)
        assert "already running" in line
        end_supervisor(ray.address, settings)
        with own_cluster(elsewhere) as remembered:
            down = elsewhere.run("down", *at, **settings)
            assert down.returncode == 0, down.stderr
            assert remembered.exists(), "the state of the unrelated local cluster was removed"
        assert actors_in(ray.address, settings) == []
        logs = operator.run("logs", "--process", "w2", *at, **settings)
        assert "ActorStarted node=a/w2/" in logs.stdout, logs.stderr
        assert local_ray.is_running(ray)
        assert operator.is_refused("status", settings=settings, status=1)
        assert operator.run("down", **settings).returncode == 0
        assert local_ray.is_running(ray)
    finally:
        local_ray.stop(ray)
    assert local_ray.processes_of(ray) == []


@pytest.mark.sockets
def test_a_taken_port_is_named_and_nothing_is_started(operator: Operator) -> None:
    """The port in use is the second gateway's."""
    first = first_of_free_ports(2)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", first + 1))
        taken.listen()
        line = operator.is_refused_at_once("up", "--dev", "--port", str(first))
    assert re.search(rf"port = {first + 1}: .*--port", line)
    assert operator.processes() == []


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("--knob", "client_lease=1s"), r"client_lease_ms = 1000: must be at least 2 x heartbeat"),
        (("--knob", "patience=1s"), r"patience = '1s': is not a setting"),
        (("--knob", "grace_connection=soon"), r"grace_connection = 'soon': must be a duration"),
        (("--knob", "nonsense"), r"--knob = 'nonsense': must be name=value"),
        (("--replicas", "3"), r"replicas = 3: must be at most nodes = 2"),
        (("--nodes", "0"), r"nodes = 0: must be at least 1"),
        (("--shards", "0"), r"shards = 0: must be at least 1"),
        (("--port", "70000"), r"port = 70000: must leave room"),
        (("--link-port", "65535"), r"link_port = 65535: must be 0, or leave room for 2 workers"),
        (("--join", "somewhere"), r"join = 'somewhere': must be HOST:PORT"),
        (("--zone", "b", "--join", "127.0.0.1:1"), r"no zone .* listens .*:1; .*--secret-file"),
        (("--secret-file", "/nowhere/secret"), r"--secret-file /nowhere/secret cannot be read"),
        (("--zone", "Zone A"), r"zone = 'Zone A': must be"),
        (("--host", "0.0.0.0"), r"host = '0.0.0.0': needs --jwt-key-file"),  # noqa: S104
        (("--faults", "--link-host", "10.0.0.1"), r"faults = True: requires .* loopback"),
        (("--origin", "nonsense"), r"nonsense"),
        (("--jwt-key-file", "/nowhere/key"), r"/nowhere/key cannot be read"),
        (("--webhook", "app.example"), r"webhook = 'app.example': must be an address"),
        (("--webhook", "http://127.0.0.1:1/"), r"webhook = .*: needs --webhook-key-file"),
        (("--webhook-key-file", "/nowhere/hook"), r"/nowhere/hook cannot be read"),
    ],
)
def test_a_bad_option_is_refused_in_one_line(
    operator: Operator, words: tuple[str, ...], says: str
) -> None:
    """The line names the setting, its value and the constraint. Nothing is started."""
    line = operator.is_refused_at_once("up", "--dev", "--port", str(first_of_free_ports(2)), *words)
    assert re.search(says, line), line


def test_a_bad_setting_in_the_environment_is_refused_by_its_variable_name(
    operator: Operator,
) -> None:
    """The error quotes the variable's name, which is what the user will search for."""
    line = operator.is_refused_at_once("up", "--dev", PRESENCE_KNOB_HEARTBEAT="often")
    assert "PRESENCE_KNOB_HEARTBEAT = 'often'" in line


def test_s_secrets_a_key_that_others_can_read_is_refused(
    operator: Operator, tmp_path: Path
) -> None:
    key = tmp_path / "key"
    key.write_bytes(b"k" * 32)
    key.chmod(0o644)
    line = operator.is_refused_at_once("up", "--jwt-key-file", str(key))
    assert "chmod 600" in line


def test_without_a_cluster_the_way_to_start_one_is_named(operator: Operator) -> None:
    """`status` is refused, and `down` succeeds because there is nothing to stop."""
    line = operator.is_refused_at_once("status")
    assert "no cluster a is running here; start one with: presence up" in line
    down = operator.run("down")
    assert (down.returncode, down.stdout) == (0, "no cluster a is running here\n")


def test_the_remedy_for_a_dead_zone_names_that_zone(operator: Operator) -> None:
    """A plain `presence down` copied from the message would stop the healthy zone a."""
    remember(operator, "b")
    line = operator.is_refused_at_once("status", "--zone", "b")
    assert line.endswith("its Ray is gone; clean up with: presence down --zone b")
    line = operator.is_refused_at_once("status", "--zone", "c")
    assert line.endswith("start one with: presence up --zone c")


def test_an_actor_that_another_zone_does_not_have_is_refused(operator: Operator) -> None:
    """Only zones started on this machine can be checked."""
    remember(operator, "b")
    line = operator.is_refused_at_once("fault", "cut", "w0", "b/w9")
    assert "there is no actor 'b/w9' in zone b; choose one of w0, w1, g0, g1" in line
    for known in ("b/w1", "c/w9"):
        assert "no cluster a is running here" in operator.is_refused_at_once(
            "fault", "cut", "w0", known
        )


@pytest.mark.parametrize("command", ["up", "status", "down"])
def test_a_state_folder_that_cannot_be_used_is_named(operator: Operator, command: str) -> None:
    """A file is in the folder's place."""
    file = operator.state_dir / "file"
    file.touch()
    line = operator.is_refused_at_once(command, PRESENCE_STATE_DIR=str(file))
    assert f"the state folder {file}/a cannot be used (Not a directory)" in line


@pytest.mark.sockets
@pytest.mark.parametrize("command", variants("up", "status", "down"))
def test_a_ray_that_cannot_be_reached_is_named(operator: Operator, command: str) -> None:
    """The command fails immediately if the port is closed."""
    port = first_of_free_ports(1)
    words = [command, "--dev"] if command == "up" else [command]
    line = operator.is_refused(*words, "--address", f"127.0.0.1:{port}", status=1)
    assert "Ray cannot be reached" in line
    assert f"127.0.0.1:{port}" in line
