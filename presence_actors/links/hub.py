"""Manages all links of one process: listens, dials, and sends frames by node name.

There is one open link per node name. A new link replaces the existing one, since only the new one
is known to be alive at both ends. However, an older incarnation cannot replace a newer one that is
linked.

The two seats of a node have a hub each. A gateway and a worker without a link of their own use the
*shared* link between the workers of their nodes, if both of these have named their gateway in the
handshake. The frames of both seats in one tick then take one write.

A link beyond loopback uses TLS. A hub that trusts the network dials without, but uses TLS if its
peer insists, so that processes of both kinds link while a rolling restart changes that option.

New certificates apply to new links. An open link is closed, and so dialled again, only when the
peer's certificate expires or a CA is removed from the bundle.
"""

import asyncio
import logging
import random
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.errors import ConfigError, UsageError
from presence_actors.links.certificates import (
    CertificateFolder,
    CertificateInfo,
    LinkTls,
    self_signed_contexts,
)
from presence_actors.links.connection import LinkConnection, LinkInfo, SeedInfo
from presence_actors.links.faults import LinkFaults
from presence_actors.links.handshake import NONCE_SIZE, PLAIN, LinkIdentity, Side
from presence_actors.links.link import (
    DATA,
    FROM_PARTNER,
    TO_PARTNER,
    LinkClosed,
    LinkLimits,
    LinkMachine,
    LinkPeer,
)
from presence_actors.links.patience import Patience
from presence_actors.links.tls import TlsContexts
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.runtime.tcp import is_loopback
from presence_actors.wire.peer import VERSIONS

#: Pauses vary by this fraction, so that nodes that lose a peer together do not retry together.
_JITTER = 0.2


class Dialer:
    """Dials one address until stopped.

    A target is a node name with an address, or a *seed*, which is only an address. A seed's name is
    learnt in the handshake. The dialer is idle while any link with that name is open.

    Args:
        name: The expected node name; None for a seed.
        address: Host and port.
        make_connection: Creates the connection for an attempt; with `encrypts`, one with TLS.
        unlinked: Returns once no link with the given name is open, in either direction.
        report: Called with the code and reason of a failed attempt.
        limits: Connect timeout and retry intervals.
        rng: Randomness for the jitter.
        faults: Injected faults. A partition makes attempts time out.
    """

    def __init__(
        self,
        name: str | None,
        address: tuple[str, int],
        *,
        make_connection: Callable[..., LinkConnection],
        unlinked: Callable[[str], Awaitable[None]],
        report: Callable[[str, str], None],
        limits: LinkLimits,
        rng: random.Random,
        faults: LinkFaults | None,
    ) -> None:
        #: The target's name. For a seed, the name of the last peer reached.
        self.name = name
        self.address = address
        self.is_seed = name is None
        #: The code and reason of the latest failure.
        self.failure: tuple[str, str] | None = None
        self._make_connection = make_connection
        self._unlinked = unlinked
        self._report = report
        self._limits = limits
        self._rng = rng
        self._faults = faults
        self._connection: LinkConnection | None = None
        #: How the latest attempt ended, if it connected.
        self._closed: LinkClosed | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def peer_name(self) -> str | None:
        """The name of this dialer's current or last peer."""
        peer = self._connection.peer if self._connection is not None else None
        return self.name if peer is None else peer.name

    def start(self) -> None:
        """Start dialling."""
        name = f"dial {self.name or self.address}"
        self._task = asyncio.get_running_loop().create_task(self._run(), name=name)

    def stop(self) -> None:
        """Stop dialling; the link that this dialer made stays open."""
        if self._task is not None:
            self._task.cancel()

    def close(self, reason: str) -> None:
        """Stop dialling, and end the link that this dialer made."""
        self.stop()
        if self._connection is not None:
            self._connection.close("closing", reason)

    async def _run(self) -> None:
        while True:
            if self.name is not None:
                await self._unlinked(self.name)
            if self._was_reached():
                # The peer may also dial this node by name. If both dialled at the same moment, each
                # new link would replace the other.
                await self._pause()
                await self._unlinked(str(self.name))
            await self._attempt(encrypts=False)
            if self._closed is not None and self._closed.code == PLAIN:
                await self._attempt(encrypts=True)
            if not self._was_reached():
                await self._pause()

    def _was_reached(self) -> bool:
        """Return whether this is a seed that has been reached at least once."""
        return self.is_seed and self.name is not None

    async def _pause(self) -> None:
        pause_ms = self._pause_ms() * self._rng.uniform(1 - _JITTER, 1 + _JITTER)
        await asyncio.sleep(pause_ms / 1000)

    async def _attempt(self, *, encrypts: bool) -> None:
        self._closed = None
        if self._faults is not None and self._faults.blocks_connecting(self.name):
            self._faults.hits += 1
            await asyncio.sleep(self._limits.connect_ms / 1000)
            self._fail("unreachable", self._timed_out())
            return
        connection = self._make_connection(encrypts=encrypts)
        self._connection = connection
        host, port = self.address
        try:
            await connection.connect(host, port)
        except asyncio.CancelledError:
            connection.abandon()
            raise
        except TimeoutError:
            connection.abandon()
            self._fail("unreachable", self._timed_out())
        # A host name that cannot be encoded raises UnicodeError.
        except (OSError, UnicodeError) as error:
            self._fail("unreachable", f"{host}:{port}: {error}")
        else:
            await self._follow(connection)
        finally:
            self._connection = None

    async def _follow(self, connection: LinkConnection) -> None:
        """Wait for a connection to end and record the outcome."""
        await connection.ended.wait()
        closed = self._closed = connection.closed
        if connection.peer is not None:
            # Only "superseded" is a lasting failure: a newer incarnation has this node's name.
            lasting = closed is not None and closed.by_peer and closed.code == "superseded"
            self.failure = (closed.code, closed.reason) if closed is not None and lasting else None
            self.name = connection.peer.name
        elif closed is not None and closed.code != PLAIN:
            self._fail(closed.code, closed.reason)

    def _fail(self, code: str, reason: str) -> None:
        self.failure = (code, reason)
        self._report(code, reason)

    def _pause_ms(self) -> int:
        closed = self._closed
        if closed is not None and closed.by_peer and closed.code == "superseded":
            # While the newer incarnation is linked, every attempt opens and closes immediately.
            return self._limits.superseded_retry_ms
        return self._limits.seed_retry_ms if self._was_reached() else self._limits.retry_ms

    def _timed_out(self) -> str:
        host, port = self.address
        return f"{host}:{port}: no connection within {self._limits.connect_ms} ms"


_log = logging.getLogger(__name__)

#: The number of distinct refusals remembered to deduplicate the log. The oldest is evicted.
_REFUSALS_LOGGED_MAX = 64
#: The same refusal is logged again after this interval.
_LOG_AGAIN_MS = 600_000
_PORT_LAST = 65_535


class _Traffic:
    """Counters for one node name, across all its links and incarnations."""

    __slots__ = (
        "bytes_dropped",
        "bytes_in",
        "bytes_out",
        "dropped",
        "failure",
        "frames_in",
        "frames_out",
        "since",
    )

    def __init__(self) -> None:
        self.bytes_in = 0
        self.bytes_out = 0
        self.frames_in = 0
        self.frames_out = 0
        self.dropped = 0
        self.bytes_dropped = 0
        self.since: WallMs | None = None
        #: (code, reason) of the latest failure since the link last opened. Logged once per code.
        self.failure: tuple[str, str] | None = None


class LinkHub:
    """Manages the links of one process.

    Args:
        node: This process's id, `zone/name/incarnation`.
        role: `worker` or `gateway`.
        cluster: The cluster's name; both ends of a link must agree.
        secret: The encoded `ClusterSecret`, at least 16 bytes.
        shards: The number of shards. A peer with another number is refused; 0 skips the check.
        horizon_ms: Likewise, `Knobs.horizon_ms`.
        launch: Tells this start of the zone from another zone of its name (`check_namesakes`).
        host: The address to listen on.
        port: The port to listen on; 0 picks a free port.
        on_frame: Called with (node, payload) for each frame. It must not raise or block.
        on_link: Called with (node, is_open, reason) when a link opens or closes.
        tls: The zone's use of certificates from a CA; None if it has none.
        trusts_network: Whether links beyond loopback may be plain.
        limits: Timeouts and size limits.
        faults: Faults to inject; only with a loopback `host`.
        rng: Randomness for the reconnect jitter.
        clock: The time source.
        versions: The versions of peer frames that this process speaks.

    Raises:
        ConfigError: An argument is invalid.
    """

    def __init__(  # noqa: PLR0913  # a hub is made once per process, from configuration
        self,
        *,
        node: NodeId,
        role: str,
        cluster: str,
        secret: bytes,
        host: str,
        port: int,
        shards: int = 0,
        horizon_ms: int = 0,
        launch: str = "",
        on_frame: Callable[[NodeId, bytes], None],
        on_link: Callable[[NodeId, bool, str], None] | None = None,
        tls: LinkTls | None = None,
        trusts_network: bool = False,
        limits: LinkLimits | None = None,
        faults: LinkFaults | None = None,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        versions: range = VERSIONS,
    ) -> None:
        self._limits = limits or LinkLimits()
        self._limits.check()
        if faults is not None and not is_loopback(host):
            raise ConfigError("links.faults", host, "are only for a hub that listens on loopback")
        self._identity = LinkIdentity(
            cluster=cluster,
            node=node,
            role=role,
            secret=secret,
            shards=shards,
            horizon_ms=horizon_ms,
            launch=launch,
            zone_secret=None if tls is None else tls.zone_secret,
            tls_inside=tls is not None and tls.inside,
            versions=versions,
        )
        self._trusts_network = trusts_network
        self._tls_folder = None if tls is None else tls.folder
        self._certificates: CertificateFolder | None = None
        self._reloading: asyncio.Task[None] | None = None
        self.node = node
        self._name = name_of(node)
        self._host = host
        self._port = port
        self._on_frame = on_frame
        self._on_link = on_link
        self._faults = faults
        self._rng = rng or random.Random()  # noqa: S311  # only for jitter
        self._clock: Clock = clock or SystemClock()
        self._patience = Patience()
        self._server: asyncio.Server | None = None
        self._dialers: dict[str, Dialer] = {}
        self._seed_dialers: dict[tuple[str, int], Dialer] = {}
        #: Addresses to dial without an expected name.
        self._seeds: list[tuple[str, int]] = []
        self._targets: dict[str, tuple[str, int]] = {}
        #: All connections that still have a socket.
        self._connections: set[LinkConnection] = set()
        #: The open link of each name.
        self._links: dict[str, LinkConnection] = {}
        #: {name: the open shared link that leads there}, and the hub of a worker's gateway.
        self._shared: dict[str, LinkConnection] = {}
        self._partner: LinkHub | None = None
        self._traffic: dict[str, _Traffic] = {}
        #: {(host or node name, code): when it was logged}, oldest first.
        self._refusals_logged: dict[tuple[str, str], Instant] = {}
        self._started = False
        self._closed = False

    def carry(self, gateway: LinkHub) -> None:
        """Share this worker's links with the gateway in its process. Call this before `start`."""
        self._partner, self._identity.partner = gateway, gateway.node

    async def start(self) -> int:
        """Start listening and dialling, and return the bound port.

        Raises:
            ConfigError: The address is in use or not local, or the certificate is unfit.
        """
        if self._tls_folder is not None:
            self._certificates = CertificateFolder(self._tls_folder, zone_of(self._name))
        try:
            self._server = await asyncio.get_running_loop().create_server(
                lambda: self._make_connection(None, Side.LISTENER), self._host, self._port
            )
            self._port = int(self._server.sockets[0].getsockname()[1])
        except OSError as error:
            raise ConfigError(
                "links.port",
                f"{self._host}:{self._port}",
                f"cannot be listened on ({error.strerror}); free it or choose another",
            ) from error
        self._started = True
        if self._certificates is not None:
            self._reloading = asyncio.create_task(self._reload(self._certificates))
        for name, address in self._targets.items():
            self._dial(name, address)
        for address in self._seeds:
            self._dial_seed(address)
        return self._port

    def set_targets(self, targets: Mapping[str, tuple[str, int]]) -> None:
        """Keep these nodes connected, and stop dialling all others.

        A target is redialled if its address changes. A removed target's link is closed if this side
        dialled it. May be called before `start`.

        Raises:
            UsageError: A target has this node's own name or an invalid address.
        """
        for name, (host, port) in targets.items():
            if name == self._name:
                raise UsageError(
                    f"{name} is this node itself", remedy="leave it out of the targets"
                )
            if not host or not 0 < port <= _PORT_LAST:
                raise UsageError(f"{name} cannot be dialled at {host!r}:{port}")
        if self._closed:
            return
        old, self._targets = self._targets, dict(targets)
        if not self._started:
            return
        for name in old:
            if self._targets.get(name) != old[name]:
                reason = "its address changed" if name in self._targets else "target removed"
                self._dialers.pop(name).close(reason)
        for name, address in self._targets.items():
            if name not in self._dialers:
                self._dial(name, address)

    def set_seeds(self, addresses: Collection[tuple[str, int]]) -> None:
        """Dial these addresses without expecting a name, and stop dialling all other seeds.

        A seed is not dialled while its last peer is linked. Open links stay open. May be called
        before `start`.

        Raises:
            UsageError: An address is invalid.
        """
        for host, port in addresses:
            if not host or not 0 < port <= _PORT_LAST:
                raise UsageError(f"a seed cannot be dialled at {host!r}:{port}")
        if self._closed:
            return
        self._seeds = list(dict.fromkeys(addresses))
        if not self._started:
            return
        for address in [one for one in self._seed_dialers if one not in self._seeds]:
            self._seed_dialers.pop(address).stop()
        for address in self._seeds:
            if address not in self._seed_dialers:
                self._dial_seed(address)

    def send(self, to: str, payload: bytes) -> bool:
        """Queue one frame for the node with this name. Never block or raise.

        Return False and count a drop if there is no open link, its queue is full, or the frame is
        too long. True does not guarantee delivery.
        """
        traffic = self._traffic_of(to)
        link, kind = self._links.get(to), DATA
        if link is None:
            link, kind = self._shared.get(to), TO_PARTNER if self._partner else FROM_PARTNER
        if link is None or not link.send(payload, kind):
            traffic.dropped += 1
            traffic.bytes_dropped += len(payload)
            return False
        traffic.frames_out += 1
        traffic.bytes_out += len(payload)
        return True

    def is_linked(self, name: str) -> bool:
        """Return whether there is an open link to the node with this name."""
        return name in self._links or name in self._shared

    def is_shared(self, name: str) -> bool:
        """Return whether a shared link leads to the node with this name."""
        return name in self._shared

    def version_of(self, name: str) -> int:
        """Return the version for frames to a node: that of its link, or else the newest."""
        link = self._links.get(name) or self._shared.get(name)
        if link is None or link.peer is None:
            return self._identity.versions[-1]
        return link.peer.version

    def links(self) -> list[LinkInfo]:
        """Return every peer that is linked, is dialled or was sent to, sorted by name."""
        names = sorted({*self._targets, *self._links, *self._shared, *self._traffic})
        return [self._info(name) for name in names]

    def seeds(self) -> list[SeedInfo]:
        """Return the state of each address given to `set_seeds`."""
        return [self._seed_info(address) for address in self._seeds]

    def certificate(self) -> CertificateInfo | None:
        """Return the state of the certificate, or None if this process has none."""
        return None if self._certificates is None else self._certificates.inspect()

    async def close(self) -> None:
        """Stop listening and dialling, close all links, and wait for the sockets to close."""
        if self._closed:
            return
        self._closed = True
        if self._server is not None:
            self._server.close()
        if self._reloading is not None:
            self._reloading.cancel()
        for dialer in (*self._dialers.values(), *self._seed_dialers.values()):
            dialer.close("this node is closing")
        self._dialers.clear()
        self._seed_dialers.clear()
        waiting = [connection.gone.wait() for connection in self._connections]
        for connection in list(self._connections):
            connection.close("closing", "this node is closing")
        try:
            async with asyncio.timeout(self._limits.connect_ms / 1000):
                await asyncio.gather(*waiting)
        except TimeoutError:
            left = list(self._connections)
            for connection in left:
                connection.abort()
            await asyncio.gather(*(connection.gone.wait() for connection in left))
        if self._server is not None:
            await self._server.wait_closed()

    # `ConnectionOwner` callbacks.

    def connected(self, connection: LinkConnection) -> None:
        """Register a new socket, and refuse it if too many handshakes are in progress."""
        self._connections.add(connection)
        if self._closed:
            connection.abort()
        elif connection.incoming:
            handshakes = sum(one.incoming and one.peer is None for one in self._connections)
            if handshakes > self._limits.handshakes_max:
                connection.close("busy", f"{handshakes} handshakes are under way; try again")

    def link_opened(self, connection: LinkConnection, peer: LinkPeer) -> None:
        """Register an authenticated link, replacing an earlier one with the same name."""
        old = self._links.get(peer.name)
        if old is not None and old.peer is not None:
            if is_newer(old.peer.node, than=peer.node):
                connection.close(
                    "superseded",
                    f"{old.peer.node}, a newer incarnation of the same name, is linked",
                )
                return
            old.close("replaced", f"{peer.node} has reconnected")
        self._links[peer.name] = connection
        self._note_partners(connection, peer)
        self._note_state(peer.name, None)
        address = connection.remote_address
        _log.info(
            "LinkOpened peer=%s address=%s version=%d tls=%s",
            peer.node,
            address,
            peer.version,
            connection.tls is not None,
        )
        if self._on_link is not None:
            self._on_link(peer.node, True, "open")  # noqa: FBT003  # the caller's signature

    def frame_arrived(self, connection: LinkConnection, payload: bytes, kind: int) -> None:
        """Pass a received frame to the seat that it is for."""
        peer = connection.peer
        if peer is None:
            return
        if kind == DATA:
            self.deliver(peer.node, payload)
        elif kind == FROM_PARTNER and peer.partner is not None:
            self.deliver(peer.partner, payload)
        elif self._partner is not None:
            self._partner.deliver(peer.node, payload)

    def link_closed(self, connection: LinkConnection, closed: LinkClosed) -> None:
        """Unregister a closed link, or log a failed handshake."""
        peer = connection.peer
        reason = f"{closed.code}: {closed.reason}"
        if peer is None:
            if connection.incoming and closed.code not in ("gone", "closing"):
                # Keyed by host, since an unauthenticated peer can claim any name.
                host = connection.remote_address.rpartition(":")[0]
                self._log_refusal(host, connection.remote_address, closed)
            return
        if self._links.get(peer.name) is not connection:
            self._log_refusal(peer.name, connection.remote_address, closed)
            return
        del self._links[peer.name]
        self._note_state(peer.name, closed)
        self._note_partners(connection, peer)
        _log.info("LinkClosed peer=%s reason=%r", peer.node, reason)
        if self._on_link is not None:
            self._on_link(peer.node, False, reason)  # noqa: FBT003  # the caller's signature

    def disconnected(self, connection: LinkConnection) -> None:
        """Unregister a closed socket."""
        self._connections.discard(connection)

    # For this hub, and for the hub that carries it.

    def deliver(self, sender: NodeId, payload: bytes) -> None:
        """Count a received frame and pass it to `on_frame`."""
        traffic = self._traffic_of(name_of(sender))
        traffic.frames_in += 1
        traffic.bytes_in += len(payload)
        self._on_frame(sender, payload)

    def note_shared(self, name: str, link: LinkConnection) -> None:
        """Record that the shared link to a name has opened or closed."""
        if link.closed is None:
            self._shared[name] = link
        else:
            self._shared.pop(name, None)
        if name not in self._links:
            self._note_state(name, link.closed)

    # Internals.

    def _note_partners(self, link: LinkConnection, peer: LinkPeer) -> None:
        if self._partner is not None and peer.partner is not None:
            self.note_shared(name_of(peer.partner), link)
            self._partner.note_shared(peer.name, link)

    def _note_state(self, name: str, closed: LinkClosed | None) -> None:
        traffic = self._traffic_of(name)
        traffic.since = self._clock.now().wall
        traffic.failure = (
            None if closed is None or name in self._shared else (closed.code, closed.reason)
        )

    def _peers_in_other_zones(self) -> list[LinkPeer]:
        peers = (link.peer for link in self._links.values() if link.peer is not None)
        return [peer for peer in peers if zone_of(peer.node) != zone_of(self._name)]

    def _make_connection(
        self, dialled: str | None, side: Side, *, encrypts: bool = False
    ) -> LinkConnection:
        machine = LinkMachine(
            identity=self._identity,
            side=side,
            expected=None if dialled is None else NodeName(dialled),
            nonce=secrets.token_bytes(NONCE_SIZE),
            limits=self._limits,
            linked=self._peers_in_other_zones,
        )
        return LinkConnection(
            machine=machine,
            owner=self,
            clock=self._clock,
            limits=self._limits,
            patience=self._patience,
            dialled=dialled,
            incoming=side is Side.LISTENER,
            faults=self._faults,
            contexts=self._tls_contexts,
            encrypts=encrypts or self._identity.needs_tls(dialled),
            trusts_network=self._trusts_network,
        )

    def _tls_contexts(self) -> TlsContexts:
        if self._certificates is None:
            return self_signed_contexts()
        return self._certificates.credentials.contexts

    async def _reload(self, certificates: CertificateFolder) -> None:
        """Follow the files of the certificate, and close the links that they no longer back."""
        while True:
            await asyncio.sleep(self._limits.certificate_poll_ms / 1000)
            await asyncio.to_thread(certificates.reload)
            trusted, wall = certificates.credentials.contexts.authorities, self._clock.now().wall
            for link in list(self._links.values()):
                if link.tls is None or link.tls.peer is None:
                    continue
                if link.tls.peer.expires < wall:
                    link.close("closing", "the certificate that opened this link has expired")
                elif not link.tls.authorities <= trusted:
                    link.close("closing", f"{self._name} has stopped trusting a CA")

    def _dial(self, name: str, address: tuple[str, int]) -> None:
        dialer = Dialer(
            name,
            address,
            make_connection=partial(self._make_connection, name, Side.DIALER),
            unlinked=self._unlinked,
            report=lambda code, reason: self._report(name, code, reason),
            limits=self._limits,
            rng=self._rng,
            faults=self._faults,
        )
        self._dialers[name] = dialer
        dialer.start()

    def _dial_seed(self, address: tuple[str, int]) -> None:
        logged: set[str] = set()

        def report(code: str, reason: str) -> None:
            # Log each kind of failure only once, since a seed may be down for hours.
            if code not in logged:
                logged.add(code)
                host, port = address
                _log.warning(
                    "SeedRefused address=%s:%s code=%s reason=%r", host, port, code, reason
                )

        dialer = Dialer(
            None,
            address,
            make_connection=partial(self._make_connection, None, Side.DIALER),
            unlinked=self._unlinked,
            report=report,
            limits=self._limits,
            rng=self._rng,
            faults=self._faults,
        )
        self._seed_dialers[address] = dialer
        dialer.start()

    async def _unlinked(self, name: str) -> None:
        while (link := self._links.get(name)) is not None:
            await link.ended.wait()

    def _report(self, name: str, code: str, reason: str) -> None:
        """Record a failed attempt. Log it only if the code has changed."""
        traffic = self._traffic_of(name)
        if traffic.failure is None or traffic.failure[0] != code:
            _log.warning("LinkRefused peer=%s code=%s reason=%r", name, code, reason)
        traffic.failure = (code, reason)

    def _log_refusal(self, source: str, address: str, closed: LinkClosed) -> None:
        """Log a refused connection, unless the same source and code were logged recently."""
        key = (source, closed.code)
        now = self._clock.now().instant
        logged = self._refusals_logged.pop(key, None)
        if logged is not None and now - logged < _LOG_AGAIN_MS:
            self._refusals_logged[key] = logged
            return
        if len(self._refusals_logged) >= _REFUSALS_LOGGED_MAX:
            del self._refusals_logged[next(iter(self._refusals_logged))]
        self._refusals_logged[key] = now
        _log.warning(
            "LinkRefused from=%s address=%s code=%s reason=%r",
            source,
            address,
            closed.code,
            closed.reason,
        )

    def _traffic_of(self, name: str) -> _Traffic:
        traffic = self._traffic.get(name)
        if traffic is None:
            traffic = self._traffic[name] = _Traffic()
        return traffic

    def _seed_info(self, address: tuple[str, int]) -> SeedInfo:
        dialer = self._seed_dialers.get(address)
        name = dialer.peer_name if dialer is not None else None
        if name in self._links:
            return SeedInfo(address=address, name=name, open=True)
        code, reason = dialer.failure or ("", "") if dialer is not None else ("", "")
        return SeedInfo(address=address, name=name, open=False, code=code, trouble=reason)

    def _info(self, name: str) -> LinkInfo:
        link = self._links.get(name) or self._shared.get(name)
        peer = link.peer if link is not None else None
        if peer is not None and peer.partner is not None and name != peer.name:
            peer = LinkPeer(
                peer.partner, "gateway", peer.version, peer.keys, None, peer.can_encrypt
            )
        traffic = self._traffic.get(name) or _Traffic()
        return LinkInfo(
            name=name,
            node=peer.node if peer is not None else None,
            role=peer.role if peer is not None else None,
            open=link is not None,
            direction="out" if name in self._targets else "in",
            rtt_ms=link.rtt_ms if link is not None else None,
            queued_bytes=link.queued_bytes if link is not None else 0,
            bytes_in=traffic.bytes_in,
            bytes_out=traffic.bytes_out,
            frames_in=traffic.frames_in,
            frames_out=traffic.frames_out,
            dropped=traffic.dropped,
            bytes_dropped=traffic.bytes_dropped,
            writes=self._links[name].writes if name in self._links else 0,
            since=traffic.since,
            trouble=": ".join(traffic.failure) if traffic.failure is not None else None,
            encrypted=link is not None and link.tls is not None,
            can_encrypt=peer is not None and peer.can_encrypt,
            version=peer.version if peer is not None else None,
            keys=peer.keys if peer is not None else (),
        )
