"""The testbed of `--on hosts`: each site is a machine of its own.

A system runs as in production, without injected faults. The devices have a further machine,
which no fault affects.
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from multiprocessing import resource_tracker
from pathlib import Path
from typing import Final

from presence_actors.config import Knobs
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.real.boot import why_unbootable
from presence_actors.lab.experiments.real.deployment import Deployment
from presence_actors.lab.experiments.real.devices import Gateways
from presence_actors.lab.experiments.real.network import Machine, Network, why_unavailable
from presence_actors.lab.experiments.real.packet_relay import PacketRelay
from presence_actors.lab.experiments.real.player import Testbed
from presence_actors.lab.experiments.real.zones import Place, running_zones
from presence_actors.lab.experiments.schedule import (
    Form,
    Layout,
    Progress,
    Schedule,
    SiteFault,
    SiteFaultKind,
    impairments,
    site_name,
)
from presence_actors.lab.experiments.topologies import faults_of, layout_of

#: The forms in which a site of ours is a machine with one node.
_DEPLOYED: Final = (Form.MACHINES, Form.NODES)
#: What two cores can carry of ours: in those forms, and if each site is a zone.
_MACHINES_MAX: Final = 6
_ZONES_MAX: Final = 3
_PORT: Final = 4000
_LINK_PORT: Final = 4050

#: Linux has one wall clock for all namespaces, so each Python process of a zone shifts its own.
_SITECUSTOMIZE: Final = """\
from presence_actors.runtime.clock import shift_wall

shift_wall({ahead_ms})
"""


def why_left_out(experiment: Experiment) -> str | None:
    """Return why this host cannot run an experiment on machines, with the remedy, or None."""
    layout, faults = layout_of(experiment), faults_of(experiment)
    kinds = {fault.kind for fault in faults}
    if experiment.skew_ms and (experiment.systems or layout.form in _DEPLOYED):
        return "machines share their clock; leave out --skew"
    if experiment.systems and (SiteFaultKind.CLIENT_CUT in kinds or layout.form is Form.NODES):
        return "an adapter has only servers on machines; leave out --system"
    has_ours = experiment.ours and experiment.on is Target.HOSTS
    if has_ours and (reason := _why_not_ours(layout, faults)):
        return reason
    reason = why_unavailable(as_any_user=True)
    if reason is None or experiment.systems:
        return reason
    return f"{reason}; or use --on {_other_target(faults)}"


def _why_not_ours(layout: Layout, faults: Sequence[SiteFault]) -> str | None:
    remedy = f"use --on {_other_target(faults)}"
    limit = _MACHINES_MAX if layout.form in _DEPLOYED else _ZONES_MAX
    if layout.sites > limit:
        return f"needs {layout.sites} machines, and the limit is {limit}; {remedy}"
    return why_unbootable(layout, faults) if layout.form in _DEPLOYED else None


def _other_target(faults: Sequence[SiteFault]) -> Target:
    return Target.SIM if any(fault.kind.stops_site for fault in faults) else Target.RAY


@contextlib.contextmanager
def machines_for(schedule: Schedule, folder: Path, shared: Sequence[Path] = ()) -> Iterator[Hosts]:
    """Make the machines of a schedule, and end all their processes on exit."""
    with Network(folder / "machines", shared) as network:
        machines = [network.add(site_name(site)) for site in range(schedule.layout.sites)]
        devices = network.add("devices")
        with PacketRelay(network, schedule.seed) as relay:
            yield Hosts(machines, devices, relay)


@contextlib.contextmanager
def running(
    schedule: Schedule, knobs: Knobs, folder: Path, progress: Progress
) -> Iterator[tuple[Testbed, Gateways]]:
    """Run our service, with this thread on the devices' machine. Stop it on exit."""
    # Otherwise the first zone would start this helper process, and its namespace would outlive it.
    resource_tracker.ensure_running()
    with machines_for(schedule, folder) as hosts:
        if schedule.layout.form in _DEPLOYED:
            deployment = Deployment(schedule, hosts.machines, hosts)
            deployment.start(knobs, progress)
            with hosts.devices.entered():
                yield deployment, deployment
            deployment.require_no_failed_restart()
            return
        places = [
            Place(
                host=machine.address,
                port=_PORT,
                link_port=_LINK_PORT,
                environment=_shifted_clock(machine, ahead_ms),
                entered=machine.entered,
            )
            for machine, ahead_ms in zip(hosts.machines, schedule.clocks_ms, strict=True)
        ]
        with (
            running_zones(schedule, knobs, places, folder, progress) as zones,
            hosts.devices.entered(),
        ):
            zones.require_clocks()
            yield hosts, zones
            zones.sample()  # Raises if a process has died meanwhile.


def _shifted_clock(machine: Machine, ahead_ms: int) -> dict[str, str]:
    """Return the environment in which the service's clock runs ahead."""
    if not ahead_ms:
        return {}
    (machine.disk / "sitecustomize.py").write_text(_SITECUSTOMIZE.format(ahead_ms=ahead_ms))
    paths = filter(None, (str(machine.disk), os.environ.get("PYTHONPATH")))
    return {"PYTHONPATH": os.pathsep.join(paths)}


class Hosts:
    """The machines of the sites, and that of the devices."""

    def __init__(self, machines: Sequence[Machine], devices: Machine, relay: PacketRelay) -> None:
        self.machines, self.devices = machines, devices
        self._relay = relay
        self._losses = self._bytes = 0
        self._stops: dict[Machine, SiteFault] = {}

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Make exactly these faults active. Starting a killed system again is up to its users."""
        before = self._stops
        self._stops = {self.machines[one.site or 0]: one for one in faults if one.kind.stops_site}
        for machine, fault in before.items() - self._stops.items():
            if fault.kind is SiteFaultKind.PAUSE:
                machine.set_paused(is_paused=False)
            elif fault.kind is SiteFaultKind.POWER_OFF:
                machine.plug_in()
        for machine, fault in self._stops.items() - before.items():
            self._losses += 1
            if fault.kind is SiteFaultKind.PAUSE:
                machine.set_paused(is_paused=True)
            else:
                machine.kill(silently=fault.kind is SiteFaultKind.POWER_OFF)
        self._relay.impair(impairments(faults, self._directions))

    def _directions(self, fault: SiteFault) -> list[tuple[Machine, Machine]]:
        return [
            (self.machines[sender], self.machines[receiver]) for sender, receiver in fault.links
        ]

    def fault_hits(self) -> int:
        """Return the packets and the machines that faults have hit."""
        return self._relay.hits + self._losses

    def bytes_between_sites(self) -> int:
        """Return what the sites' interfaces have sent, less what the devices have received."""
        sent = sum(machine.traffic().sent for machine in self.machines)
        self._bytes = max(self._bytes, sent - self.devices.traffic().received)
        return self._bytes
