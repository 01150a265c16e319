"""Measures one seat's `Signals`, and logs when a zone, a machine or a clock is silent or back.

The work happens in a round every two seconds, outside the path of changes and heartbeats.
"""

import asyncio
import contextlib
import errno
import logging
import os
import platform
import resource
import shutil
import stat
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache, partial
from importlib import metadata
from pathlib import Path
from typing import Final

import msgspec
import psutil

from presence_actors.actors.directory import (
    RECENT_MS,
    Directory,
    Environment,
    FolderSpace,
    PeerClock,
    Signals,
    Usage,
    is_worker,
    seats_of,
)
from presence_actors.actors.health.scheduling import cpu_wait_ms, oom_score_adj, throttled_ms
from presence_actors.actors.health.survey import (
    TIMEOUT_SECONDS,
    Survey,
    gather,
    least_offset_ms,
    survey_of,
)
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, ShardId, zone_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.views import ReplicaView, WorkerView, ZoneView
from presence_actors.links.connection import LinkInfo
from presence_actors.links.inquiries import Inquiries
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.runtime.operator_files import judged_mode
from presence_actors.storage.other_zones import zones_in
from presence_actors.wire.peer import VERSION

_log = logging.getLogger(__name__)

#: The connection preface with an empty SETTINGS frame (RFC 9113, section 3.4).
_GREETING: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000040000000000")
_PROBE_SECONDS: Final = 2.0
#: A single failure may be a stall of the probing process.
_FAILURES_MIN: Final = 2
_ROUND_MS: Final = 2_000
#: With links to more seats than the first number, a round reads the second number of
#: their clocks. Otherwise these readings would be a third of a large zone's frames.
_SEATS_READ_MAX: Final = 32
_SEATS_PER_TURN: Final = 16
_ENVIRONMENT_SECONDS: Final = 20.0
_START_SECONDS: Final = 0.5
#: The span of `Signals.cpu_wait_share`.
_CPU_WAIT_MS: Final = 60_000
_SUBJECT: Final = "clock"
_BACKLOG_FILE: Final = Path("/proc/sys/net/core/somaxconn")
#: Inside a container, this folder describes the container's own control group.
_CONTROL_GROUP: Final = Path("/sys/fs/cgroup")
_TEMPORARY: Final = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108  # nothing is written there


class _Time(msgspec.Struct, frozen=True):
    wall: WallMs
    machine: str
    process_id: int


class HealthMonitor:
    """Watches the surroundings of one seat.

    Args:
        name: The seat's name.
        machine: The machine that the seat runs on.
        inquiries: The seat's inquiries.
        links: Returns the seat's peer links.
        directory: Returns the current directory.
        clock: The seat's clock.
        config: The configuration that the seat was started with.
    """

    def __init__(
        self,
        name: NodeName,
        *,
        machine: str,
        inquiries: Inquiries,
        links: Callable[[], list[LinkInfo]],
        directory: Callable[[], Directory],
        clock: Clock,
        config: ClusterConfig,
    ) -> None:
        self._name = name
        self._machine = machine
        self._inquiries = inquiries
        self._links = links
        self._directory = directory
        self._clock = clock
        self._config = config
        #: Sources that the seat's host sets: its counters of refusals, its view of other zones,
        #: the folders that it writes to by purpose, its files with keys, and its contact with Ray.
        self.counters: Callable[[], Mapping[str, int]] = dict
        self.zones: Callable[[], Iterable[ZoneView]] = tuple
        self.folders: dict[str, str] = {}
        self.key_files: list[str] = []
        self.ray: RayContact | None = None
        self._peers: dict[NodeName, PeerClock] = {}
        #: The incarnations that were linked in the last round, and where the next turn starts.
        self._linked: set[str | None] = set()
        self._turn = 0
        #: The counters at each of the latest rounds, oldest first.
        self._counted: deque[Mapping[str, int]] = deque([{}], maxlen=RECENT_MS // _ROUND_MS)
        #: (instant, `cpu_wait_ms`) at each of the latest rounds, oldest first.
        self._waited: deque[tuple[Instant, int]] = deque(maxlen=_CPU_WAIT_MS // _ROUND_MS + 1)
        self._environment: Environment | None = None
        #: (kind, name) of everything that the log has called silent or off, and not yet back.
        self._logged: set[tuple[str, str]] = set()
        inquiries.serve(_SUBJECT, self._tell_time, other_zones=True)

    def signals(self) -> Signals:
        """Return the signals that all seats have."""
        now, ray, before = self._clock.now(), self.ray, self._counted[0]
        grown = {name: count - before.get(name, 0) for name, count in self.counters().items()}
        return Signals(
            wall=now.wall,
            peers=dict(self._peers),
            recent={name: count for name, count in grown.items() if count > 0},
            ray_address="" if ray is None else ray.address,
            ray_silent_ms=0 if ray is None else ray.ray_silent_ms(now.instant),
            ray_has_token=ray is not None and ray.has_token,
            supervisor_silent_ms=0 if ray is None else ray.supervisor_silent_ms(now.instant),
            cpu_wait_share=self._cpu_wait_share(),
            environment=self._environment,
        )

    def _cpu_wait_share(self) -> float:
        """Divide by a whole span, so that a slow start alone is no lack of CPU."""
        if not self._waited:
            return 0.0
        (began, before_ms), (ended, after_ms) = self._waited[0], self._waited[-1]
        return (after_ms - before_ms) / max(ended - began, _CPU_WAIT_MS)

    async def survey(self, *, digests: bool = False, timeout_s: float = TIMEOUT_SECONDS) -> Survey:
        """Ask all seats of the zone for their inspections."""
        directory = self._directory()
        names = directory.seat_names()
        if not directory.version:
            names = [seat.node_name for seat in seats_of(self._config)]
        ask = partial(gather, self._inquiries, digests=digests, timeout_s=timeout_s)
        seats = await ask([self._name, *names])
        # A gateway that cannot open its port is linked, but not in the directory.
        links = (link for one in seats.values() if one for link in one.links if link.open)
        linked = {NodeName(one.name) for one in links if zone_of(one.name) == zone_of(self._name)}
        others = await ask(linked - {*seats})
        return survey_of(
            {**seats, **{name: one for name, one in others.items() if one}},
            source=self._name,
            wall=self._clock.now().wall,
            directory=directory,
            config=self._config,
        )

    async def run(self) -> None:
        """Measure until cancelled."""
        await asyncio.gather(self._run_rounds(), self._follow_environment())

    async def run_round(self) -> None:
        """Sample the counters, read the peers' clocks, and log what has changed."""
        self._counted.append(dict(self.counters()))
        if (waited_ms := cpu_wait_ms()) is not None:
            self._waited.append((self._clock.now().instant, waited_ms))
        directory = self._directory()
        for zone in self.zones():
            if zone.zone not in directory.retired:
                self._log_silence("Zone", zone.zone, is_silent=zone.silent)
        # The worker of a node has the same clock and machine as its gateway.
        if is_worker(self._name):
            linked = {NodeName(link.name): link.node for link in self._links() if link.open}
            await asyncio.gather(*map(self._read_clock, self._take_turn(linked)))
            self._log_machines(directory, linked)

    def _take_turn(self, linked: Mapping[NodeName, str | None]) -> list[NodeName]:
        """Return the peers whose clocks to read. New peers and wrong clocks wait for no turn."""
        before, self._linked = self._linked, set(linked.values())
        if len(linked) <= _SEATS_READ_MAX:
            return [*linked]
        # The two seats of a node are neighbours, so that their questions share a frame.
        names = sorted(linked, key=lambda name: (zone_of(name), name.partition("/")[2][1:]))
        self._turn = (self._turn + _SEATS_PER_TURN) % len(names)
        resting = {*[*names[self._turn :], *names[: self._turn]][_SEATS_PER_TURN:]}
        return [
            name
            for name, node in linked.items()
            if name not in resting or node not in before or ("Clock", name) in self._logged
        ]

    async def _run_rounds(self) -> None:
        while True:
            await asyncio.sleep(_ROUND_MS / 1_000)
            await self.run_round()

    async def _follow_environment(self) -> None:
        # The worker creates its folder as it starts.
        await asyncio.sleep(_START_SECONDS)
        while True:
            # A process without a free descriptor keeps its previous measurement.
            with contextlib.suppress(OSError):
                self._environment = await asyncio.to_thread(
                    measure_environment, self.folders, self.key_files
                )
            await asyncio.sleep(_ENVIRONMENT_SECONDS)

    def _tell_time(self, _body: bytes) -> bytes:
        return msgspec.msgpack.encode(_Time(self._clock.now().wall, self._machine, os.getpid()))

    async def _read_clock(self, peer: NodeName) -> None:
        before = self._clock.now().wall
        # The timeout allows for a slow link between zones.
        answer = await self._inquiries.ask(peer, _SUBJECT, timeout_s=_ROUND_MS / 1_000)
        try:
            told = msgspec.msgpack.decode(answer or b"", type=_Time)
        except ValueError:
            return
        offset_ms = least_offset_ms(told.wall, before=before, after=self._clock.now().wall)
        self._peers[peer] = PeerClock(offset_ms, told.machine, told.process_id)
        is_off = abs(offset_ms) > self._config.knobs.drift_ms_max
        if not self._has_changed("Clock", peer, is_bad=is_off):
            return
        if is_off:
            _log.warning("ClockOff peer=%s offset_ms=%d", peer, offset_ms)
        else:
            _log.info("ClockBack peer=%s offset_ms=%d", peer, offset_ms)

    def _log_machines(self, directory: Directory, linked: Collection[NodeName]) -> None:
        """Log each other machine of the zone that has lost or regained its last link."""
        seats = directory.seat_names()
        zone = zone_of(self._name)
        for name in [one for one in self._peers if zone_of(one) == zone and one not in seats]:
            del self._peers[name]
        machines = {name: peer.machine for name, peer in self._peers.items() if name in seats}
        alive = {self._machine, *(machines[name] for name in linked if name in machines)}
        for machine in sorted(set(machines.values())):
            self._log_silence("Machine", machine, is_silent=machine not in alive)

    def _log_silence(self, kind: str, name: str, *, is_silent: bool) -> None:
        if not self._has_changed(kind, name, is_bad=is_silent):
            return
        match kind, is_silent:
            case "Zone", True:
                _log.warning("ZoneSilent zone=%s", name)
            case "Zone", False:
                _log.info("ZoneBack zone=%s", name)
            case _, True:
                _log.warning("MachineSilent machine=%s", name)
            case _:
                _log.info("MachineBack machine=%s", name)

    def _has_changed(self, kind: str, name: str, *, is_bad: bool) -> bool:
        if is_bad == ((kind, name) in self._logged):
            return False
        self._logged ^= {(kind, name)}
        return True


# The contact with Ray's control service and the supervisor.


async def ray_answers(address: str, *, timeout_s: float) -> bool | None:
    """Return whether the control service at `HOST:PORT` runs; None without a free descriptor.

    A call through Ray's library blocks for minutes if the control service is gone, and an open port
    proves little: the kernel accepts connections for a stopped process too. The probe therefore
    sends the greeting of HTTP/2, which a running gRPC server answers at once, without a token.
    """
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(host.strip("[]"), int(port))
            try:
                writer.write(_GREETING)
                # A server that requires TLS closes the connection, which also takes a live process.
                with contextlib.suppress(ConnectionResetError):
                    await reader.read(1)
            finally:
                writer.transport.abort()
    except OSError as error:
        return None if error.errno in (errno.EMFILE, errno.ENFILE) else False
    except ValueError, OverflowError:
        return False
    return True


class RayContact:
    """Tracks one process's contact with the control service at `address`, and the supervisor."""

    def __init__(self, address: str, *, has_token: bool, clock: Clock | None = None) -> None:
        self.has_token = has_token
        self.address = address
        self._clock = clock or SystemClock()
        self._answered_at = self._supervised_at = self._clock.now().instant
        #: Failed probes since the latest answer.
        self._failures = 0

    def ray_silent_ms(self, instant: Instant) -> int:
        """Return how long the control service has been silent; 0 if it answers."""
        return instant - self._answered_at if self._failures >= _FAILURES_MIN else 0

    def supervisor_silent_ms(self, instant: Instant) -> int:
        """Return the time since the supervisor's latest call."""
        return instant - self._supervised_at

    def note_supervisor(self) -> None:
        """Record a call of the supervisor."""
        self._supervised_at = self._clock.now().instant

    def note_probe(self, *, answered: bool) -> None:
        """Record the result of a probe, and log a change."""
        if not answered:
            self._failures += 1
            if self._failures == _FAILURES_MIN:
                _log.warning("RaySilent address=%s", self.address)
            return
        if self._failures >= _FAILURES_MIN:
            _log.info("RayBack address=%s", self.address)
            # Ray needs time to restart a supervisor that ran on the head.
            self.note_supervisor()
        self._failures, self._answered_at = 0, self._clock.now().instant

    async def run(self) -> None:
        """Probe the control service until cancelled."""
        while True:
            pause = asyncio.sleep(_PROBE_SECONDS)
            probe = ray_answers(self.address, timeout_s=_PROBE_SECONDS)
            answered, _ = await asyncio.gather(probe, pause)
            if answered is not None:
                self.note_probe(answered=answered)


# Resources and totals, for the metrics.


class UsageMeter:
    """Measures one seat.

    A plain sum over the replicas would fall when a shard moves away. Prometheus would take that for
    a restart, and count all the rest again.
    """

    def __init__(self, started: int) -> None:
        self._started = started
        self._totals: Counter[str] = Counter()
        self._previous: dict[ShardId, Counter[str]] = {}

    def measure(self, view: object) -> Usage:
        """Return the usage of the seat whose machine has this view."""
        if isinstance(view, WorkerView):
            current = {one.shard: _counters(one) for one in view.replicas if _has_counted(one)}
            for shard, counters in current.items():
                previous = self._previous.get(shard, Counter())
                self._totals += counters - previous if previous <= counters else counters
            self._previous = current
        return Usage(
            started=self._started,
            cpu_ms=time.process_time_ns() // 1_000_000,
            cpu_wait_ms=cpu_wait_ms(),
            throttled_ms=throttled_ms(),
            memory_bytes=_memory_bytes(),
            totals=dict(self._totals),
        )


def _has_counted(replica: ReplicaView) -> bool:
    return bool(replica.deltas_refused or replica.notices)


def _counters(replica: ReplicaView) -> Counter[str]:
    counters = Counter(deltas_refused=replica.deltas_refused)
    if (notices := replica.notices) is not None:
        counters.update(delivered=notices.sent, failed=notices.failed)
        counters.update(triggers_fired=notices.triggers.fired)
    return counters


def _memory_bytes() -> int:
    try:
        return psutil.Process().memory_info().rss
    except OSError, psutil.Error:  # A gateway may have no descriptor left.
        return 0


# Versions and limits. Measuring them may block on a disk, so a seat does it in a thread.


def measure_environment(folders: Mapping[str, str], key_files: Iterable[str] = ()) -> Environment:
    """Return this process's environment, with the state of these folders and files."""
    free_bytes, total_bytes = memory()
    backlog_max = None
    with contextlib.suppress(OSError, ValueError):
        backlog_max = int(_BACKLOG_FILE.read_text())
    return Environment(
        release=_version("presence-actors"),
        ray=_version("ray"),
        python=platform.python_version(),
        protocol=VERSION,
        descriptors_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        backlog_max=backlog_max,
        memory_free_bytes=free_bytes,
        memory_total_bytes=total_bytes,
        folders={purpose: _space(path) for purpose, path in folders.items()},
        key_files=modes_of(key_files),
        has_temporary_data="data" in folders and is_in_temp_folder(Path(folders["data"])),
        data_file_system=_file_system_of(Path(folders["data"])) if "data" in folders else "",
        niceness=os.getpriority(os.PRIO_PROCESS, 0),
        oom_score_adj=oom_score_adj(),
        has_memory_monitor=os.environ.get("RAY_memory_monitor_refresh_ms") != "0",  # noqa: SIM112
    )


def _file_system_of(folder: Path) -> str:
    kinds = {Path(one.mountpoint): one.fstype for one in psutil.disk_partitions(all=True)}
    real = folder.resolve()
    return next((kinds[one] for one in (real, *real.parents) if one in kinds), "")


def is_in_temp_folder(folder: Path, roots: Iterable[str] = _TEMPORARY) -> bool:
    """Return whether a folder is in a temporary one of the system, or in Ray's."""
    real, temporary = folder.resolve(), {Path(root).resolve() for root in roots}
    return any(
        one in temporary or os.path.lexists(one / "session_latest") for one in (real, *real.parents)
    )


def modes_of(paths: Iterable[str]) -> dict[str, int]:
    """Return the `judged_mode` of those paths that exist."""
    modes: dict[str, int] = {}
    for path in paths:
        with contextlib.suppress(OSError):
            modes[path] = judged_mode(Path(path).stat())
    return modes


def memory(control_group: Path = _CONTROL_GROUP) -> tuple[int, int]:
    """Return the free and the total memory of the machine, or of the container if it has less."""
    machine = psutil.virtual_memory()
    # Without a limit, the file is missing or says `max`.
    with contextlib.suppress(OSError, ValueError, KeyError):
        limit = int((control_group / "memory.max").read_text())
        used = dict(map(str.split, (control_group / "memory.stat").read_text().splitlines()))
        return min(machine.available, limit - int(used["anon"])), min(machine.total, limit)
    return machine.available, machine.total


@cache
def _version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return "unknown"


def _space(path: str) -> FolderSpace:
    try:
        usage, mode = shutil.disk_usage(path), stat.S_IMODE(Path(path).stat().st_mode)
    except OSError as error:
        return FolderSpace(path=path, trouble=error.strerror)
    return FolderSpace(
        path=path,
        trouble=None if os.access(path, os.W_OK) else "Not writable",
        free_bytes=usage.free,
        total_bytes=usage.total,
        mode=mode,
        zones=zones_in(Path(path)),
    )
