"""The testbed of `--on ray`: all sites on loopback, with faults injected into their links."""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

from presence_actors.actors import directory
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.local.addresses import free_ports
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.ours import (
    cluster_config,
    impaired_pairs,
    processes_of,
    zones_of,
)
from presence_actors.lab.experiments.real.devices import Gateways
from presence_actors.lab.experiments.real.player import Testbed
from presence_actors.lab.experiments.real.zones import Place, Zones, running_zones
from presence_actors.lab.experiments.schedule import Progress, Schedule, SiteFault, SiteFaultKind


@contextlib.contextmanager
def running(
    schedule: Schedule, knobs: Knobs, folder: Path, progress: Progress
) -> Iterator[tuple[Testbed, Gateways]]:
    """Run the sites of a schedule on free ports, and stop them on exit."""
    seats = cluster_config(schedule.layout, knobs).nodes
    count = 2 * seats * len(zones_of(schedule.layout))
    first = free_ports(count)
    places = [
        Place(host="127.0.0.1", port=port, link_port=port + seats, allows_faults=True)
        for port in range(first, first + count, 2 * seats)
    ]
    with running_zones(schedule, knobs, places, folder, progress) as zones:
        testbed = _Loopback(schedule, zones)
        # This shifts the clocks.
        testbed.set_faults([])
        zones.require_clocks()
        yield testbed, zones


def injected(schedule: Schedule, faults: Sequence[SiteFault]) -> list[directory.Fault]:
    """Return the faults of links and clocks that stand for a schedule's active faults."""
    layout = schedule.layout
    clocks = [
        directory.Fault("clock", name, name, delay_ms=-ahead_ms)
        for site, ahead_ms in enumerate(schedule.clocks_ms)
        for name in processes_of(layout, site)
        if ahead_ms
    ]
    return clocks + [
        _on_link(fault, *pair) for fault in faults for pair in impaired_pairs(layout, fault)
    ]


def _on_link(fault: SiteFault, sender: NodeName, receiver: NodeName) -> directory.Fault:
    if fault.kind is SiteFaultKind.LOSS:
        return directory.Fault("loss", sender, receiver, loss=fault.amount)
    if fault.kind is SiteFaultKind.DELAY:
        return directory.Fault("delay", sender, receiver, delay_ms=round(fault.amount))
    return directory.Fault("cut", sender, receiver)


class _Loopback:
    def __init__(self, schedule: Schedule, zones: Zones) -> None:
        self.zones = zones
        self._schedule = schedule

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        wanted = injected(self._schedule, faults)

        def set_in(cluster: ClusterProcess) -> None:
            zone = cluster.config.zone
            own = [one for one in wanted if zone in (zone_of(one.source), zone_of(one.target))]
            if unreached := cluster.set_faults(own):
                raise Unavailable(what=f"{unreached[0]} does not answer", where=f"zone {zone}")

        self.zones.each(set_in)

    def bytes_between_sites(self) -> int:
        return self.zones.bytes_between_sites()

    def fault_hits(self) -> int:
        return sum(sample.fault_hits for sample in self.zones.sample().values())
