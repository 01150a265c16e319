"""The testbed of `--on hosts`: each site is a zone on the network of a machine of its own.

The service runs as in production, without injected faults. The devices have a further machine,
which no fault affects.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from multiprocessing import resource_tracker
from pathlib import Path
from typing import Final

from presence_actors.config import Knobs
from presence_actors.experiments.history import Progress
from presence_actors.experiments.real.network import Machine, Network, why_unavailable
from presence_actors.experiments.real.packet_relay import Impairment, PacketRelay
from presence_actors.experiments.real.zones import Place, Testbed, Zones, running_zones
from presence_actors.experiments.schedule import Fault, FaultKind, Form, Layout, Schedule, site_name

__all__ = ["running", "why_left_out"]

_MACHINES_MAX: Final = 3
_PORT: Final = 4000
_LINK_PORT: Final = 4050

#: Linux has one wall clock for all namespaces, so each Python process of a zone shifts its own.
_SITECUSTOMIZE: Final = """\
from presence_actors.runtime.clock import shift_wall

shift_wall({ahead_ms})
"""


def why_left_out(layout: Layout) -> str | None:
    """Return why this host cannot run a layout on machines, with the remedy, or None if it can."""
    if layout.form is not Form.ZONES:
        return "needs one zone across the sites, and each machine is a zone; use --on ray"
    if layout.sites > _MACHINES_MAX:
        return f"needs {layout.sites} machines, and the limit is {_MACHINES_MAX}; use --on ray"
    if (reason := why_unavailable()) is not None:
        return f"{reason}; or use --on ray"
    return None


@contextlib.contextmanager
def running(
    schedule: Schedule, knobs: Knobs, folder: Path, progress: Progress
) -> Iterator[Testbed]:
    """Run the sites of a schedule, with this thread on the devices' machine. Stop them on exit."""
    # Otherwise the first zone would start this helper process, and its namespace would outlive it.
    resource_tracker.ensure_running()
    with Network(folder / "machines") as network:
        machines = [network.add(site_name(site)) for site in range(schedule.layout.sites)]
        devices = network.add("devices")
        places = [
            Place(
                host=machine.address,
                port=_PORT,
                link_port=_LINK_PORT,
                environment=_shifted_clock(machine, ahead_ms),
                entered=machine.entered,
            )
            for machine, ahead_ms in zip(machines, schedule.clocks_ms, strict=True)
        ]
        with (
            PacketRelay(network, schedule.seed) as relay,
            running_zones(schedule, knobs, places, folder, progress) as zones,
            devices.entered(),
        ):
            yield _Hosts(zones, machines, relay)


def _shifted_clock(machine: Machine, ahead_ms: int) -> dict[str, str]:
    """Return the environment in which the service's clock runs ahead."""
    if not ahead_ms:
        return {}
    (machine.disk / "sitecustomize.py").write_text(_SITECUSTOMIZE.format(ahead_ms=ahead_ms))
    paths = filter(None, (str(machine.disk), os.environ.get("PYTHONPATH")))
    return {"PYTHONPATH": os.pathsep.join(paths)}


def _impairment(fault: Fault) -> Impairment:
    if fault.kind is FaultKind.DELAY:
        return Impairment(delay_ms=fault.amount)
    return Impairment(loss=fault.amount if fault.kind is FaultKind.LOSS else 1)


class _Hosts:
    def __init__(self, zones: Zones, machines: Sequence[Machine], relay: PacketRelay) -> None:
        self.zones = zones
        self._machines = machines
        self._relay = relay

    def set_faults(self, faults: Sequence[Fault]) -> None:
        self._relay.impair(
            {
                (self._machines[sender], self._machines[receiver]): _impairment(fault)
                for fault in faults
                for sender, receiver in fault.links
            }
        )

    def fault_hits(self) -> int:
        return self._relay.hits
