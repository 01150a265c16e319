"""Runs the baseline service: two Node.js servers (`raw/node_redis*.cjs`) and one Redis."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from presence_actors.lab.bench.programs import (
    build_node,
    child_process,
    node_versions,
    program_version,
    require_program,
    wait_for_line,
)
from presence_actors.lab.bench.system import DaySystem, Heartbeat, Running, Setup, System

__all__ = ["DAY", "NAME", "SYSTEM", "running_redis"]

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
def _running(program: str, build_dir: Path, argument: str) -> Iterator[Running]:
    require_program("redis-server")
    node_server = build_node(program, build_dir)
    with contextlib.ExitStack() as stack:
        redis_port, redis_id = stack.enter_context(running_redis(build_dir))
        command = [*node_server, str(redis_port), argument]
        servers = [stack.enter_context(child_process(command)) for _ in range(_SERVERS)]
        yield Running(
            ports=[int(wait_for_line(server, "node")) for server in servers],
            process_ids=[*(server.pid for server in servers), redis_id],
            server_ids=[server.pid for server in servers],
            versions=node_versions(build_dir, "ws", "ioredis")
            | {"Redis": program_version("redis-server", build_dir)},
        )


def _running_rooms(setup: Setup) -> contextlib.AbstractContextManager[Running]:
    return _running("node_redis", setup.build_dir, str(round(setup.heartbeat_s * 1_000)))


def _running_day(build_dir: Path, token_key: bytes) -> contextlib.AbstractContextManager[Running]:
    key_file = build_dir / "token.key"
    key_file.write_bytes(token_key)
    return _running("node_redis_day", build_dir, str(key_file))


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
    run=_running_rooms,
)

DAY: Final = DaySystem(
    name=SYSTEM.name,
    title=NAME,
    setup=(
        "Two Node.js servers, and Redis with an expiring key and a channel per user. No replica, "
        "grace period, devices, blocks or storage. The killed server stays down."
    ),
    run=_running_day,
)
