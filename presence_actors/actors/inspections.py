"""Summarises the inspections of several actors."""

import datetime as dt
from collections.abc import Iterable

from presence_actors.actors.directory import Inspection
from presence_actors.config import ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView, WorkerView


def has_clients(inspections: Iterable[Inspection | None]) -> bool:
    """Return whether any gateway reports sessions."""
    views = [inspection.view for inspection in inspections if inspection is not None]
    return any(isinstance(view, GatewayView) and view.sessions > 0 for view in views)


def restart_wait(inspections: Iterable[Inspection | None]) -> str | None:
    """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
    views = [one.view for one in inspections if one and isinstance(one.view, GatewayView)]
    until = max(filter(None, (view.awaits_clients_until for view in views)), default=None)
    if until is None:
        return None
    return (
        f"waiting until {_local_time(until)} for the clients from before the restart; "
        "meanwhile absent users are unknown, not offline"
    )


def unsaved_records(inspections: Iterable[Inspection | None], config: ClusterConfig) -> str | None:
    """Describe the changes that no file of the zone has, and why; None if there are none.

    A worker's failing disk loses nothing of a shard that a peer still receives and saves.
    """
    workers = {
        one.description.name: (one.view, one.disk)
        for one in inspections
        if one and one.disk and isinstance(one.view, WorkerView)
    }
    saved_by_peers = {
        (peer.name, replica.shard)
        for view, disk in workers.values()
        for replica in view.replicas
        if disk.trouble is None and replica.ready
        for peer in replica.peers
        if peer.lag_ms is not None and peer.lag_ms < config.knobs.unreachable_after_ms
    }
    unsaved = {
        (name, replica.shard)
        for name, (view, disk) in workers.items()
        if disk.trouble is not None
        for replica in view.replicas
    } - saved_by_peers
    if not unsaved:
        return None
    disks = {name: workers[name][1] for name, _ in sorted(unsaved)}
    since = min(disk.saved_at or WallMs(0) for disk in disks.values())
    causes = ", ".join(f"{disk.path}: {disk.trouble}" for disk in disks.values())
    return (
        "the changes to intents, blocks, revocations and last-seen times since "
        f"{_local_time(since) if since else 'saving began to fail'} in "
        f"{len({shard for _, shard in unsaved})} of {config.shards} shards ({causes})"
    )


def _local_time(wall: WallMs) -> str:
    return f"{dt.datetime.fromtimestamp(wall / 1_000, dt.UTC).astimezone():%F %T %Z}"
