"""Connects a machine, its host and its peer links at one seat.

The path of a message: link hub -> frame -> messages -> `MessagesReceived` -> machine -> `Send` ->
frame -> link hub. Ray is not on this path, and this module does not import Ray.

The two seats of a node have a `SeatRuntime` each. Between them there is no link and no frame:
`Send` becomes `MessagesReceived` with the same objects.

A gateway dials no worker that a shared link leads to (`links.hub`). Injected faults name seats, so
a cluster that allows them shares no links.
"""

import asyncio
import logging
import os
import secrets
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from presence_actors.actors.directory import (
    Description,
    Directory,
    Fault,
    Inspection,
    LinkSample,
    Seat,
    actor_of,
    cluster_changed,
    is_same_cluster,
    is_worker,
    targets,
)
from presence_actors.actors.health.monitor import HealthMonitor, UsageMeter
from presence_actors.actors.health.survey import serve_inspections
from presence_actors.actors.settings import SERVICE, Settings
from presence_actors.actors.takeover_reports import SEAT_SUBJECT, SeatState
from presence_actors.config import parse_address
from presence_actors.core.effects import Dial, Report
from presence_actors.core.events import ClusterChanged, MessagesReceived, PeerLinked
from presence_actors.core.ids import NodeId, NodeName, mint_node_id, name_of, tagged, zone_of
from presence_actors.core.messages import PeerMessage
from presence_actors.errors import PresenceError, RemoteProtocolError
from presence_actors.links.certificates import LinkTls
from presence_actors.links.cluster_secret import fingerprint_of
from presence_actors.links.connection import LinkInfo
from presence_actors.links.faults import LinkFaults
from presence_actors.links.hub import LinkHub
from presence_actors.links.inquiries import Inquiries, is_inquiry
from presence_actors.links.link import LinkLimits
from presence_actors.runtime.clock import SystemClock, shift_wall
from presence_actors.runtime.tcp import is_loopback
from presence_actors.wire.peer import (
    SUBJECT,
    VERSIONS,
    Reporter,
    answer_question,
    decode_frame,
    encode_frame,
)

_log = logging.getLogger(__name__)

#: Delay between attempts to start. A port stays in use until the previous incarnation has exited.
_RETRY_SECONDS: Final = 0.25
#: How long a seat waits for the others' answers. A dead gateway takes all of it: workers relay.
SEATS_SECONDS: Final = 1.0
_PORT_LAST: Final = 65_535


ProcessEvent = MessagesReceived | ClusterChanged
HostEvent = ProcessEvent | PeerLinked


class Host(Protocol):
    """Drives the machine of this process."""

    def start(self) -> None:
        """Set the machine's timer."""
        ...

    def post(self, event: Any) -> None:  # noqa: ANN401  # `HostEvent`, at a gateway `ProcessEvent`
        """Pass an event to the machine."""
        ...

    def close(self) -> None:
        """Stop accepting events."""
        ...


class SeatRuntime:
    """Runs one incarnation at a seat: everything that the seat needs besides its machine.

    `node` is the id of this incarnation and `born` its start time. Create the machine with both,
    and call `drive` before `start`.

    Args:
        seat: The role and index.
        settings: The cluster's configuration and secrets.
        ray_node: The Ray node that this process runs on.
        link_host: The host that peer links listen on.
        limits: Timeouts and size limits of the links.
        versions: The versions of peer frames that this process speaks.
        on_broken: Called if the machine fails. By default the process exits, and is replaced.
        retries: Whether a failed step of the start is repeated. Otherwise its error is raised.
    """

    def __init__(
        self,
        *,
        seat: Seat,
        settings: Settings,
        ray_node: str,
        link_host: str,
        limits: LinkLimits | None = None,
        versions: range = VERSIONS,
        on_broken: Callable[[BaseException], None] | None = None,
        retries: bool = True,
    ) -> None:
        self.on_broken = on_broken or end_process
        self._retries = retries
        clock = SystemClock()
        self.born = clock.now()
        self.node = mint_node_id(
            seat.node_name, start_wall_ms=self.born.wall, random_64=tagged(secrets.randbits(64))
        )
        self._seat = seat
        self.ray_node = ray_node
        self._link_host = link_host
        self._host: Host | None = None
        self._inspect: Callable[[], object] = lambda: None
        self._faults = LinkFaults(seed=secrets.randbits(64)) if settings.config.faults else None
        config = settings.config
        is_worker = seat.role == "worker"
        self._hub = LinkHub(
            node=self.node,
            role=seat.role,
            cluster=SERVICE,
            secret=settings.link_secret.value,
            host=link_host,
            port=config.link_port + seat.index if is_worker and config.link_port else 0,
            shards=config.shards,
            horizon_ms=config.knobs.horizon_ms,
            # Each start draws that secret anew, and a rolling restart keeps it.
            launch=fingerprint_of(settings.zone_secret.value),
            on_frame=self._on_frame,
            on_link=self._on_link if is_worker else None,
            tls=_link_tls(settings, seat),
            trusts_network=config.trusted_network,
            limits=limits,
            faults=self._faults,
            clock=clock,
            versions=versions,
        )
        self._versions = versions
        self._seeds = [parse_address("join", text) for text in config.join] if is_worker else []
        #: The links to other zones that the machine has requested.
        self._remote = Dial({})
        #: {name: the other seat of this node}.
        self._paired: dict[str, SeatRuntime] = {}
        self._actor = actor_of(seat)
        self._directory = Directory()
        self._link_address: tuple[str, int] | None = None
        self._url: str | None = None
        #: Set by a gateway once it serves metrics.
        self.metrics_url: str | None = None
        self._usage = UsageMeter(self.born.wall)
        self._start_error: str | None = None
        #: Incarnations that sent an undecodable frame, so that each is logged only once.
        self._garbled: set[NodeId] = set()
        self.inquiries = Inquiries(
            seat.node_name,
            send=self._send_inquiry,
            workers=lambda: [entry.name for entry in self._directory.workers],
            first_number=secrets.randbits(48),
        )
        self.health = HealthMonitor(
            seat.node_name,
            machine=ray_node,
            inquiries=self.inquiries,
            links=self._hub.links,
            directory=self.directory,
            clock=clock,
            config=config,
        )
        self.health.key_files = [*settings.key_files.values()]
        if log_folder := config.logs or settings.default_log_folder:
            self.health.folders["log"] = log_folder

    def drive(self, host: Host, inspect: Callable[[], object]) -> None:
        """Set the machine's host, and the function that inspects the machine."""
        self._host = host
        self._inspect = inspect

    def pair_with(self, other: SeatRuntime) -> None:
        """Send to another seat of this event loop by reference, without a link. Pair both ways."""
        self._paired[name_of(other.node)] = other
        if self._seat.role == "worker" and self._faults is None:
            self._hub.carry(other._hub)  # the same class

    async def start(self, open_edge: Callable[[], Awaitable[str]] | None = None) -> None:
        """Listen for peers and then, on a gateway, for clients. Retry until both succeed.

        Args:
            open_edge: Starts the server for clients and returns its URL.
        """
        self._link_address = (self._link_host, await self.retry(self._hub.start))
        if self._host is not None:
            self._host.start()
        if open_edge is not None:
            self._url = await self.retry(open_edge)
        loop = type(asyncio.get_running_loop()).__module__.partition(".")[0]
        _log.info(
            "ActorStarted node=%s links=%s:%d url=%s loop=%s",
            self.node,
            *self._link_address,
            self._url,
            loop,
        )

    def set_directory(self, directory: Directory) -> int:
        """Apply a directory if it is newer. Return the current version."""
        if directory.version <= self._directory.version:
            return self._directory.version
        old, self._directory = self._directory, directory
        self._set_faults(old.faults, directory.faults)
        self._set_targets()
        changed = cluster_changed(directory)
        if not is_same_cluster(changed, cluster_changed(old)):
            self.post(changed)
        # Dial other zones only once there is a directory: the greeting lists this zone's workers.
        self._hub.set_seeds(self._seeds)
        return directory.version

    def post(self, event: HostEvent) -> None:
        """Pass an event to the machine."""
        if self._host is not None:
            self._host.post(event)

    def dial(self, effect: Dial) -> None:
        """Keep links to these workers of other zones, in addition to the links within the zone."""
        self._remote = effect
        self._set_targets()

    def _links(self) -> list[LinkInfo]:
        """Return the links, except closed ones to other zones that the layouts no longer need."""
        needed = {*self._remote.targets, *self._remote.awaited}
        zones = set(map(zone_of, needed))
        return [
            link
            for link in self._hub.links()
            if link.open or link.name in needed or zone_of(link.name) not in zones
        ]

    def report(self, effect: Report) -> None:
        """Log a problem that only an operator can fix."""
        _log.warning("%s sender=%s reason=%r", effect.event, effect.peer, effect.reason)

    def directory(self) -> Directory:
        """Return the current directory."""
        return self._directory

    def describe(self) -> Description:
        """Return this actor's identity, addresses and health, for the supervisor."""
        return Description(
            name=self._seat.node_name,
            node=self.node,
            role=self._seat.role,
            host=self.ray_node,
            process_id=os.getpid(),
            directory_version=self._directory.version,
            link_address=self._link_address,
            url=self._url,
            trouble=self._start_error,
            seeds=tuple(self._hub.seeds()),
            actor=self._actor,
            metrics_url=self.metrics_url,
        )

    def inspect(self, view: object = None) -> Inspection:
        """Return this actor's state, for operators and tests, by default with its whole view."""
        view = self._inspect() if view is None else view
        return Inspection(
            self.describe(),
            view,
            self._links(),
            self._own_faults(),
            certificate=self._hub.certificate(),
            signals=self.health.signals(),
            usage=self._usage.measure(view),
        )

    def sample_links(self) -> LinkSample:
        """Return the counters of the links. Unlike `inspect`, this does not involve the machine."""
        hits = 0 if self._faults is None else self._faults.hits
        return LinkSample(self.node, SystemClock().now().wall, self._hub.links(), hits)

    def send(self, to: NodeName, messages: list[PeerMessage]) -> None:
        """Send messages in one frame. Without a link they are dropped, which machines tolerate."""
        paired = self._paired.get(to)
        if paired is None:
            self._hub.send(to, encode_frame(messages, self._hub.version_of(to)))
            return
        event, faults = MessagesReceived(self.node, messages), self._faults
        if faults is not None and (faults.is_cut(to, "out") or faults.loses(to, "out")):
            faults.hits += 1
            return
        if faults is not None and (delay_ms := faults.delay_ms(to, "out")):
            faults.hits += 1
            asyncio.get_running_loop().call_later(delay_ms / 1_000, paired.post, event)
        else:
            paired.post(event)

    async def close(self) -> None:
        """Stop accepting events and close all links."""
        if self._host is not None:
            self._host.close()
        await self._hub.close()

    async def retry[Result](self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Repeat a step of the start until it succeeds, and report its error meanwhile."""
        while True:
            try:
                result = await attempt()
            except PresenceError as error:
                if not self._retries:
                    raise
                if self._start_error != str(error):
                    _log.error("StartFailed node=%s reason=%r", self.node, str(error))
                self._start_error = str(error)
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                self._start_error = None
                return result

    def _send_inquiry(self, to: NodeName, payload: bytes) -> bool:
        if (paired := self._paired.get(to)) is not None:
            paired.inquiries.receive(self._seat.node_name, payload)
            return True
        return self._hub.is_linked(to) and self._hub.send(to, payload)

    def _on_frame(self, sender: NodeId, payload: bytes) -> None:
        if is_inquiry(payload):
            self.inquiries.receive(name_of(sender), payload)
            return
        try:
            messages = decode_frame(payload, peer=sender, versions=self._versions)
        except RemoteProtocolError as error:
            if sender not in self._garbled:
                self._garbled.add(sender)
                _log.warning("FrameRefused sender=%s reason=%r", sender, str(error))
            return
        self.post(MessagesReceived(sender, messages))

    def _on_link(self, node: NodeId, is_open: bool, _reason: str) -> None:  # noqa: FBT001  # a callback
        # Includes workers of this zone: a new incarnation learns about other zones from them.
        if is_open and is_worker(node):
            self.post(PeerLinked(node))
        for gateway in self._paired.values() if is_worker(node) else ():
            gateway._set_targets()  # noqa: SLF001  # the same class

    def _set_targets(self) -> None:
        local = targets(self._directory, name=self._seat.node_name, role=self._seat.role)
        linked = {name: address for name, address in local.items() if name not in self._paired}
        linked = {name: at for name, at in linked.items() if not self._hub.is_shared(name)}
        remote = {
            str(name): (host, port)
            for name, (host, port) in self._remote.targets.items()
            if host and 0 < port <= _PORT_LAST  # Bad input from a zone must not crash the actor.
        }
        self._hub.set_targets({**remote, **linked})

    def _set_faults(self, old: tuple[Fault, ...], new: tuple[Fault, ...]) -> None:
        if self._faults is None:
            return
        before, after = (_by_peer(faults, self._seat.node_name) for faults in (old, new))
        for peer in sorted({*before, *after}):
            if before.get(peer) == after.get(peer):
                continue
            self._faults.heal(peer)
            if peer == self._seat.node_name:
                shift_wall(0)
            for fault in after.get(peer, []):
                self._apply(fault, peer)

    def _apply(self, fault: Fault, peer: NodeName) -> None:
        faults = self._faults
        outgoing = fault.source == self._seat.node_name
        if faults is None:
            return
        match fault.kind:
            case "cut":
                faults.cut(peer, "out" if outgoing else "in")
            case "delay" if outgoing:
                faults.delay(peer, fault.delay_ms, "out")
            case "loss" if outgoing:
                faults.loss(peer, fault.loss, "out")
            case "clock":
                shift_wall(-fault.delay_ms)
            case _:
                # Only the sender applies delay and loss. Otherwise they would count twice.
                pass

    def _own_faults(self) -> list[Fault]:
        own = _by_peer(self._directory.faults, self._seat.node_name)
        return [fault for peer in sorted(own) for fault in own[peer]]


class HostedSeat:
    """The methods that a worker and a gateway both offer to their actor and to `Cluster.ask`.

    Other releases call the public methods by name, also those of the subclasses.
    """

    def __init__(self, process: SeatRuntime) -> None:
        self.process = process

    def serve_inquiries(self, machine: Reporter, state: Callable[[], SeatState]) -> None:
        """Answer the other seats: for a survey, for the explanation of a status, for a takeover."""
        inquiries, clock = self.process.inquiries, SystemClock()
        serve_inspections(inquiries, self.report)
        inquiries.serve(SUBJECT, lambda body: answer_question(machine, body, clock.now()))
        inquiries.serve(SEAT_SUBJECT, lambda _body: msgspec.msgpack.encode(state()))

    async def start(self) -> None:
        """Listen for peers."""
        await self.process.start()

    async def close(self) -> None:
        """Release what `stop` has left, in a process that outlives the seat."""
        await self.process.close()

    def describe(self) -> Description:
        """Return this seat's identity, addresses and health."""
        return self.process.describe()

    def directory(self) -> Directory:
        """Return the current directory."""
        return self.process.directory()

    def set_directory(self, directory: Directory) -> int:
        """Apply a directory if it is newer. Return the current version."""
        return self.process.set_directory(directory)

    def inspect(self) -> Inspection:
        """Return this seat's state, for operators and tests."""
        return self.process.inspect()

    def sample_links(self) -> LinkSample:
        """Return the counters of this seat's links."""
        return self.process.sample_links()

    def report(self, *, digests: bool) -> Inspection:  # noqa: ARG002  # only workers have digests
        """Return this seat's state for a survey, at a cost that does not grow with its users."""
        return self.inspect()


def _link_tls(settings: Settings, seat: Seat) -> LinkTls | None:
    """Return a seat's use of a CA. A gateway links only within its zone, so it may need no key."""
    config = settings.config
    if not config.link_tls:
        return None
    needs_key = seat.role == "worker" or config.link_tls_inside or not is_loopback(config.link_host)
    return LinkTls(
        folder=Path(config.link_tls) if needs_key else None,
        zone_secret=settings.zone_secret.value,
        inside=config.link_tls_inside,
    )


def _by_peer(faults: tuple[Fault, ...], name: NodeName) -> dict[NodeName, list[Fault]]:
    """Return the faults that affect a node, grouped by peer."""
    result: dict[NodeName, list[Fault]] = {}
    for fault in faults:
        if name in (fault.source, fault.target):
            peer = fault.target if fault.source == name else fault.source
            result.setdefault(peer, []).append(fault)
    return result


def end_process(_error: BaseException) -> None:
    """Exit because the machine has failed. The actor is replaced, as after any crash.

    The host has already written the tail of the flight recorder to the log.
    """
    logging.shutdown()
    os._exit(1)


def exit_on_failure(task: asyncio.Task[None]) -> None:
    """Exit the process if this task fails, so that the actor never runs half broken."""

    def finished(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("TaskFailed name=%s", task.get_name(), exc_info=error)
            end_process(error)

    task.add_done_callback(finished)
