"""Finds a cluster's problems in the inspections of its actors, for `presence status`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from presence_actors.actors.directory import Inspection, Seat
from presence_actors.cli.times import utc_text
from presence_actors.core.ids import zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView, WorkerView

__all__ = ["certificate_problems", "find_problems", "refusals"]

Inspections = Mapping[str, Inspection | None]

_TLS_CODES: Final = ("tls", "certificate")


def refusals(inspections: Inspections) -> dict[str, int]:
    """Return the number of refused deltas and messages for each worker that has refused any."""
    counts = {
        name: inspection.view.messages_refused
        + sum(replica.deltas_refused for replica in inspection.view.replicas)
        for name, inspection in inspections.items()
        if inspection is not None and isinstance(inspection.view, WorkerView)
    }
    return {name: count for name, count in counts.items() if count}


def find_problems(
    inspections: Inspections,
    retired: Iterable[str],
    *,
    refused_before: Mapping[str, int],
    nodes: Mapping[str, Sequence[Seat]] | None = None,
) -> list[str]:
    """Return one sentence for each problem that needs an operator's attention.

    Args:
        inspections: Each actor's inspection by name.
        retired: Retired zones, which are expected to be silent.
        refused_before: The result of `refusals` a moment earlier.
        nodes: The seats of each node, unless workers and gateways are apart.
    """
    problems: list[str] = []
    silent = [name for name, inspection in inspections.items() if inspection is None]
    for node, seats in (nodes or {}).items():
        names = [seat.actor_name for seat in seats]
        if all(name in silent for name in names):
            silent = [name for name in silent if name not in names]
            problems.append(
                f"{node} does not answer: a node's death takes {' and '.join(names)} together, "
                "so its clients reconnect, and those back within the grace period cause no leave"
            )
    problems.extend(f"{name} does not answer" for name in silent)
    silent_zones: set[str] = set()
    for name, inspection in inspections.items():
        if inspection is None:
            continue
        view = inspection.view
        if isinstance(view, WorkerView) and not view.ready:
            ready = sum(replica.ready for replica in view.replicas)
            problems.append(f"{name} is not ready: {ready} of {len(view.replicas)} shards are")
        if inspection.disk is not None and inspection.disk.trouble is not None:
            problems.append(
                f"{name} cannot save to {inspection.disk.path}: {inspection.disk.trouble}; "
                "it serves from memory, and keeps trying"
            )
        if isinstance(view, GatewayView):
            silent_zones.update(zone.zone for zone in view.zones if zone.silent)
            if not view.ready and view.draining is None:
                why = inspection.description.trouble
                problems.append(f"{name} is not ready" + (f": {why}" if why else ""))
        problems.extend(_lost_links(name, inspection, inspections))
    problems.extend(_refused_by_tls(inspections, retired))
    problems.extend(f"zone {zone} is silent" for zone in sorted(silent_zones - {*retired}))
    problems.extend(
        f"{name} refuses deltas from other workers: see its log"
        for name, count in refusals(inspections).items()
        if count > refused_before.get(name, count)
    )
    return problems


def certificate_problems(inspections: Inspections, wall: WallMs) -> list[str]:
    """Return one sentence for each certificate that expires soon, or has unfit new files."""
    problems: list[str] = []
    for name, inspection in inspections.items():
        certificate = None if inspection is None else inspection.certificate
        if certificate is None:
            continue
        if certificate.trouble is not None:
            problems.append(
                f"{name} keeps its previous certificate, because in {certificate.folder}, "
                f"{certificate.trouble}"
            )
        if wall >= certificate.renew_by:
            verb = "expired" if wall > certificate.expires else "expires"
            problems.append(
                f"the certificate of {name} {verb} at {utc_text(certificate.expires)}; "
                f"renew it in {certificate.folder}"
            )
    return problems


def _refused_by_tls(inspections: Inspections, retired: Iterable[str]) -> list[str]:
    """Describe the links to other zones that TLS keeps closed, once for each zone or seed."""
    causes: dict[str, str] = {}
    for inspection in filter(None, inspections.values()):
        skipped = {zone_of(inspection.description.name), *retired}
        for link in inspection.links:
            code, _, reason = (link.trouble or "").partition(": ")
            if not link.open and code in _TLS_CODES and zone_of(link.name) not in skipped:
                causes[f"zone {zone_of(link.name)}"] = reason
        for seed in inspection.description.seeds:
            if seed.code in _TLS_CODES and zone_of(seed.name or "") not in skipped:
                causes[":".join(map(str, seed.address))] = seed.trouble
    return [f"no link with {peer}: {reason}" for peer, reason in sorted(causes.items())]


def _lost_links(name: str, inspection: Inspection, inspections: Inspections) -> list[str]:
    """Describe the links within the zone that are down although both actors respond."""
    answering = {one.description.name for one in inspections.values() if one is not None}
    own = zone_of(inspection.description.name)
    return [
        f"{name} has no link with {link.name}" + (f": {link.trouble}" if link.trouble else "")
        for link in inspection.links
        if not link.open and zone_of(link.name) == own and link.name in answering
    ]
