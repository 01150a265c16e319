"""The systems that `presence bench` compares, and how each is started."""

from __future__ import annotations

import contextlib
import io
import re
import secrets
import socket
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from presence_actors.actors.local import local_ray
from presence_actors.actors.local.addresses import free_ports
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import NO_DATA, Knobs
from presence_actors.lab.bench.installations import COMMAND, THIS, Installation
from presence_actors.lab.bench.programs import (
    build_node,
    child_process,
    node_versions,
    program_version,
    require_program,
    wait_for_line,
)
from presence_actors.lab.bench.results import Skipped

if TYPE_CHECKING:
    from presence_actors.lab.clusters import ScratchCluster


class Running(msgspec.Struct, frozen=True, kw_only=True):
    """A system that accepts clients on loopback."""

    ports: list[int]
    #: All its processes, apart from Ray's own.
    process_ids: list[int]
    ray_process_ids: list[int] = []
    #: The process behind each port. Only the day needs them.
    server_ids: list[int] = []
    #: Where our gateways serve their metrics.
    metrics_urls: list[str] = []
    #: By the name of a program or library.
    versions: dict[str, str] = {}


class System(msgspec.Struct, frozen=True, kw_only=True):
    """A presence service that the benchmark can start."""

    #: The value of `--only`.
    name: str
    #: The head of its column.
    title: str
    #: A sentence about its processes and settings, and one about what it does not provide.
    setup: str
    lacks: str
    #: Starts it with a temporary folder of its own, and stops it on exit. Raises `Skipped` if it
    #: cannot start on this machine.
    start: Callable[[Path], AbstractContextManager[Running]]


class DaySystem(msgspec.Struct, frozen=True, kw_only=True):
    """A service with friend lists on several servers, which speaks the native protocol."""

    #: As in `System`.
    name: str
    title: str
    setup: str
    #: Like `System.start`. It takes the folder, the tokens' key and the number of servers.
    run: Callable[[Path, bytes, int], AbstractContextManager[Running]]


# --- this service ---------------------------------------------------------------------------------


#: Beyond the timeout of `presence up`, which names the cause.
_UP_S: Final = 300.0


@contextlib.contextmanager
def _running_ours(**options: Any) -> Iterator[Running]:  # noqa: ANN401
    try:
        # Not at the top, so that the other systems can be measured without loading Ray.
        from presence_actors.lab.clusters import scratch_cluster  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise Skipped(f"the Python package {error.name} is not installed") from None

    with scratch_cluster(**options) as cluster:
        yield running_of(cluster)


def _key_file(path: Path, key: bytes) -> Path:
    path.touch(0o600)
    path.write_bytes(key)
    return path


def _access_flags(installation: Installation, folder: Path, token_key: bytes | None) -> list[str]:
    if token_key is None:
        return ["--dev"]
    # The systems beside ours check no permissions either. Release 0.5.0 needs no flag for that.
    has_flag = installation.title == THIS.title or b"--open " in installation.ask(
        folder, *COMMAND, "up", "--help"
    )
    return [*["--open"] * has_flag, f"--jwt-key-file={_key_file(folder / 'token.key', token_key)}"]


@contextlib.contextmanager
def running_serve(
    folder: Path,
    token_key: bytes | None,
    *flags: str,
    webhook: str = "",
    installation: Installation = THIS,
) -> Iterator[Running]:
    """Run `presence serve` with its files in a folder. Without a key, it accepts `dev:NAME`."""
    words = ["serve", "--port=0", "--json", f"--data={folder / 'data'}", "--log-level=error"]
    words += ["--metrics-port=0", *flags, *_access_flags(installation, folder, token_key)]
    if webhook:
        key_file = _key_file(folder / "webhook.key", secrets.token_hex(32).encode())
        words += [f"--webhook={webhook}", f"--webhook-key-file={key_file}"]
    with installation.process(folder, *COMMAND, *words) as process:
        line = wait_for_line(process, "presence serve", containing=b'"url"')
        yield Running(
            ports=[int(re.findall(rb":(\d+)", line)[0])],
            process_ids=[process.pid],
            server_ids=[process.pid],
            metrics_urls=msgspec.json.decode(line)["metrics_urls"],
            versions={"Python": _python_build()},
        )


@contextlib.contextmanager
def running_installed(
    installation: Installation, folder: Path, token_key: bytes, nodes: int, *flags: str
) -> Iterator[Running]:
    """Run `presence up` of an installation, or for one node its `presence serve`."""
    if nodes == 1:
        with running_serve(folder, token_key, *flags, installation=installation) as running:
            yield running
        return
    port = free_ports(nodes)
    words = ["up", "--foreground", f"--nodes={nodes}", f"--port={port}", "--metrics-port=0"]
    words += ["--log-level=error", *flags, *_access_flags(installation, folder, token_key)]
    with installation.process(folder, *COMMAND, *words) as process:
        wait_for_line(process, "presence up", containing=b" is up", within_s=_UP_S)
        state = StateFolder(folder / "a").read()
        assert state is not None
        assert state.local_ray is not None
        try:
            seats = msgspec.json.decode(installation.ask(folder, *COMMAND, "status", "--json"))
            gateways = [its for one in seats.values() if (its := one["description"])["url"]]
            gateways.sort(key=lambda one: int(one["url"].rpartition(":")[2]))
            ids = [one["process_id"] for one in gateways]
            others = {one.pid for one in local_ray.processes_of(state.local_ray)} - set(ids)
            yield Running(
                ports=[*range(port, port + nodes)],
                process_ids=ids,
                ray_process_ids=sorted(others),
                server_ids=ids,
                metrics_urls=[one["metrics_url"] for one in gateways],
            )
        finally:
            process.kill()
            local_ray.stop(state.local_ray)


def installed(installation: Installation) -> DaySystem:
    """Return an installation as a system of the day. Several can run at once."""
    title = installation.title
    return DaySystem(
        name=title, title=title, setup="", run=partial(running_installed, installation)
    )


@contextlib.contextmanager
def _running_our_day(folder: Path, token_key: bytes, nodes: int) -> Iterator[Running]:
    start = partial(_running_ours, nodes=nodes) if nodes > 1 else partial(running_serve, folder)
    # Ray prints a notice of a killed process, which would precede the report.
    with contextlib.redirect_stdout(io.StringIO()), start(token_key=token_key) as running:
        yield running


def running_of(cluster: ScratchCluster) -> Running:
    """Describe a cluster of ours as a system under test."""
    gateways = cluster.gateways()
    return Running(
        ports=list(gateways),
        process_ids=sorted(cluster.process_ids()),
        ray_process_ids=sorted(cluster.ray_process_ids()),
        server_ids=list(gateways.values()),
        versions={"Python": _python_build(), "Ray": metadata.version("ray")},
    )


def _python_build() -> str:
    """Name the interpreter's build, since an optimised one is faster at the same version."""
    flags = " ".join(map(str, sysconfig.get_config_vars("CONFIG_ARGS", "PY_CORE_CFLAGS")))
    marks = {"PGO": "-fprofile-use|--enable-optimizations", "LTO": "-flto|--with-lto"}
    found = " and ".join(name for name, mark in marks.items() if re.search(mark, flags))
    return f"{sys.version} ({found or 'no PGO or LTO'} in its recorded flags)"


OURS: Final = System(
    name="ours",
    title="Ours",
    setup="The defaults of presence up: 2 nodes, 16 shards, 2 replicas, storage and metrics.",
    lacks="No immediate delivery under load: it sends changes in batches.",
    start=lambda _folder: _running_ours(),
)

OURS_SMALLEST: Final = System(
    name="ours-smallest",
    title="Ours, smallest",
    setup="presence up --nodes 1 --data none: one process serves all clients.",
    lacks="No second replica, no second server for clients to move to, and no storage.",
    start=lambda _folder: _running_ours(nodes=1, data=NO_DATA),
)

OURS_DAY: Final = DaySystem(
    name=OURS.name,
    title=OURS.title,
    setup="The defaults of presence up, with a node per server. Ray restarts the killed node.",
    run=_running_our_day,
)


# --- Node.js with Redis: raw/node_redis*.cjs ------------------------------------------------------


@contextlib.contextmanager
def running_redis(build_dir: Path, *further: str) -> Iterator[tuple[int, int]]:
    """Run a Redis without persistence on loopback. Yield its port and its process id."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", str(build_dir)]
    with child_process([require_program("redis-server"), *options, *further]) as redis:
        wait_for_line(redis, "redis-server", containing=b"Ready to accept connections")
        yield port, redis.pid


@contextlib.contextmanager
def _running_ws(
    program: str, build_dir: Path, *arguments: str, count: int = 2
) -> Iterator[Running]:
    """Run one Redis, and Node.js servers that get its port and the arguments."""
    require_program("redis-server")
    server = build_node(program, build_dir)
    with contextlib.ExitStack() as stack:
        redis_port, redis_id = stack.enter_context(running_redis(build_dir))
        command = [*server, str(redis_port), *arguments]
        servers = [stack.enter_context(child_process(command)) for _ in range(count)]
        yield Running(
            ports=[int(wait_for_line(one, "node")) for one in servers],
            process_ids=[*(one.pid for one in servers), redis_id],
            server_ids=[one.pid for one in servers],
            versions=node_versions(build_dir, "ws", "ioredis")
            | {"Redis": program_version("redis-server", build_dir)},
        )


def _running_ws_day(folder: Path, token_key: bytes, count: int) -> AbstractContextManager[Running]:
    key_file = folder / "token.key"
    key_file.write_bytes(token_key)
    grace_ms = Knobs().grace_connection_ms
    return _running_ws("node_redis_day", folder, str(key_file), str(grace_ms), count=count)


NODE_REDIS: Final = System(
    name="node-redis",
    title="Node + Redis",
    setup="Two Node.js servers on ws and ioredis, and Redis with a hash and a channel per room.",
    lacks=(
        "No replica, grace period, resumed session, user status, permissions or storage. "
        "The entries of a crashed server stay in Redis."
    ),
    start=lambda folder: _running_ws("node_redis", folder, str(Knobs().client_lease_ms)),
)

NODE_REDIS_DAY: Final = DaySystem(
    name=NODE_REDIS.name,
    title=NODE_REDIS.title,
    setup=(
        "Node.js servers, and one Redis with an expiring key and a channel per user. The same "
        "grace period as ours, but no replica, devices, blocks or storage. The killed server stays "
        "down."
    ),
    run=_running_ws_day,
)


# --- all systems, in the order of the report's columns --------------------------------------------

SYSTEMS: Final = (OURS, OURS_SMALLEST, NODE_REDIS)
DAY_SYSTEMS: Final = (OURS_DAY, NODE_REDIS_DAY)
#: The system to which ratios refer.
BASELINE: Final = NODE_REDIS
