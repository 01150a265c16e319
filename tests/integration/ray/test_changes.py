"""A real cluster is scaled and restarted under real clients, which must not notice.

The tests share the cluster and the clients. Each begins and ends with two nodes.
"""

import os
import shutil
import signal
import socket
import subprocess
import sysconfig
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.errors import ConfigError, PresenceError, Unavailable
from presence_actors.links.cluster_secret import ClusterSecret
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.conftest import wait_until_healthy
from tests.integration.ray.crowd import Crowd
from tests.packages import build
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.slow]

KEY = b"thirty-two bytes that guard none"
NEW_KEY = b"other bytes that guard no more.."
#: A busy machine must not look like a failure.
KNOBS = Knobs(peer_silence_ms=3_000, gateway_lease_ms=10_000, unreachable_after_ms=10_000)
OVER_MS = 300
WITHIN_S = 240


@pytest.fixture(scope="module")
def states(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("states")


@pytest.fixture(scope="module")
def cluster(states: Path) -> Iterator[Cluster]:
    config = ClusterConfig(
        port=first_of_free_ports(4), metrics_port=0, shards=8, faults=True, open=True, knobs=KNOBS
    )
    cluster = Cluster.start(config, state_dir=states / "a", token_key=KEY, tied=True)
    try:
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def crowd(cluster: Cluster) -> Iterator[Crowd]:
    with Crowd(cluster.gateway_urls, KEY).running() as crowd:
        yield crowd


def processes(cluster: Cluster) -> dict[str, int]:
    return {one.actor: one.process_id for one in cluster.descriptions()}


def scale(cluster: Cluster, **counts: int) -> None:
    cluster.scale(**counts, over_ms=OVER_MS, timeout_s=WITHIN_S)


class OtherRelease:
    """An environment with its own copy of the package. `on_start` runs when an actor starts."""

    def __init__(self, folder: Path, states: Path, on_start: str) -> None:
        venv.create(folder, symlinks=True)
        self._python, self._states = folder / "bin/python", states
        packages = next(folder.glob("lib/*/site-packages"))
        (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        shutil.unpack_archive(build(ROOT, folder), packages, "zip")
        self.actors = actors = packages / "presence_actors/actors"
        _insert(actors / "node.py", "        self._settings = settings\n", f"        {on_start}\n")
        # Fields in the middle of the structs that the two releases exchange.
        _insert(actors / "directory.py", "    trouble: str | None\n", "    novelty: int = 1\n")
        _insert(actors / "directory.py", "    version: int = 0\n", "    novelty: int = 1\n")
        _insert(actors / "settings.py", "    link_secret: Secret\n", "    novelty: int = 1\n")
        # A method that the first release cannot load.
        _insert(
            actors / "supervisor.py", "        return os.getpid()\n", "    def novel(self): ...\n"
        )

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run its `presence` in the checkout of the first release, which must not shadow it."""
        environment = {**os.environ, "PRESENCE_STATE_DIR": str(self._states), "PYTHONPATH": ""}
        return subprocess.run(
            [self._python, "-P", "-m", "presence_actors.cli", *words, "--over", f"{OVER_MS}ms"],
            cwd=ROOT,
            env=environment,
            capture_output=True,
            text=True,
            timeout=WITHIN_S,
            check=False,
        )


def _insert(path: Path, after: str, line: str) -> None:
    text = path.read_text()
    assert text.count(after) == 1
    path.write_text(text.replace(after, after + line))


def test_scaling_restarts_nothing_and_outlives_its_command_and_its_supervisor(
    cluster: Cluster, crowd: Crowd, states: Path
) -> None:
    before = processes(cluster)
    cluster.faults.inject("delay", "w0", "w1", delay_ms=1)
    with socket.create_server(("127.0.0.1", cluster.config.port + 3)):
        with pytest.raises(ConfigError, match="cannot be listened on"):
            scale(cluster, nodes=4)
        assert cluster.change() is None

    cluster.scale(nodes=3, wait=False)
    cluster.scale(nodes=4, replicas=3, wait=False)
    cluster.faults.kill_supervisor()
    other = Cluster.find("a", state_dir=states / "a")
    until(lambda: _is_unchanging(other) or None, within_s=WITHIN_S, what="the change is complete")
    assert StateFolder(states / "a").read().config.nodes == 4
    views = [one.view for name, one in cluster.inspect().items() if name.startswith("worker")]
    assert all(view.replicas for view in views)
    assert sum(len(view.replicas) for view in views) == 3 * cluster.config.shards
    assert crowd.check() == 0

    scale(cluster, nodes=2, replicas=2)
    assert processes(cluster) == before
    assert len(cluster.directory().faults) == 2
    assert {path.name for path in (states / "a/data").glob("*.sqlite")} == {
        "a.w0.sqlite",
        "a.w1.sqlite",
    }
    assert crowd.check() == 0
    cluster.heal()


def _is_unchanging(cluster: Cluster) -> bool:
    try:
        cluster.connect()
        return cluster.change() is None
    except Unavailable:
        return False


@pytest.mark.long
def test_a_release_that_cannot_start_is_taken_back(
    cluster: Cluster, crowd: Crowd, states: Path, tmp_path: Path
) -> None:
    before = processes(cluster)
    broken = OtherRelease(tmp_path, states, "raise RuntimeError('a bad build')")
    module = broken.actors / "seats" / "gateway.py"
    source = module.read_text()
    module.write_text(f"{source}import not_installed\n")
    refusal = broken.run("restart", "--rolling").stderr
    assert "no node can start on machine 127.0.0.1: " in refusal
    assert "fails: ModuleNotFoundError" in refusal
    assert cluster.change() is None

    module.write_text(source)
    result = broken.run("restart", "--rolling")
    assert result.returncode == 1
    assert "(a/w0 cannot start: RuntimeError: a bad build), so 0." in result.stderr
    assert cluster.change() is None
    after = processes(cluster)
    assert [after[name] == before[name] for name in ("node-0", "node-1")] == [False, True]
    assert crowd.check() <= 1


@pytest.mark.long
def test_a_new_release_with_a_new_key_stays_after_a_crash(
    cluster: Cluster, crowd: Crowd, states: Path, tmp_path: Path
) -> None:
    mark = f"import os; os.mkdir('{tmp_path}/started-%d' % os.getpid())"
    release = OtherRelease(tmp_path / "new", states, mark)
    folder = StateFolder(states / "a")
    for name, key in (("old", KEY), ("key", NEW_KEY), ("secret", folder.read_link_secret())):
        (tmp_path / name).write_bytes(key)
        (tmp_path / name).chmod(0o600)
    restart = ("restart", "--rolling", "--jwt-key-file", str(tmp_path / "key"))
    assert "--jwt-old-key-file" in release.run(*restart).stderr

    assert run_here("secret", "add", str(tmp_path / "secret")).returncode == 0
    restart += ("--secret-file", str(tmp_path / "secret"))
    result = release.run(*restart, "--jwt-old-key-file", str(tmp_path / "old"))
    assert result.returncode == 0, result.stderr
    assert "jwt-key-file: changes\n" in result.stdout
    assert 1 <= crowd.check() <= 2
    assert folder.read_client_key() == NEW_KEY
    assert len(ClusterSecret.decode(cluster.settings().link_secret.value).links) == 2
    with pytest.raises(PresenceError, match="scale with that release"):
        scale(cluster, nodes=3)

    def started() -> set[int]:
        return {int(path.name.partition("-")[2]) for path in tmp_path.glob("started-*")}

    assert started() == {*processes(cluster).values()}
    os.kill(processes(cluster)["node-1"], signal.SIGKILL)
    until(lambda: len(started()) == 3 or None, within_s=WITHIN_S, what="the new release restarts")
    wait_until_healthy(cluster)
