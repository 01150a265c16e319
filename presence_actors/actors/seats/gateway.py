"""Hosts a gateway: the server that clients connect to."""

import asyncio
import secrets
from collections.abc import Iterator, Sequence

import msgspec

from presence_actors.actors.directory import Description, Inspection, LeaseAnswer, Seat
from presence_actors.actors.health import metrics
from presence_actors.actors.health.metrics import Reading
from presence_actors.actors.health.metrics_server import Address, MetricsServer
from presence_actors.actors.local.addresses import bracketed, public_host
from presence_actors.actors.seats.process import SEATS_SECONDS, HostedSeat, SeatRuntime
from presence_actors.actors.settings import Settings
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.config import ClusterConfig
from presence_actors.core.events import ShedRequested
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import NodeName, name_of
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.abuse import AbuseGuard
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.http.monitoring import StatusApi
from presence_actors.edge.server import EdgeServer
from presence_actors.links.cluster_secret import ClusterSecret
from presence_actors.runtime.clock import SystemClock
from presence_actors.runtime.logs.lines import Pseudonyms
from presence_actors.runtime.timers import Ticker
from presence_actors.wire.peer import SUBJECT


class HostedGateway(HostedSeat):
    """Hosts a `GatewayMachine` behind an `EdgeServer`. `own_worker` shares its node."""

    def __init__(
        self,
        process: SeatRuntime,
        seat: Seat,
        settings: Settings,
        ticker: Ticker,
        own_worker: NodeName | None,
        limits: EdgeLimits | None = None,
    ) -> None:
        super().__init__(process)
        config = settings.config
        self._public_host = public_host(config.host, process.ray_node)
        machine = GatewayMachine(
            process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            rng=secrets.SystemRandom(),
            now=process.born,
            ended=settings.ended,
            own_worker=own_worker,
            limits=config.limits,
        )
        secret = ClusterSecret.decode(settings.link_secret.value)
        self._driver = driver = GatewayDriver(
            machine,
            verifier=TokenVerifier.of(config, *settings.token_keys),
            send_peer=process.send,
            on_broken=process.on_broken,
            limits=limits,
            abuse=AbuseGuard(config.limits, Pseudonyms(secret.hashing)),
            ticker=ticker,
            name=process.node,
            rings=config.io_uring,
        )
        process.drive(driver.host, machine.inspect)
        self.serve_inquiries(machine, self.seat_state)
        process.health.counters = self._refusals
        process.health.zones = machine.zones
        self._server = EdgeServer(
            driver,
            host=config.host,
            port=config.port and config.port + seat.index,
            allowed_origins=settings.allowed_origins,
            reads_need_scope=config.reads_need_scope,
            proxies=config.proxies,
            gateway_name=seat.node_name,
            beat_ms=config.knobs.heartbeat_ms,
            lease_ms=config.knobs.client_lease_ms,
            grace_ms=config.knobs.grace_connection_ms,
            sockets=config.sockets,
            ask_seats=self._ask_about_user,
            ask_slice=self._ask_for_slice,
            gateway_urls=lambda: [entry.url for entry in process.directory().gateways],
            status=StatusApi(secret.keys, process.health.survey),
        )
        self._machine, self._ticker = machine, ticker
        self._metrics = self._metrics_server(seat, settings)

    async def start(self) -> None:
        """Listen for peers, and then for clients."""
        await self.process.start(self._open)

    def drain(
        self,
        spread_ms: int,
        to: Sequence[str] = (),
        reason: str = "this gateway is draining",
        pause_ms: int = 0,
    ) -> None:
        """Refuse new clients, and move the current ones over `spread_ms`, first to these URLs."""
        self._driver.drain(reason, spread_ms=spread_ms, to=to, pause_ms=pause_ms)

    def end_drain(self) -> None:
        """Accept clients again."""
        self._driver.end_drain()

    def shed(self, clients: int, spread_ms: int, to: Sequence[str]) -> None:
        """Move some clients to these URLs over `spread_ms`, and go on accepting others."""
        self._driver.host.post(ShedRequested(clients, spread_ms, list(to)))

    def describe(self) -> Description:
        """Return the description, with the gateways that the supervisor may take off the roster."""
        return msgspec.structs.replace(super().describe(), lapsed=self._machine.lapsed_for_good)

    def answer_lease(self, _node: str, _echo: int | None) -> LeaseAnswer | None:
        """Answer a supervisor of release 0.2.0, after an upgrade was taken back."""
        if self._driver.host.stopped:
            return None
        return LeaseAnswer(self.process.ray_node, self._machine.lease_report(SystemClock().now()))

    async def stop(self) -> None:
        """Ask the clients to reconnect elsewhere, and close all connections."""
        await self._server.stop()
        if self._metrics is not None:
            await self._metrics.stop()

    async def kill(self) -> None:
        """End as in a crash, but leave the process alive."""
        self._driver.abort()
        await asyncio.gather(self.stop(), self.close())

    def seat_state(self) -> SeatState:
        """Return whether the seat is ready, and what it holds."""
        view = self._machine.inspect()
        return SeatState(
            is_ready=view.is_whole,
            is_draining=view.draining is not None,
            connections=view.connections,
            sessions=view.sessions,
            http_sessions=self._machine.awaited_sessions(SystemClock().now()),
        )

    def inspect(self) -> Inspection:
        """Return the inspection, with the gateway's capacity."""
        inspection, driver = super().inspect(), self._driver
        signals = msgspec.structs.replace(
            self.process.health.signals(),
            refusing=driver.refusal(""),
            connections_max=driver.limits.connections_max,
            missing_keys=driver.verifier.missing_keys(),
        )
        awaited = self._machine.awaited_sessions(SystemClock().now())
        return msgspec.structs.replace(inspection, signals=signals, http_sessions=awaited)

    def edge_readings(self) -> Iterator[Reading]:
        """Yield the metrics that the inspection lacks."""
        name = name_of(self.process.node)
        return metrics.of_edge(name, self._machine.measure(), self._driver, self._ticker)

    def _metrics_server(self, seat: Seat, settings: Settings) -> MetricsServer | None:
        host, first = settings.config.metrics_host, settings.config.metrics_port
        if first is None:
            return None
        is_default = first == ClusterConfig().metrics_port
        public = public_host(host, self.process.ray_node)
        return MetricsServer(
            Address(host, first and first + seat.index, public, gives_way=is_default),
            token=None if settings.metrics_token is None else settings.metrics_token.value,
            read=self._scrape,
            directory=self.process.directory,
        )

    async def _scrape(self, timeout_s: float) -> list[Reading]:
        survey = await self.process.health.survey(timeout_s=timeout_s)
        return [*metrics.of_survey(survey), *self.edge_readings()]

    async def _ask_about_user(self, question: bytes) -> dict[NodeName, bytes | None]:
        """Ask all seats, since a session or a shard may have been at any of them."""
        names = sorted({name_of(self.process.node), *self.directory().seat_names()})
        return await self.process.inquiries.ask_all(
            names, SUBJECT, question, timeout_s=SEATS_SECONDS
        )

    async def _ask_for_slice(self, worker: NodeName, subject: str, question: bytes) -> bytes | None:
        return await self.process.inquiries.ask(worker, subject, question, timeout_s=SEATS_SECONDS)

    def _refusals(self) -> dict[str, int]:
        counts, tokens = self._driver.counts, self._driver.verifier.counts
        return {
            "accept_failed": counts["accept_failed"],
            "turned_away": counts["turned_away"],
            "tokens_accepted": tokens["accepted"],
            "tokens_refused": tokens["checked"] - tokens["accepted"],
        }

    async def _open(self) -> str:
        port = await self._server.start()
        # Metrics go second. Otherwise their port could give way to the previous incarnation.
        if self._metrics is not None:
            self.process.metrics_url = await self.process.retry(self._metrics.start)
        return f"ws://{bracketed(self._public_host)}:{port}"
