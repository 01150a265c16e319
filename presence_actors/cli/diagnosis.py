"""Find what is wrong with a cluster in the pictures of its actors, for `presence status`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from presence_actors.actors.directory import Inspection
from presence_actors.core.ids import zone_of
from presence_actors.core.views import GatewayView, WorkerView

__all__ = ["refusals", "troubles_of"]

Pictures = Mapping[str, Inspection | None]


def refusals(pictures: Pictures) -> dict[str, int]:
    """How many deltas each worker has refused, without workers that have refused none."""
    counts = {
        name: sum(replica.deltas_refused for replica in picture.view.replicas)
        for name, picture in pictures.items()
        if picture is not None and isinstance(picture.view, WorkerView)
    }
    return {name: count for name, count in counts.items() if count}


def troubles_of(
    pictures: Pictures, retired: Iterable[str], *, refused_before: Mapping[str, int]
) -> list[str]:
    """Everything that an operator should look after, one sentence for each.

    Args:
        pictures: What the actors say, by their names.
        retired: Zones that were given up: their silence is no trouble.
        refused_before: What `refusals` said a moment ago.
    """
    troubles: list[str] = []
    silent_zones: set[str] = set()
    for name, picture in pictures.items():
        if picture is None:
            troubles.append(f"{name} does not answer")
            continue
        view = picture.view
        if isinstance(view, WorkerView) and not view.ready:
            ready = sum(replica.ready for replica in view.replicas)
            troubles.append(f"{name} is not ready: {ready} of {len(view.replicas)} shards are")
        if isinstance(view, GatewayView):
            silent_zones.update(zone.zone for zone in view.zones if zone.silent)
            if not view.ready and view.draining is None:
                why = picture.description.trouble
                troubles.append(f"{name} is not ready" + (f": {why}" if why else ""))
        troubles.extend(_lost_links(name, picture, pictures))
    troubles.extend(f"zone {zone} is silent" for zone in sorted(silent_zones - {*retired}))
    troubles.extend(
        f"{name} refuses what other workers send: its log says why"
        for name, count in refusals(pictures).items()
        if count > refused_before.get(name, count)
    )
    return troubles


def _lost_links(name: str, picture: Inspection, pictures: Pictures) -> list[str]:
    """Links within the zone that are down, although both ends answer."""
    answering = {one.description.name for one in pictures.values() if one is not None}
    own = zone_of(picture.description.name)
    return [
        f"{name} has no link with {link.name}" + (f": {link.trouble}" if link.trouble else "")
        for link in picture.links
        if not link.open and zone_of(link.name) == own and link.name in answering
    ]
