"""Compares this checkout with another installation, such as the last release, in one run.

Each is started by its own `presence` command, as `serve` and as two nodes. In `writes`, both run
and take turns: callers set intents, blocks, revocations and triggers over HTTP, each as soon as its
last call is confirmed. They use bare sockets, so that the service is what limits them. In `day`,
both play the day of `presence bench` at once.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
import uvloop

from benchmarks.runner import RunContext, Runner
from presence_actors.actors.local.addresses import free_ports
from presence_actors.core.grants import Scope
from presence_actors.lab.bench.day_together import measure_together
from presence_actors.lab.bench.figures import Figure, medians_of
from presence_actors.lab.bench.meters import in_turn
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.programs import child_process, wait_for_line
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import DaySystem, Running
from presence_actors.signing.tokens import mint

_OURS: Final = Path(sys.executable).with_name("presence")
_SHAPES: Final = {1: "serve", 2: "two nodes"}
_CALLERS: Final = (1, 64)
#: {kind of write: its method, path and body for a user}.
_WRITES: Final[dict[str, tuple[str, str, str]]] = {
    "intents": ("PUT", "/v1/users/USER/intent", '{"status":"invisible"}'),
    "blocks": ("PUT", "/v1/users/USER/hidden-from/bob-USER", ""),
    "revocations": ("POST", "/v1/revocations", '{"user":"USER"}'),
    "triggers": ("PUT", "/v1/triggers/seat", '{"user":"USER","after":"1h"}'),
}


@contextlib.contextmanager
def _running(
    command: Path, flags: list[str], folder: Path, key: bytes, nodes: int
) -> Iterator[Running]:
    """Start an installation with the flags that every release since 0.5.0 has."""
    (key_file := folder / "token.key").touch(0o600)
    key_file.write_bytes(key)
    environment = {**os.environ, "PRESENCE_STATE_DIR": str(folder), "PYTHONPATH": ""}
    port = free_ports(nodes)
    flags = [*flags, f"--port={port}", f"--jwt-key-file={key_file}", "--log-level=error"]
    # The users of the day have tokens without permissions, which 0.5.0 accepts by default.
    flags += ["--open"] * (b"--open " in subprocess.check_output([command, "serve", "--help"]))

    def presence(*words: str) -> bytes:
        # Ray's workers import from the current folder first, and in a checkout would get its code.
        done = subprocess.run(
            [command, *words], cwd=folder, env=environment, capture_output=True, check=False
        )
        if done.returncode:
            raise InvalidRun(f"{command} {words[0]} failed: {done.stderr.decode()}")
        return done.stdout

    with contextlib.ExitStack() as stack:
        if nodes == 1:
            serve = [
                "/usr/bin/env",
                "PYTHONPATH=",
                f"PRESENCE_STATE_DIR={folder}",
                str(command),
                "serve",
                "--json",
                *flags,
            ]
            process = stack.enter_context(child_process(serve))
            wait_for_line(process, "presence serve", containing=b'"url"')
            process_ids = [process.pid]
        else:
            stack.callback(presence, "down")
            presence("up", f"--nodes={nodes}", "--metrics-port=0", *flags)
            seats = msgspec.json.decode(presence("status", "--json")).values()
            process_ids = [*dict.fromkeys(seat["description"]["process_id"] for seat in seats)]
        ports = [*range(port, port + nodes)]
        yield Running(ports=ports, process_ids=process_ids, server_ids=process_ids)


def _commands(context: RunContext) -> list[Path]:
    return [_OURS, *(path.absolute() for path in [context.options.beside] if path)]


async def _call_in_a_loop(port: int, request: Callable[[], bytes], until: float) -> int:
    """Return how many writes were confirmed."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        confirmed = 0
        while time.monotonic() < until:
            writer.write(request())
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(head.split(b"Content-Length: ")[1].split(b"\r")[0]))
            if not head.startswith(b"HTTP/1.1 200"):
                raise InvalidRun(f"a write was refused: {body.decode()}")
            confirmed += 1
        return confirmed


async def _writes_a_second(
    running: Running, request: Callable[[], bytes], callers: int, seconds: float
) -> float:
    began, ports = time.monotonic(), itertools.islice(itertools.cycle(running.ports), callers)
    counts = await asyncio.gather(*(_call_in_a_loop(at, request, began + seconds) for at in ports))
    return sum(counts) / (time.monotonic() - began)


def _request(kind: str, token: str, users: Iterator[int]) -> bytes:
    method, path, body = (
        part.replace("USER", f"u{user}") for user in [next(users)] for part in _WRITES[kind]
    )
    return (
        f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {token}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


def writes(context: RunContext) -> Iterator[Figure]:
    """Count the confirmed writes a second. The aim is 80 % of the other installation's."""
    key, users = secrets.token_hex(32).encode(), itertools.count()
    token = mint("app", key=key, scopes=[*Scope])
    runs, seconds = (1, 0.3) if context.options.quick else (5, 2)
    for (nodes, shape), kind in itertools.product(_SHAPES.items(), _WRITES):
        request = partial(_request, kind, token, users)
        with contextlib.ExitStack() as stack:
            flags = _with_webhook(stack, context.folder) if kind == "triggers" else []
            sides = [
                stack.enter_context(
                    _running(command, flags, Path(tempfile.mkdtemp(dir=context.folder)), key, nodes)
                )
                for command in _commands(context)
            ]
            for callers in _CALLERS:
                context.step(name := f"{shape}: {kind} of {callers} caller{'s' * (callers > 1)}")
                rates: list[list[float]] = [[] for _ in sides]
                for run in range(runs):
                    for running, found in in_turn(run, zip(sides, rates, strict=True)):
                        found.append(
                            uvloop.run(_writes_a_second(running, request, callers, seconds))
                        )
                ours, *theirs = map(median, rates)
                yield Figure(name, runs, ours, "a second", next(iter(theirs), None))


def _with_webhook(stack: contextlib.ExitStack, folder: Path) -> list[str]:
    """Return the flags that allow triggers. None is due, so nothing is posted."""
    app = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    (key_file := folder / "webhook.key").touch(0o600)
    key_file.write_text(secrets.token_hex(32))
    return [f"--webhook=http://127.0.0.1:{app.getsockname()[1]}", f"--webhook-key-file={key_file}"]


def day(context: RunContext) -> Iterator[Figure]:
    """Measure the CPU of the servers, without that of Ray."""
    systems = [
        DaySystem(
            name=str(command), title=str(command), setup="", run=partial(_running, command, [])
        )
        for command in _commands(context)
    ]
    for nodes, shape in _SHAPES.items():
        plan = DayPlan(users=5_000, nodes=nodes, repeats=5)
        if context.options.quick:
            plan = DayPlan(users=300, nodes=nodes, seconds=4, dropped_share=0)
        for figure in medians_of(*measure_together(systems, plan, 0, context.step)):
            if figure.name.startswith("CPU"):
                aim = 1.03 if figure.baseline and figure.name == "CPU of the day" else None
                yield msgspec.structs.replace(figure, name=f"{shape}: {figure.name}", aim=aim)


if __name__ == "__main__":
    runner = Runner("Beside another release", [writes, day], quick="one short run of each")
    about = "the `presence` command of the other installation; without it, only ours is measured"
    runner.add_argument("--beside", type=Path, metavar="COMMAND", help=about)
    runner.run()
