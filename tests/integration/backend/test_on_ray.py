"""One backend in tasks, actors and Serve deployments of a real cluster."""

import os
import re
import subprocess
import sys

import pytest
import ray

from presence_actors.backend import Backend, backend_of
from presence_actors.client.blocking import connect
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.lab.clusters import running_cluster
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.ray.conftest import SHORT_KNOBS
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.ray, pytest.mark.long]

KEY = b"k" * 32
USERS = ["alice", "bob"]


@pytest.fixture(scope="module")
def states(tmp_path_factory):
    return tmp_path_factory.mktemp("states")


@pytest.fixture(scope="module")
def cluster(states):
    port = first_of_free_ports(3)
    config = ClusterConfig(port=port, metrics_port=0, shards=4, faults=True, knobs=SHORT_KNOBS)
    with running_cluster(config, states, token_key=KEY) as cluster:
        yield cluster


OUTLIVING = """
import pathlib, subprocess, sys, pytest, ray
from presence_actors import Unavailable
from presence_actors.backend import backend_of

def presence(words):
    subprocess.run([sys.executable, "-m", "presence_actors.cli", *words.split()], check=True)

def up(port):
    pathlib.Path("key").touch(0o600)
    pathlib.Path("key").write_text(f"key of {port:032}")
    presence(f"up --nodes 1 --shards 4 --metrics-port 0 --port {port} --jwt-key-file key")

try:
    up(int(sys.argv[1]))
    backend = backend_of("a", timeout_s=3)
    assert backend.blocked("ann") == [] and not ray.is_initialized()
    presence("down")
    with pytest.raises(Unavailable):
        backend.blocked("ann")
    up(int(sys.argv[1]) + 1)
    for _ in range(20):
        try:
            sys.exit(backend.block("ann", "bob"))
        except Unavailable:
            pass
    sys.exit("the backend has not recovered")
finally:
    presence("down")
"""


def test_a_program_outlives_its_cluster_and_finds_the_next_with_another_port_and_key(tmp_path):
    command = [sys.executable, "-c", OUTLIVING, str(first_of_free_ports(2))]
    environment = os.environ | {"PRESENCE_STATE_DIR": str(tmp_path)}
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)


@pytest.mark.parametrize("is_job", [False, True], ids=["by the state folder", "by RAY_ADDRESS"])
def test_the_recipe_for_a_task_runs_as_a_program_of_its_own(cluster, states, tmp_path, is_job):
    variables = {"PRESENCE_STATE_DIR": str(tmp_path if is_job else states)}
    variables["RAY_ADDRESS"] = ray.get_runtime_context().gcs_address if is_job else "local"
    blocks = re.findall(r"```python\n(.*?)```", text_of(ROOT / "docs/backend.md"), re.DOTALL)
    (recipe,) = (block for block in blocks if "@ray.remote" in block)
    with connect(cluster.gateway_urls, backend_of().token("bob")):
        done = subprocess.run(
            [sys.executable, "-c", recipe],
            env=os.environ | variables,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
    assert done.stdout == "['alice']\n", done.stderr
    with pytest.raises(UsageError, match="cluster b does not run on the Ray"):
        backend_of(zone="b")


def test_in_a_partition_the_far_users_are_absent_and_the_list_says_that_it_is_partial(cluster):
    near, far = cluster.gateway_urls[:2]
    backend = Backend(near, key=KEY)
    with connect(near, backend.token("alice")), connect(far, backend.token("bob")):
        until(lambda: backend.absent(USERS) == [], within_s=10, what="both are online")
        online = backend.online()
        assert (sorted(one.user for one in online), online.complete) == (USERS, True)
        for pair in (("w0", "w1"), ("g0", "w1"), ("g1", "w0")):
            cluster.cut(*pair)
        try:
            until(lambda: backend.absent(USERS) == ["bob"], within_s=10, what="bob is absent")
            assert Backend(far, key=KEY).statuses(USERS)["bob"].status == "online"
            until(
                lambda: backend.count_online().by_status == {"online": 1, "unreachable": 1},
                within_s=10,
                what="bob is listed as unreachable",
            )
            assert (len(list(online)), online.complete) == (2, False)
        finally:
            cluster.heal()
        until(lambda: backend.count_online().complete, within_s=20, what="the list is complete")
        assert backend.absent(USERS) == []


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Serve has some of its own.
def test_one_backend_works_in_a_task_an_actor_and_a_deployment_while_the_zone_scales(
    cluster, states
):
    try:
        from ray import serve  # noqa: PLC0415
    except ImportError:
        pytest.skip('needs Ray Serve: pip install "ray[serve]"')

    @ray.remote
    def task(presence):
        return presence.absent(USERS), presence.urls

    @ray.remote
    class Actor:
        def __init__(self, presence):
            self.presence = presence

        def absent(self):
            return self.presence.absent(USERS), self.presence.urls

    @serve.deployment
    class Deployment:
        def __init__(self, presence):
            self.presence = presence.as_async()

        async def __call__(self):
            return await self.presence.absent(USERS), self.presence.urls

    def scale(nodes):
        words = ("scale", "--nodes", str(nodes), "--over", "300ms")
        done = run_here(*words, PRESENCE_STATE_DIR=str(states))
        assert done.returncode == 0, done.stderr
        cluster.connect()

    def ask_all():
        answers = ray.get([task.remote(presence), actor.absent.remote()], timeout=60)
        answers.append(deployment.remote().result(timeout_s=60))
        assert [absent for absent, _ in answers] == 3 * [["alice"]]
        return [len(urls) for _, urls in answers]

    scale(3)
    presence = backend_of(zone="a")
    # It knows only the gateway that is about to go, so each copy has to ask the supervisor.
    access = presence._gateways.access
    presence._gateways.access = type(access)((max(access.urls),), access.key, ())
    actor = Actor.remote(presence)
    serve.start(proxy_location="Disabled")
    try:
        deployment = serve.run(Deployment.bind(presence), route_prefix=None)
        with connect(cluster.gateway_urls[0], presence.token("bob")):
            until(lambda: presence.absent(["bob"]) == [], within_s=10, what="bob is online")
            assert ask_all() == [1, 1, 1]
            scale(2)
            assert ask_all() == [2, 2, 2]
            assert [one.user for one in presence.online()] == ["bob"]
    finally:
        serve.shutdown()
