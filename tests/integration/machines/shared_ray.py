"""Somebody else's Ray, with its stock settings and without root, and a team that follows ray.md."""

import contextlib
import json
import re
import secrets
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

import tomli_w

from crdt import Row, VersionVector
from presence_actors.actors.backups.copying import read_backup
from presence_actors.config import ClusterConfig
from presence_actors.core.replica.persistence import batches_by_shard
from presence_actors.core.stored import ShardChanges, ShardKey
from presence_actors.core.values import INTENT_KEY
from presence_actors.lab.experiments.real.network import HOME, Network
from presence_actors.storage.record_file import RecordFile
from tests.integration.machines.crowd import Crowd
from tests.integration.machines.hosts import SYSTEM_PYTHON, Server, copy_project, steps
from tests.integration.machines.zone import WEBHOOK_PORT

section = partial(steps, "docs/ray.md")

_HEAD, _LAPTOP = "10.0.0.1", "10.0.0.2"
#: The proxy lists these from the start.
_WORKERS = [f"10.0.0.{number}" for number in range(3, 9)]
_DASHBOARD = f"http://{_HEAD}:8265"
#: Ray then deletes an uploaded folder that nobody claims after 20 s, and not ten minutes.
_WITH_REDIS = (
    f"RAY_REDIS_ADDRESS={_LAPTOP}:6379",
    "RAY_RUNTIME_ENV_TEMPORARY_REFERENCE_EXPIRATION_S=20",
)
_BUCKET_VARIABLES = f"""env_vars:
  AWS_ENDPOINT_URL: http://{_LAPTOP}:9000
  AWS_ACCESS_KEY_ID: presence
  AWS_SECRET_ACCESS_KEY: only-for-tests
  AWS_EC2_METADATA_DISABLED: "true"
"""
#: Runs a script as the ordinary user. The kernel gives each session an equal share of the cores.
_AS_USER = f"""
export HOME={HOME}/ray PATH={HOME}/venv/bin:/usr/bin:/bin COLUMNS=300
export RAY_AUTH_MODE=token RAY_USAGE_STATS_ENABLED=0 RAY_USAGE_STATS_REPORT_URL=
cd
exec setsid --wait setpriv --reuid ray --regid ray --clear-groups bash -ec "$1"
"""


def report(text: str) -> None:
    sys.stdout.write(f"\nmeasured: {text}\n")
    sys.stdout.flush()


def within[T](seconds: float, poll: Callable[[], T], what: str, *, since: float = 0) -> T:
    """Return the first true result of `poll`. Unlike `until`, this keeps to the time given."""
    deadline = (since or time.monotonic()) + seconds
    while not (found := poll()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(1)
    return found


def install_ray(folder: Path, wheels: Path) -> Path:
    """Return an environment with only `ray[default]`, which works in any machine's home folder."""
    with Network(folder) as network:
        server = Server(network, "builder", wheels)
        server.run(f"{SYSTEM_PYTHON} -m venv venv", "venv/bin/pip install -q 'ray[default]'")
    return server.machine.disk / "venv"


class Actor(NamedTuple):
    """A live actor of the service, as Ray's state API shows it."""

    host: RayHost
    process_id: int
    shown_as: str


class RayHost(Server):
    """Has Ray, and an ordinary user who runs it."""

    def __init__(self, network: Network, name: str, wheels: Path, venv: Path, token: str) -> None:
        super().__init__(network, name, wheels)
        self.address, self.home = self.machine.address, self.machine.disk / "ray"
        self.receive(venv)
        (self.machine.disk / "as-user").write_text(_AS_USER)
        (self.home / ".ray").mkdir(parents=True)
        (self.home / ".ray/auth_token").touch(0o600)
        (self.home / ".ray/auth_token").write_text(token)
        # Without this file Ray's head queries cloud metadata services, even with statistics off.
        (self.home / "ray_bootstrap_config.yaml").write_text("{}")
        shutil.copy(Path(__file__).with_name("neighbours.py"), self.home)
        # Few of the installed modules are ever imported, and all machines share this host's cores.
        self.run("echo 'compile = no' >>/etc/pip.conf", "useradd -d ~/ray ray; chown -R ray: ray")

    def receive(self, folder: Path) -> None:
        subprocess.run(["/bin/cp", "-al", folder, self.machine.disk], check=True)

    def _as_user(self, *scripts: str) -> str:
        return shlex.join(["sh", "as-user", "\n".join(scripts)])

    def shell(self, *scripts: str) -> str:
        """Like `run`, as the ordinary user."""
        return self.run(self._as_user(*scripts))

    def ask(self, *scripts: str) -> subprocess.CompletedProcess[str]:
        """Like `shell`, for a command that may fail, and is repeated too often to be shown."""
        return self.machine.run(self._as_user(*scripts), check=False)

    def power_on(self) -> None:
        """Boot a machine that is off, with its Ray."""
        self.machine.power_on()
        self.boot()
        self.start_ray()

    def start_ray(self, *variables: str) -> None:
        role = f"--address {_HEAD}:6379"
        if self.address == _HEAD:
            role = f"--head --num-cpus 0 --dashboard-host {_HEAD} --disable-usage-stats"
        self.shell(
            f"{' '.join(variables)} ray start {role} --node-ip-address {self.address} >ray.log 2>&1"
        )


class SharedRay:
    """A head without CPUs, its machines, and a laptop that also has the proxy and the clients."""

    def __init__(self, network: Network, wheels: Path, venv: Path, *, has_redis: bool) -> None:
        self._token = secrets.token_hex(32)
        self._host = partial(RayHost, network, wheels=wheels, venv=venv, token=self._token)
        self.head, self.laptop = self._host("head"), self._host("laptop")
        self.workers: list[RayHost] = []
        self._places: dict[str, str] = {}
        self.folder = self.laptop.home / "presence"
        self.head_variables = _WITH_REDIS if has_redis else ()
        if has_redis:
            self.laptop.run("redis-server --daemonize yes --protected-mode no --save ''")
        self.head.start_ray(*self.head_variables)

    # Ray's machines.

    def replace_head(self) -> None:
        """Start an empty head at the address of one that is off."""
        for folder in (".local", ".cache"):
            shutil.rmtree(self.head.home / folder, ignore_errors=True)
        self.head.power_on()

    def add(self) -> RayHost:
        """Switch a new machine on. It is no part of Ray until its `start_ray`."""
        self.workers.append(self._host(f"m{len(self.workers) + 1}"))
        return self.workers[-1]

    def join(self, count: int) -> list[RayHost]:
        hosts = [self.add() for _ in range(count)]
        for host in hosts:
            host.start_ray()
        return hosts

    def drain(self, hosts: Sequence[RayHost], seconds: int) -> float:
        """Give machines notice together. Return a moment that is not after their deadline."""
        (command,) = section("Grow and shrink")
        command = re.sub(r"(?<=-seconds )\d+", str(seconds), command)

        def notify(host: RayHost) -> float:
            self.submit(f"MACHINE={host.address}", command)
            return time.monotonic() - 4  # The job needs a moment to end.

        with ThreadPoolExecutor() as threads:
            return min(threads.map(notify, hosts)) + seconds

    def _state(self, kind: str) -> list[dict]:
        url = f"{_DASHBOARD}/api/v0/{kind}?detail=1&limit=1000"
        done = self.laptop.machine.run(
            f"curl -fsS -H 'Authorization: Bearer {self._token}' '{url}'"
        )
        listed = json.loads(done.stdout)["data"]["result"]["result"]
        return [one for one in listed if one["state"] == "ALIVE"]

    def ray_node(self, host: RayHost) -> str:
        (found,) = (one for one in self._state("nodes") if one["node_ip"] == host.address)
        return found["node_id"]

    def actors(self) -> dict[str, Actor]:
        """Return the nodes and supervisors by name."""
        hosts = {one.address: one for one in (self.head, *self.workers) if one.machine.is_on}
        places = {one["node_id"]: hosts.get(one["node_ip"]) for one in self._state("nodes")}
        return {
            one["name"]: Actor(places[one["node_id"]], one["pid"], one["repr_name"])
            for one in self._state("actors")
            if one["name"].startswith(("node-", "supervisor")) and places.get(one["node_id"])
        }

    def nodes(self) -> dict[str, Actor]:
        return {name: one for name, one in self.actors().items() if name.startswith("node-")}

    def supervisor(self) -> Actor:
        (found,) = (one for name, one in self.actors().items() if name.startswith("supervisor"))
        return found

    def runs_on(self, hosts: Sequence[RayHost]) -> bool:
        """Return whether the nodes are exactly one on each of these machines."""
        found = {name: one.host.machine.name for name, one in self.nodes().items()}
        if found != self._places:
            self._places = found
            sys.stderr.write(f"{time.strftime('%T')} {found}\n")
        return sorted(found.values()) == sorted(one.machine.name for one in hosts)

    # The team's commands.

    def prepare(self, *, nodes: int = 0) -> None:
        """Make the page's folder, and start its proxy. With `nodes`, the zone is no pool."""
        copy_project(self.laptop.home / "clone")
        self.laptop.run("chown -R ray: ray")
        self.laptop.shell(
            "cd clone",
            *section("Prepare a folder"),
            *section("Put a proxy in front"),
        )
        options = tomllib.loads((self.folder / "presence.toml").read_text()) | {
            "public_url": f"ws://{_LAPTOP}:8000",
            "webhook": f"http://{_LAPTOP}:{WEBHOOK_PORT}/",
        }
        proxy, first, *_ = (self.folder / "haproxy.cfg").read_text().split("    server ")
        ports = [int(first.rpartition(":")[2])]
        if nodes:
            del options["nodes_per_machine"]
            options["nodes"], ports = nodes, range(4000, 4000 + nodes)
        with (self.folder / "env.yaml").open("a") as file:
            file.write(_BUCKET_VARIABLES)
        (self.laptop.machine.disk / "buckets/my-bucket").mkdir(parents=True)
        shutil.copy(shutil.which("minio"), self.laptop.machine.disk)
        self.start_bucket()
        (self.folder / "presence.toml").write_text(tomli_w.dumps(options))
        entries = [f"    server {at}:{port} {at}:{port}\n" for at in _WORKERS for port in ports]
        (self.folder / "haproxy.cfg").write_text("".join([proxy, *entries]))
        self.laptop.run("setsid haproxy -D -f ray/presence/haproxy.cfg >haproxy.log 2>&1")

    def start_bucket(self, password: str = "only-for-tests") -> None:  # noqa: S107
        """Start MinIO, in place of one that runs."""
        self.laptop.run(
            "pkill -KILL -x minio && sleep 1",
            f"export MINIO_ROOT_USER=presence MINIO_ROOT_PASSWORD={password} MINIO_UPDATE=off",
            "setsid ./minio server --quiet buckets >minio.log 2>&1 &",
            "until curl -fs http://127.0.0.1:9000/minio/health/cluster; do sleep 0.2; done",
        )

    def submit(self, *scripts: str) -> str:
        """Run blocks of the page in its folder."""
        return self.laptop.shell(
            f"export RAY_API_SERVER_ADDRESS={_DASHBOARD}; cd presence", *scripts
        )

    def presence(self, words: str) -> subprocess.CompletedProcess[str]:
        """Run a command as a job, in the way of the page."""
        job = section("Stop")[0].partition(" -- ")[0]
        return self.laptop.ask(
            f"export RAY_API_SERVER_ADDRESS={_DASHBOARD}; cd presence", f"{job} -- presence {words}"
        )

    def start(self) -> None:
        began = time.monotonic()
        self.submit(section("Start")[0])
        report(f"the job has started the service on cold machines in {seconds_since(began)}")

    def name_wheel(self, folder: str, *changes: str) -> None:
        """Build the clone anew after some commands in it, and name that wheel in `env.yaml`."""
        self.submit(
            *(f"(cd ../clone; {one})" for one in changes),
            f"python3.14 -m pip wheel --quiet --no-deps --wheel-dir {folder} ../clone",
            f"sed -i -E 's|[}}]/(.*/)?presence_actors|}}/{folder}/presence_actors|' env.yaml",
        )

    def intents_in_backup(self) -> dict[str, Row]:
        done = self.presence(f"backup {HOME}/ray/backup.sqlite --address auto")
        assert done.returncode == 0, done.stdout
        rows = (row for one in read_backup(self.head.home / "backup.sqlite") for row in one.records)
        return {row.key[1]: row for row in rows if row.key[2] == INTENT_KEY}

    def add_records(self, count: int) -> dict[str, bytes]:
        """Restore copies of one intent for many users, and return the value of each."""
        model, shards = self.intents_in_backup()["absent0"], ClusterConfig().shards
        rows = [
            model._replace(key=tuple(part.replace("absent0", f"kept{n}") for part in model.key))
            for n in range(count)
        ]
        with RecordFile(self.head.home / "many.sqlite") as file:
            file.write(
                ShardChanges(ShardKey(shards, shard), batch, VersionVector())
                for shard, batch in batches_by_shard(rows, shards=shards)
            )
        self.head.run("chown ray: ray/many.sqlite")
        done = self.presence(f"restore {HOME}/ray/many.sqlite --address auto")
        assert done.returncode == 0, done.stdout
        return {row.key[1]: row.value for row in rows}

    def is_healthy(self) -> bool:
        done = self.presence("status --address auto")
        for line in re.findall(r"(?m)^(?:trouble|note|presence):.*", done.stdout + done.stderr):
            sys.stderr.write(f"{time.strftime('%T')} {line}\n")
        return done.returncode == 0

    def wait_until_on(self, hosts: Sequence[RayHost], *, within_s: float) -> None:
        """Wait until each of these machines has one node, and `status` finds no trouble."""
        names = [one.machine.name for one in hosts]
        within(within_s, lambda: self.runs_on(hosts) and self.is_healthy(), f"healthy on {names}")

    def crowd(self) -> contextlib.AbstractContextManager[Crowd]:
        key = (self.folder / "jwt.key").read_bytes().strip()
        return Crowd(self.laptop.machine, f"ws://{_LAPTOP}:8000", key).present()


def seconds_since(moment: float) -> str:
    return f"{time.monotonic() - moment:.0f} s"


@contextlib.contextmanager
def shared_ray(
    folder: Path, wheels: Path, venv: Path, *, has_redis: bool = False
) -> Iterator[SharedRay]:
    with Network(folder) as network:
        yield SharedRay(network, wheels, venv, has_redis=has_redis)
