"""Compares the confirmed writes of this checkout with those of another installation, in one run.

Each is started by its own `presence` command, as `serve` and as two nodes. Both run and take turns:
callers set intents, blocks, revocations and triggers over HTTP, each as soon as its last call is
confirmed. They use bare sockets, so that the service is what limits them.
"""

import asyncio
import contextlib
import itertools
import secrets
import socket
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

import uvloop

from benchmarks.runner import RunContext, Runner
from presence_actors.core.grants import Scope
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.installations import THIS, find_installation
from presence_actors.lab.bench.meters import in_turn
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import Running, running_installed
from presence_actors.signing.tokens import mint

_SHAPES: Final = {1: "serve", 2: "two nodes"}
_CALLERS: Final = (1, 64)
#: {kind of write: its method, path and body for a user}.
_WRITES: Final[dict[str, tuple[str, str, str]]] = {
    "intents": ("PUT", "/v1/users/USER/intent", '{"status":"invisible"}'),
    "blocks": ("PUT", "/v1/users/USER/hidden-from/bob-USER", ""),
    "revocations": ("POST", "/v1/revocations", '{"user":"USER"}'),
    "triggers": ("PUT", "/v1/triggers/seat", '{"user":"USER","after":"1h"}'),
}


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
    installations = [THIS, *map(find_installation, filter(None, [context.options.beside]))]
    runs, seconds = (1, 0.3) if context.options.quick else (5, 2)
    for (nodes, shape), kind in itertools.product(_SHAPES.items(), _WRITES):
        request = partial(_request, kind, token, users)
        with contextlib.ExitStack() as stack:
            flags = _with_webhook(stack, context.folder) if kind == "triggers" else []
            sides = [
                stack.enter_context(
                    running_installed(
                        one, Path(tempfile.mkdtemp(dir=context.folder)), key, nodes, *flags
                    )
                )
                for one in installations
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


if __name__ == "__main__":
    runner = Runner("Beside another release", [writes], quick="one short run of each")
    about = "the other checkout or virtual environment; without it, only ours is measured"
    runner.add_argument("--beside", type=Path, metavar="FOLDER", help=about)
    runner.run()
