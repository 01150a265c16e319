"""Runs one real gateway and its worker, as in a cluster but without Ray.

Each has a process of its own, so CPU and memory figures cover only the gateway.
"""

from __future__ import annotations

import asyncio
import fcntl
import random
import sys
import termios
import time
from functools import partial
from typing import Final

from benchmarks.own_process import OwnProcess
from crdt import KeyHasher
from presence_actors.actors.directory import (
    Description,
    Directory,
    GatewayEntry,
    Seat,
    WorkerEntry,
)
from presence_actors.actors.seats.process import SeatRuntime
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.effects import Send, WorkerEffect
from presence_actors.core.events import ClientConnected, ClientSent, DeadlineReached, WorkerEvent
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import ConnectionId, UserId
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.vocabulary import Hello, Identity, Patch, Set
from presence_actors.edge.auth.claims import DEFAULT_NAMESPACE
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.connection import Conn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.server import EdgeServer
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.timers import Ticker

__all__ = ["LoneGateway"]


_HOST: Final = "127.0.0.1"
#: The first connection id of synthetic users. No real socket gets an id this high.
_SYNTHETIC_FIRST: Final = 1 << 40


def _settings() -> Settings:
    """Return the settings of both processes."""
    config = ClusterConfig(
        workers=1,
        gateways=1,
        shards=4,
        replicas=1,
        # Synthetic users send no heartbeats, so their leases must outlast the run.
        knobs=Knobs(client_lease_ms=900_000),
    )
    return Settings(config=config, link_secret=Secret(b"the secret of a benchmark"))


def _process_at(role: str) -> SeatRuntime:
    """Return a new `Process` for the only seat with this role."""
    seat = Seat("a", "worker" if role == "worker" else "gateway", 0)
    return SeatRuntime(seat=seat, settings=_settings(), ray_node="here", link_host=_HOST)


def _directory_of(worker: Description, gateway: Description, *, version: int) -> Directory:
    """Return a directory that lists the worker and the gateway."""
    assert worker.link_address is not None
    assert gateway.url is not None
    return Directory(
        version=version,
        workers=(WorkerEntry(worker.name, worker.node, worker.host, worker.link_address),),
        gateways=(GatewayEntry(gateway.name, gateway.node, gateway.url),),
    )


def _broken(error: BaseException) -> None:
    """Re-raise the error of a failed machine."""
    raise error


class _Worker:
    """Runs the worker inside its process. A replacement is not the `first`."""

    def __init__(self, *, first: bool) -> None:
        self._process = process = _process_at("worker")
        config = _settings().config
        machine = WorkerMachine(
            process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(_settings().link_secret.value),
            first=first,
            now=process.born,
        )

        def carry_out(effect: WorkerEffect) -> None:
            if isinstance(effect, Send):
                process.send(effect.to, effect.messages)

        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=_broken,
            timer=Ticker(config.knobs).timer_for("worker"),
            name=process.node,
        )
        process.drive(host, machine.inspect)

    async def start(self) -> Description:
        await self._process.start()
        tune_collector()
        return self._process.describe()

    async def join(self, *, directory: Directory) -> None:
        self._process.set_directory(directory)


class Gateway:
    """Runs the gateway and executes commands, inside the gateway's process."""

    def __init__(self, limits: EdgeLimits | None = None) -> None:
        config = _settings().config
        self.process = _process_at("gateway")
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
            on_broken=_broken,
            limits=limits,
            ticker=Ticker(config.knobs),
            name=self.process.node,
        )
        self.process.drive(self.driver.host, self.machine.inspect)
        self.server = EdgeServer(self.driver, host="127.0.0.1", port=0)

    async def start(self) -> Description:
        """Start serving, and return the gateway's description."""

        async def open_edge() -> str:
            return f"ws://127.0.0.1:{await self.server.start()}"

        await self.process.start(open_edge)
        return self.process.describe()

    # --- commands -------------------------------------------------------------------------------

    async def join(self, *, directory: Directory) -> None:
        """Connect to the worker, and wait until the gateway is ready."""
        self.process.set_directory(directory)
        while not self.machine.ready:  # noqa: ASYNC110  # no event to wait for
            await asyncio.sleep(0.02)
        tune_collector()

    async def lose(self) -> None:
        """Wait until the gateway notices that its worker is gone."""
        while self.machine.ready:  # noqa: ASYNC110  # no event to wait for
            await asyncio.sleep(0.001)

    async def watch_loop(self, *, seconds: float) -> float:
        """Return the longest stall of the event loop in the next `seconds`, in milliseconds."""
        worst, until = 0.0, time.monotonic() + seconds
        while (before := time.monotonic()) < until:
            await asyncio.sleep(0)
            worst = max(worst, time.monotonic() - before)
        return worst * 1_000

    async def watch_unsent(self, *, seconds: float) -> tuple[int, int]:
        """Return the peak unsent bytes of any client over `seconds`: in process, and in kernel."""
        worst, kernel, until = 0, 0, time.monotonic() + seconds
        while time.monotonic() < until:
            clients = self.driver._clients.values()  # noqa: SLF001  # only the benchmark needs it
            for client in clients:
                if client.conn.is_backed_up:
                    worst = max(worst, client.conn.unsent_bytes)
                    kernel = max(kernel, _unsent_in_kernel(client.conn))
            await asyncio.sleep(0.002)
        return worst, kernel

    async def count(self) -> int:
        """Return the number of heartbeats since the start."""
        return self.machine.inspect().heartbeats

    async def connections(self) -> int:
        """Return the number of open connections."""
        return self.driver.connections

    async def throttling_steps(self) -> int:
        """Return how often the gateway has acted on a slow reader."""
        return sum(self.machine.inspect().lags.values())

    async def drain(self, *, spread_ms: int) -> None:
        """Disconnect all clients, spread evenly over `spread_ms`."""
        self.driver.drain("measured", spread_ms=spread_ms)

    async def populate(self, *, topic: str, count: int) -> float:
        """Join `count` synthetic users to the room, and return the elapsed seconds."""
        started = time.monotonic()
        post = self.driver.host.post
        for number in range(count):
            connection = ConnectionId(_SYNTHETIC_FIRST + number)
            post(
                ClientConnected(connection, Identity(DEFAULT_NAMESPACE, UserId(f"paper-{number}")))
            )
            post(ClientSent(connection, Hello()))
            post(ClientSent(connection, Set(topic=topic, meta={"at": 0})))
            # Yield, so that peer links are served too.
            if number % 20 == 0:
                await asyncio.sleep(0)
        return time.monotonic() - started

    async def churn(self, *, topic: str, rate: float, seconds: float, people: int) -> int:
        """Post `rate` changes per second, round-robin over the synthetic users."""
        start, count = time.monotonic_ns(), round(rate * seconds)
        for number in range(count):
            due = start + round(number * 1e9 / rate)
            if (left := due - time.monotonic_ns()) > 0:
                await asyncio.sleep(left / 1e9)
            connection = ConnectionId(_SYNTHETIC_FIRST + number % people)
            self.driver.host.post(ClientSent(connection, Patch(topic=topic, meta={"at": due})))
        return count


def _unsent_in_kernel(conn: Conn) -> int:
    """Return the bytes in the socket's send queue that the peer has not acknowledged."""
    wire: asyncio.Transport = conn._wire  # type: ignore[attr-defined]  # noqa: SLF001  # as above
    answer = fcntl.ioctl(wire.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4))
    return int.from_bytes(answer, sys.byteorder)


class LoneGateway(OwnProcess):
    """A handle to the gateway's and the worker's processes. See `Gateway` for the commands."""

    def __init__(self) -> None:
        self._worker = OwnProcess(partial(_Worker, first=True), "worker")
        super().__init__(Gateway, "gateway")
        self._description: Description = self("start")
        assert self._description.url is not None
        self.port = int(self._description.url.rpartition(":")[2])
        self._introduce(self._worker("start"), version=1)

    def _introduce(self, worker: Description, *, version: int) -> None:
        directory = _directory_of(worker, self._description, version=version)
        self._worker("join", directory=directory)
        self("join", directory=directory)

    def replace_worker(self) -> float:
        """Kill the worker, and replace it with a new one.

        Returns:
            The seconds until the gateway has announced all its entries and the worker is synced.
        """
        old, self._worker = self._worker, OwnProcess(partial(_Worker, first=False), "worker")
        described = self._worker("start")
        started = time.monotonic()
        old.kill()
        self("lose")
        self._introduce(described, version=2)
        return time.monotonic() - started

    def kill(self) -> None:
        """Kill both processes."""
        super().kill()
        self._worker.kill()
