"""Runs the baseline presence service: two Node.js servers (`raw/node_redis.cjs`) and one Redis."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from presence_actors.bench.child_process import child_process, wait_for_line
from presence_actors.bench.raw_build import (
    build_node,
    node_versions,
    program_version,
    require_program,
)
from presence_actors.bench.system import Heartbeat, Running, Setup, System

__all__ = ["NAME", "SYSTEM", "running_redis"]

NAME: Final = "Node + Redis"
_SERVERS: Final = 2


@contextlib.contextmanager
def running_redis(build_dir: Path) -> Iterator[tuple[int, int]]:
    """Run a Redis without persistence on loopback. Yield its port and its process id."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", str(build_dir)]
    with child_process([require_program("redis-server"), *options]) as redis:
        wait_for_line(redis, "redis-server", containing=b"Ready to accept connections")
        yield port, redis.pid


@contextlib.contextmanager
def _running(setup: Setup) -> Iterator[Running]:
    require_program("redis-server")
    node_server = build_node("node_redis", setup.build_dir)
    with contextlib.ExitStack() as stack:
        redis_port, redis_id = stack.enter_context(running_redis(setup.build_dir))
        command = [*node_server, str(redis_port), str(round(setup.heartbeat_s * 1_000))]
        servers = [stack.enter_context(child_process(command)) for _ in range(_SERVERS)]
        yield Running(
            ports=[int(wait_for_line(server, "node")) for server in servers],
            process_ids=[*(server.pid for server in servers), redis_id],
            versions=node_versions(setup.build_dir, "ws", "ioredis")
            | {"Redis": program_version("redis-server", setup.build_dir)},
        )


SYSTEM: Final = System(
    name="node-redis",
    title=NAME,
    setup="Two Node.js servers on ws and ioredis, and Redis with a hash and a channel per room.",
    lacks=(
        "No replica, grace period, resumed session, user status, permissions or storage. "
        "The entries of a crashed server stay in Redis."
    ),
    dialect="native",
    heartbeat=Heartbeat(
        description="a WebSocket ping from the server, to all clients at once, and its pong",
        interval_s=30.0,
        from_server=True,
    ),
    run=_running,
)
