"""Determines which gateways are alive from the reports of their replicas.

A gateway may have moved to another replica. It therefore counts as silent only if a replica that it
was attached to reports it silent, and no replica reports it beating.

Reports are not forwarded. Otherwise A and B would keep a dead gateway alive by echoing each other.
So while a replica is reachable only through others, no gateway of its zone counts as silent.

The one exception is a bridge. It relays reports between its own zone and another, and those are
forwarded no further.
"""

from __future__ import annotations

from collections.abc import Iterable

from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import GatewayReport
from presence_actors.core.shared.cursors import is_departed

__all__ = ["GatewayIncarnations", "GatewayReports"]


class GatewayReports:
    """Stores the newest report on gateways from each replica of a shard."""

    __slots__ = ("_living", "_received", "_relays", "_reports", "_unbridged")

    def __init__(self) -> None:
        #: {reporting replica: {gateway: silent since, or None while it beats}}
        self._reports: dict[NodeName, dict[NodeId, WallMs | None]] = {}
        #: The same reports as received, to detect changes.
        self._received: dict[NodeName, list[GatewayReport]] = {}
        self._living: list[NodeName] = []
        self._unbridged: list[ZoneId] = []
        self._relays: dict[ZoneId, NodeName] = {}

    def expect(
        self,
        living: list[NodeName],
        *,
        unbridged: list[ZoneId],
        relays: dict[ZoneId, NodeName] | None = None,
    ) -> None:
        """Set which reports are required before a gateway can count as silent.

        Args:
            living: Replicas of our zone that are reachable, even indirectly. Each must report.
            unbridged: Zones to which no reachable replica is a bridge. Their reports arrive only
                occasionally and may be outdated.
            relays: {zone: the other replica of our zone that is its bridge}. For gateways of that
                zone, only the bridge's report counts.
        """
        self._living, self._unbridged, self._relays = living, unbridged, relays or {}

    def _counts(self, reporter: NodeName, gateway: NodeId) -> bool:
        zone = zone_of(gateway)
        relay = self._relays.get(zone)
        return zone == zone_of(reporter) if relay is None else reporter == relay

    def _incomplete_zones(self) -> set[ZoneId]:
        return {zone_of(name) for name in self._living if name not in self._received}.union(
            self._unbridged
        )

    def note(self, reporter: NodeName, reports: list[GatewayReport]) -> bool:
        """Replace the previous report of `reporter`, and return whether it changed."""
        if self._received.get(reporter) == reports:
            return False
        self._received[reporter] = reports
        self._reports[reporter] = {report.gateway: report.silent_since for report in reports}
        return True

    def forget(self, reporter: NodeName) -> None:
        """Discard the report of a replica that is silent itself."""
        self._received.pop(reporter, None)
        self._reports.pop(reporter, None)

    def keep_only(self, reporters: list[NodeName]) -> None:
        """Discard the reports of workers that are not among the shard's replicas."""
        self._received = {
            name: self._received[name] for name in reporters if name in self._received
        }
        self._reports = {name: self._reports[name] for name in reporters if name in self._reports}

    def is_beating(self, gateway: NodeId) -> bool:
        """Return whether any replica receives beats from the gateway."""
        return any(
            gateway in report and report[gateway] is None and self._counts(reporter, gateway)
            for reporter, report in self._reports.items()
        )

    def silent(self) -> dict[NodeId, WallMs]:
        """Return the silent gateways, sorted, each with its last contact at any replica."""
        last: dict[NodeId, WallMs] = {}
        beating: dict[NodeId, None] = {}
        for reporter, report in self._reports.items():
            for gateway, since in report.items():
                if not self._counts(reporter, gateway):
                    continue
                if since is None:
                    beating[gateway] = None
                else:
                    last[gateway] = max(since, last.get(gateway, since))
        incomplete = self._incomplete_zones()
        return {
            gateway: last[gateway]
            for gateway in sorted(last)
            if gateway not in beating and zone_of(gateway) not in incomplete
        }

    def summary(self, reporters: Iterable[NodeName]) -> list[GatewayReport]:
        """Merge the reports of these replicas. A gateway beats if it beats at any of them.

        Only gateways of the reporter's own zone are included. A silent gateway is omitted if it may
        be beating at a replica that has not reported.
        """
        merged: dict[NodeId, WallMs | None] = {}
        for reporter in reporters:
            for gateway, since in self._reports.get(reporter, {}).items():
                if zone_of(gateway) != zone_of(reporter):
                    continue
                before = merged.get(gateway, since)
                merged[gateway] = None if since is None or before is None else max(since, before)
        incomplete = self._incomplete_zones()
        return [
            GatewayReport(gateway, since)
            for gateway, since in sorted(merged.items())
            if since is None or zone_of(gateway) not in incomplete
        ]

    def relayed(self, zones: Iterable[ZoneId]) -> list[GatewayReport]:
        """Return these zones' reports on their gateways, for the bridge to relay to its zone."""
        return [
            report
            for zone in zones
            for report in self.summary(name for name in self._reports if zone_of(name) == zone)
        ]

    def gateways(self) -> list[NodeId]:
        """Return all reported gateways, sorted."""
        return sorted({gateway: None for report in self._reports.values() for gateway in report})


class GatewayIncarnations:
    """Tracks the newest incarnation of each gateway. Older and removed ones count as dead."""

    __slots__ = ("_listed", "_listed_at", "_newest")

    def __init__(self) -> None:
        #: {gateway name: (its newest incarnation, when that was first seen)}.
        self._newest: dict[NodeName, tuple[NodeId, Instant]] = {}
        #: The gateways in our zone's directory, and since when.
        self._listed: list[NodeName] = []
        self._listed_at = Instant(0)

    def note_listed(self, names: Iterable[NodeName], now: Instant) -> None:
        """Set the gateways of our zone. Any other gateway of the zone has been removed."""
        if (listed := sorted(names)) != self._listed:
            self._listed, self._listed_at = listed, now

    def note(self, gateway: NodeId, now: Instant) -> None:
        """Record that this incarnation exists."""
        name = name_of(gateway)
        newest, _ = self._newest.get(name, (None, now))
        if newest is None or is_newer(gateway, newest):
            self._newest[name] = gateway, now

    def died(self, gateway: NodeId) -> Instant | None:
        """Return when a newer incarnation of the gateway was seen or it was removed, or None."""
        if is_departed(gateway, self._listed):
            return self._listed_at
        newest, first_seen_at = self._newest.get(name_of(gateway), (gateway, None))
        return first_seen_at if is_newer(newest, gateway) else None
