"""Measures one seat's `Signals`, and logs when a zone, a machine or a clock is silent or back.

The work happens in a round every two seconds, outside the path of changes and heartbeats.
"""

import asyncio
import contextlib
import logging
import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final

import msgspec

from presence_actors.actors.directory import Directory, is_worker, seats_of
from presence_actors.actors.health.clock_offsets import least_offset_ms
from presence_actors.actors.health.environment import measure_environment
from presence_actors.actors.health.ray_contact import RayContact
from presence_actors.actors.health.survey import TIMEOUT_SECONDS, Survey, gather, survey_of
from presence_actors.actors.signals import RECENT_MS, Environment, PeerClock, Signals
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.views import ZoneView
from presence_actors.links.connection import LinkInfo
from presence_actors.links.inquiries import Inquiries
from presence_actors.runtime.clock import Clock

_log = logging.getLogger(__name__)

_ROUND_MS: Final = 2_000
_ENVIRONMENT_SECONDS: Final = 20.0
_START_SECONDS: Final = 0.5
_SUBJECT: Final = "clock"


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
        #: The counters at each of the latest rounds, oldest first.
        self._counted: deque[Mapping[str, int]] = deque([{}], maxlen=RECENT_MS // _ROUND_MS)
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
            environment=self._environment,
        )

    async def survey(self, *, digests: bool = False, timeout_s: float = TIMEOUT_SECONDS) -> Survey:
        """Ask all seats of the zone for their inspections."""
        directory = self._directory()
        names = _seats_in(directory)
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
        directory = self._directory()
        for zone in self.zones():
            if zone.zone not in directory.retired:
                self._log_silence("Zone", zone.zone, is_silent=zone.silent)
        # The worker of a node has the same clock and machine as its gateway.
        if is_worker(self._name) or not self._config.nodes:
            linked = [NodeName(link.name) for link in self._links() if link.open]
            await asyncio.gather(*map(self._read_clock, linked))
            self._log_machines(directory, linked)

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
            time = msgspec.msgpack.decode(answer or b"", type=_Time)
        except ValueError:
            return
        offset_ms = least_offset_ms(time.wall, before=before, after=self._clock.now().wall)
        self._peers[peer] = PeerClock(offset_ms, time.machine, time.process_id)
        is_off = abs(offset_ms) > self._config.knobs.drift_ms_max
        if not self._has_changed("Clock", peer, is_bad=is_off):
            return
        if is_off:
            _log.warning("ClockOff peer=%s offset_ms=%d", peer, offset_ms)
        else:
            _log.info("ClockBack peer=%s offset_ms=%d", peer, offset_ms)

    def _log_machines(self, directory: Directory, linked: Collection[NodeName]) -> None:
        """Log each other machine of the zone that has lost or regained its last link."""
        seats = _seats_in(directory)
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


def _seats_in(directory: Directory) -> list[NodeName]:
    return [one.name for one in directory.workers] + [one.name for one in directory.gateways]
