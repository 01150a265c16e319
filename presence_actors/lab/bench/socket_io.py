"""Runs Socket.IO as a system under test: two servers (`raw/socket_io/`) and one Redis."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Final

from presence_actors.lab.bench.errors import Skipped
from presence_actors.lab.bench.node_redis import running_redis
from presence_actors.lab.bench.programs import (
    SOURCES,
    build_node,
    child_process,
    node_versions,
    program_version,
    wait_for_line,
)
from presence_actors.lab.bench.system import Heartbeat, Running, Setup, System

__all__ = ["SYSTEM"]

#: Has its own lock file, so that the `ws` baseline installs none of these packages.
_PROJECT: Final = SOURCES / "socket_io"
_SERVERS: Final = 2
_REDIS_MAJOR_MIN: Final = 7


@contextlib.contextmanager
def _running(setup: Setup) -> Iterator[Running]:
    folder = setup.build_dir
    redis_version = program_version("redis-server", folder)
    major = redis_version.partition(".")[0]
    if major.isdigit() and int(major) < _REDIS_MAJOR_MIN:
        raise Skipped(
            f"Redis {redis_version} has no sharded Pub/Sub; install {_REDIS_MAJOR_MIN} or newer"
        )
    node_server = build_node("socket_io", folder, sources=_PROJECT, packages=_PROJECT)
    with contextlib.ExitStack() as stack:
        redis_port, redis_id = stack.enter_context(running_redis(folder))
        command = [*node_server, str(redis_port), str(round(setup.heartbeat_s * 1_000))]
        servers = [stack.enter_context(child_process(command)) for _ in range(_SERVERS)]
        yield Running(
            ports=[int(wait_for_line(server, "node")) for server in servers],
            process_ids=[*(server.pid for server in servers), redis_id],
            versions=node_versions(folder, "socket.io", "@socket.io/redis-adapter", "ioredis")
            | {"Redis": redis_version},
        )


SYSTEM: Final = System(
    name="socketio",
    title="Socket.IO",
    setup="Two Socket.IO servers with WebSockets only, and Redis for the sharded adapter.",
    lacks=(
        "No replica, grace period, resumed session, user status, permissions or storage. "
        "Subscribers get no leaves for the members of a crashed server."
    ),
    dialect="socket.io",
    heartbeat=Heartbeat(
        description="an Engine.IO ping from the server, and its pong",
        interval_s=25.0,
        from_server=True,
    ),
    run=_running,
)
