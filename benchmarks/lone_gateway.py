"""One real gateway in a process of its own, linked with one worker as in a cluster.

Nothing else is in its CPU and its memory: the worker has a process, too (`lone_worker`).
"""

from __future__ import annotations

import asyncio
import fcntl
import random
import signal
import sys
import termios
import time
from multiprocessing.connection import Connection
from typing import Final

import uvloop

from benchmarks.lone_worker import LoneWorker, broken, directory_of, process_at, settings
from benchmarks.own_process import OwnProcess
from presence_actors.actors.directory import Description, Directory
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import ConnectionId, UserId
from presence_actors.core.vocabulary import Hello, Identity, Patch, Set
from presence_actors.edge.auth.tokens import DEFAULT_NAMESPACE, TokenVerifier
from presence_actors.edge.driver.connection import Conn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.server import EdgeServer
from presence_actors.runtime.gc_tuning import tune_collector

__all__ = ["LoneGateway"]

#: Connections of people who are not there: no socket has such a number.
_PAPER_FIRST: Final = 1 << 40


class _Here:
    """What runs in the gateway's process."""

    def __init__(self) -> None:
        config = settings().config
        self.process = process_at("gateway")
        self.machine = GatewayMachine(
            self.process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            rng=random.Random(1),
            now=self.process.born,
        )
        self.driver = GatewayDriver(
            self.machine,
            verifier=TokenVerifier(None),
            send_peer=self.process.send,
            on_broken=broken,
            name=self.process.node,
        )
        self.process.drive(self.driver.host, self.machine.inspect)
        self.server = EdgeServer(self.driver, host="127.0.0.1", port=0)

    async def start(self) -> Description:
        """Serve."""

        async def open_edge() -> str:
            return f"ws://127.0.0.1:{await self.server.start()}"

        await self.process.start(open_edge)
        return self.process.describe()

    # --- orders ---------------------------------------------------------------------------------

    async def join(self, *, directory: Directory) -> None:
        """Find the worker; returns once it knows what is so."""
        self.process.set_directory(directory)
        while not self.machine.ready:  # noqa: ASYNC110  # a picture
            await asyncio.sleep(0.02)
        tune_collector()

    async def lose(self) -> None:
        """Returns once the gateway has noticed that it has no worker."""
        while self.machine.ready:  # noqa: ASYNC110  # a picture
            await asyncio.sleep(0.001)

    async def watch_loop(self, *, seconds: float) -> float:
        """The longest that the loop was held within the next seconds, in milliseconds."""
        worst, until = 0.0, time.monotonic() + seconds
        while (before := time.monotonic()) < until:
            await asyncio.sleep(0)
            worst = max(worst, time.monotonic() - before)
        return worst * 1_000

    async def watch_unsent(self, *, seconds: float) -> tuple[int, int]:
        """The most that waited for one client within the next seconds: here, and in the kernel."""
        worst, kernel, until = 0, 0, time.monotonic() + seconds
        while time.monotonic() < until:
            clients = self.driver._clients.values()  # noqa: SLF001  # nobody else wants to know
            for client in clients:
                if client.conn.is_backed_up:
                    worst = max(worst, client.conn.unsent_bytes)
                    kernel = max(kernel, _unsent_in_kernel(client.conn))
            await asyncio.sleep(0.002)
        return worst, kernel

    async def count(self) -> int:
        """Heartbeats since the start."""
        return self.machine.inspect().heartbeats

    async def counts(self) -> dict[str, int]:
        """What happened at the edge, and on the ladder for slow readers."""
        lags = {f"lag_{name}": count for name, count in self.machine.inspect().lags.items()}
        return {**self.driver.counts, **lags, "connections": self.driver.connections}

    async def drain(self, *, spread_ms: int) -> None:
        """Send all clients away, evenly."""
        self.driver.drain("measured", spread_ms=spread_ms)

    async def populate(self, *, topic: str, count: int) -> float:
        """So many people without sockets join the room; seconds."""
        started = time.monotonic()
        post = self.driver.host.post
        for number in range(count):
            connection = ConnectionId(_PAPER_FIRST + number)
            post(
                ClientConnected(connection, Identity(DEFAULT_NAMESPACE, UserId(f"paper-{number}")))
            )
            post(ClientSent(connection, Hello()))
            post(ClientSent(connection, Set(topic=topic, meta={"at": 0})))
            # Peer links want their turn, too.
            if number % 20 == 0:
                await asyncio.sleep(0)
        return time.monotonic() - started

    async def churn(self, *, topic: str, rate: float, seconds: float, people: int) -> int:
        """People without sockets change something, at this rate, one after the other."""
        start, count = time.monotonic_ns(), round(rate * seconds)
        for number in range(count):
            due = start + round(number * 1e9 / rate)
            if (left := due - time.monotonic_ns()) > 0:
                await asyncio.sleep(left / 1e9)
            connection = ConnectionId(_PAPER_FIRST + number % people)
            self.driver.host.post(ClientSent(connection, Patch(topic=topic, meta={"at": due})))
        return count


def _unsent_in_kernel(conn: Conn) -> int:
    """What its socket holds that the other side has not acknowledged."""
    wire: asyncio.Transport = conn._wire  # type: ignore[attr-defined]  # noqa: SLF001  # as above
    answer = fcntl.ioctl(wire.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4))
    return int.from_bytes(answer, sys.byteorder)


def _serve(pipe: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    async def serve() -> None:
        here = _Here()
        pipe.send(await here.start())
        while True:
            try:
                order, arguments = await asyncio.to_thread(pipe.recv)
            except (EOFError, OSError):
                return
            try:
                pipe.send(await getattr(here, order)(**arguments))
            except Exception as error:  # noqa: BLE001  # told to the other process
                pipe.send(error)

    uvloop.run(serve())


class LoneGateway(OwnProcess):
    """The gateway's process, and its worker's; see `_Here` for the orders."""

    def __init__(self) -> None:
        self._worker = LoneWorker()
        super().__init__(_serve, "gateway")
        self._description: Description = self.finish()
        assert self._description.url is not None
        self.port = int(self._description.url.rpartition(":")[2])
        self._introduce(version=1)

    def _introduce(self, *, version: int) -> None:
        directory = directory_of(self._worker("describe"), self._description, version=version)
        self._worker("set_directory", directory=directory)
        self("join", directory=directory)

    def replace_worker(self) -> float:
        """Another worker takes the place of the one that dies now.

        Returns:
            After how many seconds the gateway has told it all that it holds, and it vouches.
        """
        old, self._worker = self._worker, LoneWorker(first=False)
        self._worker("describe")
        started = time.monotonic()
        old.kill()
        self("lose")
        self._introduce(version=2)
        return time.monotonic() - started

    def close(self) -> None:
        """End both."""
        super().close()
        self._worker.close()
