"""Drains a gateway: its clients move to other gateways without causing presence events."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.directory import Inspection, Seat, find_seat, seats_of
from presence_actors.actors.state_folder import command_for
from presence_actors.config import ClusterConfig
from presence_actors.core.views import GatewayView, HttpSessionsView
from presence_actors.errors import Unavailable, UsageError

__all__ = ["drain", "end_drain", "require_another", "wait_until_empty"]

_POLL_SECONDS: Final = 0.25
#: How long clients may take to disconnect after the last one was asked to move.
_DISCONNECT_SECONDS: Final = 10.0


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
    others = [seat for seat in seats_of(config) if seat.role == "gateway" and seat != leaving]
    if not others:
        option = "--nodes" if config.nodes else "--gateways"
        raise UsageError(
            f"{leaving.node_name} is the only gateway",
            remedy=f"start more: {command_for(config.zone, f'scale {option} 2')}",
        )
    closed: list[Seat] = []
    for seat in others:
        inspection = inspections.get(seat.actor_name)
        if inspection is None or not isinstance(inspection.view, GatewayView):
            continue
        if inspection.view.draining is not None:
            closed.append(seat)
        elif inspection.description.url is not None:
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
