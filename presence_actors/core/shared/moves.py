"""Plans how shards move between running workers, as pure functions for the supervisor.

A move has two steps. First the layout places shards on the wanted workers, and lists every other
replica as *leaving*. New replicas sync, and gateways change over to them. Then each leaving replica
is removed from the layout once its worker reports it as *released* (`core.replica.departure`).

A *resting* worker releases its replicas in the same way, but keeps its place and its file. It can
then restart unnoticed.

The planner keeps no state. A new supervisor continues from the layout in the directory, and a wish
that changes midway only changes which replicas are leaving.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.messages import Layout
from presence_actors.core.shared.placement import members_of, placed_on, retiring_from

__all__ = [
    "Progress",
    "Wish",
    "awaited",
    "is_free_to_restart",
    "is_free_to_stop",
    "next_layout",
    "workers_of",
]


class Wish(NamedTuple):
    """The size that the operator wants."""

    workers: Collection[NodeName]
    replicas: int
    #: Fixed for the life of a cluster.
    shards: int
    #: The workers to prepare for a restart. Each rests until its next incarnation has synced.
    resting: tuple[NodeName, ...] = ()


class Progress(msgspec.Struct, frozen=True):
    """A worker's report on how far it has followed a layout."""

    #: The version of that layout.
    layout: int
    #: The shards whose replicas here are not synced.
    syncing: tuple[ShardId, ...] = ()
    #: The shards whose leaving or resting replicas here have nothing that the others lack.
    released: tuple[ShardId, ...] = ()
    #: Whether the worker has records to hand over, or to delete from its file.
    is_clearing: bool = False


def next_layout(
    layout: Layout,
    wish: Wish,
    *,
    hosts: Mapping[NodeName, str],
    progress: Mapping[NodeName, Progress],
    lost: Collection[NodeName] = (),
) -> Layout:
    """Return the layout to publish next, which is `layout` itself if no step is possible.

    Args:
        layout: The current layout.
        wish: The wanted size. It takes effect once every added worker runs.
        hosts: The actual host of each worker that runs and listens for peers.
        progress: The latest report of each worker.
        lost: Workers that will not return. Their leaving replicas are removed without a report.
    """
    if all(name in hosts or name in layout.hosts for name in wish.workers):
        actual = {name: hosts.get(name) or layout.hosts[name] for name in wish.workers}
        wanted = Layout(actual, wish.replicas, resting=wish.resting, version=layout.version + 1)
        is_resized = actual.keys() != layout.hosts.keys() or wish.replicas != layout.replicas
        may_spread = not (layout.leaving or wish.resting) and all(name in hosts for name in actual)
        if is_resized or (may_spread and _spreads_better(wanted, layout, wish.shards)):
            return _with_leaving(wanted, layout, wish.shards)
    released = {name: one.released for name, one in _current(layout, progress).items()}
    leaving = {
        shard: kept
        for shard, names in layout.leaving.items()
        if (kept := tuple(n for n in names if n not in lost and shard not in released.get(n, ())))
    }
    if (leaving, wish.resting) == (layout.leaving, layout.resting):
        return layout
    return Layout(layout.hosts, layout.replicas, leaving, wish.resting, layout.version + 1)


def workers_of(layout: Layout) -> list[NodeName]:
    """Return the workers that the layout needs: those with placed or leaving replicas."""
    leaving = (name for names in layout.leaving.values() for name in names)
    return list(dict.fromkeys([*layout.hosts, *leaving]))


def is_free_to_stop(name: NodeName, layout: Layout, progress: Mapping[NodeName, Progress]) -> bool:
    """Return whether a worker has no replica left, in the layout, in memory or in its file."""
    report = _current(layout, progress).get(name)
    return name not in workers_of(layout) and report is not None and not report.is_clearing


def is_free_to_restart(
    name: NodeName, layout: Layout, progress: Mapping[NodeName, Progress], *, shards: int
) -> bool:
    """Return whether a resting worker has released every shard that has another replica."""
    report = _current(layout, progress).get(name)
    if report is None or name not in layout.resting:
        return False
    return all(
        shard in report.released
        for shard in map(ShardId, range(shards))
        if name in retiring_from(shard, layout)
    )


def awaited(
    layout: Layout, wish: Wish, progress: Mapping[NodeName, Progress]
) -> dict[NodeName, str]:
    """Return what each worker has yet to do for the wish. Empty once the shards have moved."""
    reports, tasks = _current(layout, progress), dict[NodeName, str]()
    for name in dict.fromkeys([*wish.workers, *workers_of(layout)]):
        report = reports.get(name)
        leaving = sum(name in names for names in layout.leaving.values())
        if report is None:
            tasks[name] = "has not reported"
        elif report.syncing:
            tasks[name] = f"syncs {_shards(len(report.syncing))}"
        elif leaving:
            tasks[name] = f"hands over {_shards(leaving)}"
        elif (name in layout.hosts) != (name in wish.workers) or layout.replicas != wish.replicas:
            tasks[name] = "waits for the new layout"
    return tasks


def _shards(count: int) -> str:
    return "1 shard" if count == 1 else f"{count} shards"


def _current(layout: Layout, progress: Mapping[NodeName, Progress]) -> dict[NodeName, Progress]:
    """Return the reports on this layout. A release under another one may have been withdrawn."""
    return {name: one for name, one in progress.items() if one.layout == layout.version}


def _spreads_better(wanted: Layout, layout: Layout, shards: int) -> bool:
    """Return whether `wanted` puts the replicas on more of the actual hosts than `layout` does."""

    def spread(one: Layout) -> int:
        placed = (placed_on(ShardId(shard), one) for shard in range(shards))
        return sum(len({wanted.hosts[name] for name in names}) for names in placed)

    return wanted.hosts != layout.hosts and spread(wanted) > spread(layout)


def _with_leaving(wanted: Layout, layout: Layout, shards: int) -> Layout:
    """Return `wanted` with every replica of `layout` that it does not place as a leaving one."""
    leaving: dict[ShardId, tuple[NodeName, ...]] = {}
    for shard in map(ShardId, range(shards)):
        placed = placed_on(shard, wanted)
        if names := tuple(name for name in members_of(shard, layout) if name not in placed):
            leaving[shard] = names
    return msgspec.structs.replace(wanted, leaving=leaving)
