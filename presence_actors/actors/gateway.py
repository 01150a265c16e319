"""The gateway actor: a process that clients connect to."""

import asyncio
import secrets

from presence_actors.actors.addresses import bracketed
from presence_actors.actors.directory import Description, Directory, Inspection, Seat
from presence_actors.actors.process import Process, end_process, exit_on_failure, log_to_stderr
from presence_actors.actors.ray_node import link_host, public_host, ray_node
from presence_actors.actors.settings import Settings
from presence_actors.core.gateway import GatewayMachine
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.server import EdgeServer


class GatewayActor:
    """Hosts a `GatewayMachine` behind an `EdgeServer`. Starts itself, like `WorkerActor`."""

    def __init__(self, seat: Seat, settings: Settings, *, first: bool) -> None:  # noqa: ARG002
        log_to_stderr()
        config = settings.config
        port = config.port + seat.index
        self._url = f"ws://{bracketed(public_host(config))}:{port}"
        self._process = Process(
            seat=seat, settings=settings, ray_node=ray_node(), link_host=link_host(config)
        )
        machine = GatewayMachine(
            self._process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            rng=secrets.SystemRandom(),
            now=self._process.born,
            ended=settings.ended,
        )
        key = settings.token_key
        self._driver = driver = GatewayDriver(
            machine,
            verifier=TokenVerifier(None if key is None else key.value),
            send_peer=self._process.send,
            on_broken=end_process,
            name=self._process.node,
            rings=config.io_uring,
        )
        self._process.drive(driver.host, machine.inspect)
        self._server = EdgeServer(
            driver,
            host=config.host,
            port=port,
            allowed_origins=settings.allowed_origins,
            reads_need_scope=config.reads_need_scope,
            proxies=config.proxies,
            gateway_name=seat.node_name,
            beat_ms=config.knobs.heartbeat_ms,
            lease_ms=config.knobs.client_lease_ms,
            sockets=config.sockets,
        )
        self._starting = asyncio.get_running_loop().create_task(self._process.start(self._open))
        exit_on_failure(self._starting)

    async def describe(self) -> Description:
        """Return this actor's identity, addresses and health."""
        return self._process.describe()

    async def directory(self) -> Directory:
        """Return the current directory."""
        return self._process.directory()

    async def set_directory(self, directory: Directory) -> int:
        """Apply a directory if it is newer. Return the current version."""
        return self._process.set_directory(directory)

    async def inspect(self) -> Inspection:
        """Return this actor's state, for operators and tests."""
        return self._process.inspect()

    async def drain(self, spread_ms: int) -> None:
        """Refuse new clients, and move the current ones elsewhere evenly over `spread_ms`."""
        self._driver.drain("this gateway is draining", spread_ms=spread_ms)

    async def end_drain(self) -> None:
        """Accept clients again."""
        self._driver.end_drain()

    async def stop(self) -> None:
        """Ask the clients to reconnect elsewhere, and close all connections."""
        await self._server.stop()

    async def _open(self) -> str:
        await self._server.start()
        return self._url
