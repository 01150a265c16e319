"""Runs the baseline presence service: two Node.js servers (`raw/node_redis.cjs`) and one Redis."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.bench.child_process import child_process
from presence_actors.bench.errors import Skipped
from presence_actors.bench.raw_build import build_node, require_program

__all__ = ["NAME", "NodeRedis", "running_node_redis"]

NAME: Final = "Node + Redis"
_SERVERS: Final = 2
_START_S: Final = 20.0


class NodeRedis(msgspec.Struct, frozen=True, kw_only=True):
    """The running service."""

    ports: list[int]
    #: Both servers and Redis.
    process_ids: list[int]


@contextlib.contextmanager
def running_node_redis(build_dir: Path) -> Iterator[NodeRedis]:
    """Run the service on loopback, and stop it on exit.

    Raises:
        Skipped: A program is missing, npm fails, or a server does not start.
    """
    redis_server = require_program("redis-server")
    node_server = build_node("node_redis", build_dir)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        redis_port = str(probe.getsockname()[1])
    options = ["--bind", "127.0.0.1", "--port", redis_port, "--save", "", "--dir", str(build_dir)]
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(child_process([redis_server, *options]))
        _wait_for_line(redis, "redis-server", containing=b"Ready to accept connections")
        servers = [
            stack.enter_context(child_process([*node_server, redis_port])) for _ in range(_SERVERS)
        ]
        yield NodeRedis(
            ports=[int(_wait_for_line(server, "node")) for server in servers],
            process_ids=[process.pid for process in (*servers, redis)],
        )


def _wait_for_line(
    process: subprocess.Popen[bytes], name: str, *, containing: bytes = b""
) -> bytes:
    """Return the first matching line of the output. Kill the process if that takes too long."""
    assert process.stdout is not None
    timer = threading.Timer(_START_S, process.kill)
    timer.start()
    last = b"no output"
    try:
        for last in process.stdout:
            if containing in last:
                return last
    finally:
        timer.cancel()
    raise Skipped(f"{name} did not start: {last.decode(errors='replace').strip()}")
