"""Reports whether a starting zone has joined the other zones, and what they can follow."""

from collections.abc import Iterable, Sequence
from typing import Final

from presence_actors.actors.directory import Description, Directory, Inspection
from presence_actors.config import ClusterConfig, parse_address
from presence_actors.core.ids import zone_of
from presence_actors.errors import PresenceError, UsageError
from presence_actors.links.connection import SeedInfo
from presence_actors.wire.peer import LAYOUTS_SINCE

#: Permanent refusals. Any other failure, such as a closed port or a timeout, may be temporary.
_FINAL_CODES: Final = frozenset(
    {"version", "cluster", "shards", "proof", "self", "zone", "role", "tls", "certificate"}
)


class Contact:
    """Combines the workers' reports on the addresses to join. One open link is enough."""

    def __init__(self, config: ClusterConfig, described: Sequence[Description]) -> None:
        self._addresses = [parse_address("join", text) for text in config.join]
        self._seeds: dict[tuple[str, int], list[SeedInfo]] = {one: [] for one in self._addresses}
        for actor in described:
            for seed in actor.seeds:
                self._seeds.setdefault(seed.address, []).append(seed)

    def missing(self) -> dict[str, str]:
        """Return the addresses that no worker has a link to, each with the reason."""
        missing: dict[str, str] = {}
        for (host, port), seeds in self._seeds.items():
            address = f"{host}:{port}"
            if not any(seed.open for seed in seeds):
                reason = next((seed.trouble for seed in seeds if seed.trouble), "no answer")
                missing[address] = reason.removeprefix(f"{address}: ")
        return missing

    def require_not_refused(self) -> None:
        """Check that no joined zone has permanently refused this one.

        Raises:
            UsageError: A zone has refused. The message includes its reason.
        """
        refusal = self._refusal()
        if refusal is not None:
            raise refusal

    def _refusal(self) -> PresenceError | None:
        for (host, port), seeds in self._seeds.items():
            for seed in seeds:
                if not seed.open and seed.code in _FINAL_CODES:
                    return UsageError(f"cannot join {host}:{port}: {seed.trouble}")
        return None


def require_zones_follow_layouts(
    inspections: Iterable[Inspection | None], directory: Directory
) -> None:
    """Check that every linked zone would find this zone's replicas after they have moved.

    Raises:
        UsageError: A zone runs a release that does not read layouts.
    """
    for link in (link for one in inspections if one is not None for link in one.links):
        zone = zone_of(link.name)
        if (link.version or LAYOUTS_SINCE) < LAYOUTS_SINCE and zone not in directory.retired:
            raise UsageError(
                f"zone {zone} speaks peer protocol {link.version}, and cannot follow a change",
                remedy=f"first upgrade zone {zone}, or retire it",
            )
