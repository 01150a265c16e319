"""Moves the clients of a gateway, or of a whole zone, elsewhere without presence events.

A zone's drain, a takeover, also waits until the new zone needs nothing from the old one. The two
may run on different versions of Ray, so the old zone questions the new one over the peer links.
`Zones` decides, and `drain_zone` polls.
"""

import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.control.readiness import Progress
from presence_actors.actors.directory import (
    Directory,
    Inspection,
    Seat,
    find_seat,
    is_worker,
    seat_of,
    seats_of,
)
from presence_actors.actors.local.state_folder import command_for
from presence_actors.actors.takeover_reports import ZoneState
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName
from presence_actors.core.replica.coverage import Coverage, shards_behind
from presence_actors.core.views import GatewayView, HttpSessionsView
from presence_actors.errors import Unavailable, UsageError

_POLL_SECONDS: Final = 0.25
#: How long clients may take to disconnect after the last one was asked to move.
_DISCONNECT_SECONDS: Final = 10.0
_REASON: Final = "this zone is draining"


# One gateway.


def drain(cluster: Cluster, gateway: str, *, spread_ms: int) -> str:
    """Start draining a gateway and return its node name.

    The gateway refuses new clients and disconnects its current ones evenly over `spread_ms`. Its
    process keeps running, and so does the worker of its node.

    Raises:
        UsageError: The gateway does not exist, or no other gateway accepts clients.
        Unavailable: The gateway does not respond.
    """
    seat = _gateway(cluster, gateway)
    require_another(cluster.config, seat, cluster.inspect())
    cluster.ask(seat, "drain", spread_ms)
    return seat.node_name


def require_another(
    config: ClusterConfig, leaving: Seat, inspections: Mapping[str, Inspection | None]
) -> None:
    """Check that the clients of a gateway have another gateway to move to.

    Args:
        config: The cluster's configuration.
        leaving: The gateway to drain.
        inspections: Each actor's inspection by name.

    Raises:
        UsageError: No other gateway accepts clients.
    """
    others = [seat for seat in seats_of(config, "gateway") if seat != leaving]
    if not others:
        raise UsageError(
            f"{leaving.node_name} is the only gateway",
            remedy=f"start more: {command_for(config.zone, 'scale --nodes 2')}",
        )
    closed: list[Seat] = []
    for seat in others:
        inspection = inspections.get(seat.actor_name)
        if inspection is None or not isinstance(inspection.view, GatewayView):
            continue
        if inspection.view.draining is not None:
            closed.append(seat)
        elif inspection.description.url is not None and inspection.view.unready != "lapsed":
            return
    remedy = f"wait until one does: {command_for(config.zone, 'status')}"
    if closed:
        undo = f"drain {closed[0].node_name.rpartition('/')[2]} --undo"
        remedy = f"undo a drain first: {command_for(config.zone, undo)}"
    raise UsageError(f"no gateway other than {leaving.node_name} accepts clients", remedy=remedy)


def end_drain(cluster: Cluster, gateway: str) -> str:
    """Make a gateway accept clients again. Returns and raises like `drain`."""
    seat = _gateway(cluster, gateway)
    cluster.ask(seat, "end_drain")
    return seat.node_name


def wait_until_empty(cluster: Cluster, gateway: str, *, spread_ms: int) -> HttpSessionsView | None:
    """Wait until a gateway has no connections, and its HTTP sessions were due for a renewal.

    Returns:
        The HTTP sessions that have not moved.

    Raises:
        Unavailable: Clients are still connected long after the last one was asked to move.
    """
    seat = _gateway(cluster, gateway)
    deadline = time.monotonic() + spread_ms / 1_000 + _DISCONNECT_SECONDS
    renewed = time.monotonic() + cluster.config.knobs.heartbeat_ms / 1_000 + _DISCONNECT_SECONDS
    while left := _connections(cluster.ask(seat, "inspect")):
        if time.monotonic() > deadline:
            raise Unavailable(what=f"{left} clients are still connected", where=seat.node_name)
        time.sleep(_POLL_SECONDS)
    while True:
        inspection: Inspection = cluster.ask(seat, "inspect")
        if inspection.http_sessions is None or time.monotonic() > renewed:
            return inspection.http_sessions
        time.sleep(_POLL_SECONDS)


def _connections(inspection: Inspection) -> int:
    return inspection.view.connections if isinstance(inspection.view, GatewayView) else 0


def _gateway(cluster: Cluster, text: str) -> Seat:
    seat = find_seat(cluster.config, text)
    if seat.role != "gateway":
        raise UsageError(f"{seat.node_name} is not a gateway", remedy="name a gateway, such as g0")
    return seat


# A whole zone.


class Zones(NamedTuple):
    """The states of the old and the new zone at one moment."""

    old: ZoneState
    new: ZoneState

    def missing_option(self) -> str | None:
        """Return an option that the old zone's users depend on, and that the new zone lacks."""
        old, new = self
        if old.token_keys and old.token_keys[0] not in new.token_keys:
            return "--jwt-key-file"
        if old.has_webhook and not new.has_webhook:
            return "--webhook"
        return "--data" if old.has_storage and not new.has_storage else None

    def silent(self) -> list[str]:
        """Describe the seats that did not answer."""
        seats = {**self.old.seats, **self.new.seats}
        return [f"{name} does not answer" for name, seat in seats.items() if seat is None]

    def awaited(self, earlier: ZoneState, shards: int) -> list[str]:
        """Describe what the new zone lacks to stand in for the old zone as it was `earlier`."""
        waits = self.silent() + [
            f"{name} is {'draining' if seat.is_draining else 'not ready'}"
            for name, seat in self.new.seats.items()
            if seat is not None and not seat.is_ready
        ]
        if not self.new.urls:
            waits.append("no gateway of the new zone listens")
        old, new = map(_replicas, self)
        behind = shards_behind(shards, earlier=_replicas(earlier), old=old, new=new)
        return waits or ([f"{len(behind)} of {shards} shards are being copied"] if behind else [])

    def undrained(self) -> list[NodeName]:
        """Return the old zone's gateways that accept clients, as a restarted one does."""
        return [
            name
            for name, seat in self.old.seats.items()
            if seat is not None and not is_worker(name) and not seat.is_draining
        ]

    def occupied(self) -> list[str]:
        """Describe what keeps the old zone from being empty."""
        waits = self.silent() + [f"{name} accepts clients" for name in self.undrained()]
        return waits + [
            f"{name} is not empty (connections: {seat.connections}, sessions: {seat.sessions})"
            + (f" and has {seat.http_sessions}" if seat.http_sessions else "")
            for name, seat in self.old.seats.items()
            if seat is not None and (seat.connections or seat.sessions)
        ]


def _replicas(zone: ZoneState) -> list[Coverage]:
    return [replica for seat in filter(None, zone.seats.values()) for replica in seat.replicas]


def drain_zone(
    cluster: Cluster,
    successor: str,
    *,
    spread_ms: int,
    timeout_s: float,
    progress: Progress = lambda _stage: None,
) -> None:
    """Move all clients to the zone `successor`, and return once it has saved all records.

    No client moves before the successor has caught up. Safe to repeat.

    Raises:
        UsageError: The successor has not joined, or lacks an option of this zone.
        Unavailable: A step has not finished within `timeout_s`. Drained gateways stay drained.
    """
    poller = _Poller(cluster, successor, timeout_s, progress)
    # A change crosses between zones in an idle round. Without a pause, the new zone could show a
    # client an older state than this zone did.
    pause_ms = 2 * cluster.config.knobs.gossip_idle_ms

    def drain(zones: Zones) -> list[str]:
        for name in zones.undrained():
            cluster.ask(seat_of(name), "drain", spread_ms, zones.new.urls, _REASON, pause_ms)
        return zones.occupied()

    poller.catch_up()
    while True:
        poller.wait(drain)
        # A gateway that restarts during this wait accepts clients again.
        if not poller.catch_up().occupied():
            return


def end_zone_drain(cluster: Cluster) -> None:
    """Make all gateways of a zone accept clients again."""
    for entry in cluster.directory().gateways:
        cluster.ask(seat_of(entry.name), "end_drain")


class _Poller:
    """Polls both zones through a worker of the old one."""

    def __init__(
        self, cluster: Cluster, successor: str, timeout_s: float, progress: Progress
    ) -> None:
        self._cluster = cluster
        self._successor = successor
        self._deadline = time.monotonic() + timeout_s
        self._progress = progress

    def catch_up(self) -> Zones:
        """Wait until the new zone is ready, and has all that the old zone has at present."""
        earlier = self.wait(Zones.silent).old
        return self.wait(lambda zones: zones.awaited(earlier, self._cluster.config.shards))

    def wait(self, awaited: Callable[[Zones], list[str]]) -> Zones:
        """Poll until nothing is awaited, and return the last states."""
        zone = self._cluster.config.zone
        while True:
            time.sleep(_POLL_SECONDS)
            zones = self._poll()
            waits = awaited(zones)
            if not waits:
                return zones
            self._progress(", ".join(waits))
            if time.monotonic() > self._deadline:
                raise Unavailable(
                    what=f"not taken over in time (repeat the command): {', '.join(waits)}",
                    where=f"cluster {zone}",
                )

    def _poll(self) -> Zones:
        directory = self._cluster.directory()
        # The first workers of two zones always have a link.
        theirs = self._worker_of_successor(directory)
        ours = min(one.name for one in directory.workers)
        old, new = self._ask(ours, ours), self._ask(ours, theirs)
        if old is None or new is None:
            return Zones(old or ZoneState(seats={ours: None}), ZoneState(seats={theirs: None}))
        zones = Zones(old, new)
        if option := zones.missing_option():
            raise UsageError(
                f"zone {self._successor} lacks the {option} of zone {self._cluster.config.zone}",
                remedy="give both zones the same, and change it after the takeover",
            )
        return zones

    def _ask(self, ours: NodeName, worker: NodeName) -> ZoneState | None:
        try:
            state: ZoneState | None = self._cluster.ask(seat_of(ours), "ask_zone", worker)
        except Unavailable:
            return None
        return state

    def _worker_of_successor(self, directory: Directory) -> NodeName:
        zone, successor = self._cluster.config.zone, self._successor
        if successor in directory.retired:
            undo = command_for(zone, f"retire-zone {successor} --undo")
            raise UsageError(f"zone {zone} has retired zone {successor}", remedy=f"run: {undo}")
        for report in directory.zones:
            if report.zone == successor and report.workers:
                return min(one.name for one in report.workers)
        others = [one.zone for one in directory.zones if one.zone not in directory.retired]
        raise UsageError(
            f"no other zone {successor} has joined zone {zone}",
            remedy=f"choose one of {', '.join(others)}"
            if others
            else "start one with: presence up --zone NAME --join HOST:PORT",
        )
