"""Which gateways can be heard, by the reports of their replicas.

A gateway is believed silent only if some replica that had it attached says so and none says that it
beats: it may have moved to another replica. Reports are not passed on, or each would keep the other
one's alive; so while a replica is heard by way of others only, nobody can say who is silent there.
But for one thing: whoever speaks to another zone for its own one says there what it hears of that
zone's gateways. Nobody passes that on.
"""

from __future__ import annotations

from collections.abc import Iterable

from presence_actors.core.ids import NodeId, NodeName, ZoneId, is_newer, name_of, zone_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import GatewayReport

__all__ = ["GatewayIncarnations", "GatewayReports"]


class GatewayReports:
    """What the replicas of a shard say of gateways; the newest report of each replica counts."""

    __slots__ = ("_living", "_relays", "_reports", "_said", "_strange")

    def __init__(self) -> None:
        #: {reporting replica: {gateway: silent since, or None while it beats}}
        self._reports: dict[NodeName, dict[NodeId, WallMs | None]] = {}
        #: The same as it was said.
        self._said: dict[NodeName, list[GatewayReport]] = {}
        self._living: list[NodeName] = []
        self._strange: list[ZoneId] = []
        self._relays: dict[ZoneId, NodeName] = {}

    def expect(
        self,
        living: list[NodeName],
        *,
        strange: list[ZoneId],
        relays: dict[ZoneId, NodeName] | None = None,
    ) -> None:
        """Of whom all has to be known before anybody is silent.

        Args:
            living: Replicas of our zone that live, whoever says so. Each must have its say.
            strange: Zones that speak to nobody whom we hear. What is heard of them here is chance,
                and may be old.
            relays: {zone that speaks to another replica of ours: that replica}. Of its gateways
                only that one counts.
        """
        self._living, self._strange, self._relays = living, strange, relays or {}

    def _counts(self, reporter: NodeName, gateway: NodeId) -> bool:
        zone = zone_of(gateway)
        relay = self._relays.get(zone)
        return zone == zone_of(reporter) if relay is None else reporter == relay

    def _unclear(self) -> set[ZoneId]:
        return {zone_of(name) for name in self._living if name not in self._said}.union(
            self._strange
        )

    def note(self, reporter: NodeName, reports: list[GatewayReport]) -> bool:
        """Replaces what `reporter` said before; whether that was anything else."""
        if self._said.get(reporter) == reports:
            return False
        self._said[reporter] = reports
        self._reports[reporter] = {report.gateway: report.silent_since for report in reports}
        return True

    def forget(self, reporter: NodeName) -> None:
        """The reporter is silent itself: what it said is no longer known to be so."""
        self._said.pop(reporter, None)
        self._reports.pop(reporter, None)

    def keep_only(self, reporters: list[NodeName]) -> None:
        """Others are no replicas of the shard any more."""
        self._said = {name: self._said[name] for name in reporters if name in self._said}
        self._reports = {name: self._reports[name] for name in reporters if name in self._reports}

    def is_beating(self, gateway: NodeId) -> bool:
        """Whether some replica hears the gateway."""
        return any(
            gateway in report and report[gateway] is None and self._counts(reporter, gateway)
            for reporter, report in self._reports.items()
        )

    def silent(self) -> dict[NodeId, WallMs]:
        """Gateways that nobody hears, with the time of their last sign anywhere, sorted."""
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
        unclear = self._unclear()
        return {
            gateway: last[gateway]
            for gateway in sorted(last)
            if gateway not in beating and zone_of(gateway) not in unclear
        }

    def summary(self, reporters: Iterable[NodeName]) -> list[GatewayReport]:
        """What these replicas say, in one voice: a gateway beats if one of them hears it.

        Only of gateways of their own zone, and nothing of one that may beat at another replica.
        """
        known: dict[NodeId, WallMs | None] = {}
        for reporter in reporters:
            for gateway, since in self._reports.get(reporter, {}).items():
                if zone_of(gateway) != zone_of(reporter):
                    continue
                before = known.get(gateway, since)
                known[gateway] = None if since is None or before is None else max(since, before)
        unclear = self._unclear()
        return [
            GatewayReport(gateway, since)
            for gateway, since in sorted(known.items())
            if since is None or zone_of(gateway) not in unclear
        ]

    def passed_on(self, zones: Iterable[ZoneId]) -> list[GatewayReport]:
        """What the replicas of these zones say of their gateways, for those who do not hear it."""
        return [
            report
            for zone in zones
            for report in self.summary(name for name in self._reports if zone_of(name) == zone)
        ]

    def gateways(self) -> list[NodeId]:
        """Every gateway that somebody reports, sorted."""
        return sorted({gateway: None for report in self._reports.values() for gateway in report})


class GatewayIncarnations:
    """The newest life of each gateway; an older one is known to be dead."""

    __slots__ = ("_newest",)

    def __init__(self) -> None:
        #: With when it was heard of first.
        self._newest: dict[NodeName, tuple[NodeId, Instant]] = {}

    def note(self, gateway: NodeId, now: Instant) -> None:
        """Takes note of a life."""
        name = name_of(gateway)
        newest, _ = self._newest.get(name, (None, now))
        if newest is None or is_newer(gateway, newest):
            self._newest[name] = gateway, now

    def died(self, gateway: NodeId) -> Instant | None:
        """When a newer life of the same place was heard of, if one was."""
        newest, heard = self._newest.get(name_of(gateway), (gateway, None))
        return heard if is_newer(newest, gateway) else None
