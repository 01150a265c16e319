"""Maps topics to shards and shards to workers, and plans how shards move.

Topics are mapped by a stable hash, and shards by rendezvous hashing (Thaler and Ravishankar, 1998),
which moves only the shards of a worker that joins or leaves. Both are pure functions of names, and
must give the same result in every process, zone and release. The built-in ``hash`` does not.

Placement uses the names and hosts in the zone's `Layout`, even if a worker is late, silent or on
another host. Only the supervisor changes the layout, by `next_layout`.

A move has two steps. First the layout places shards on the wanted workers, and lists every other
replica as *leaving*. New replicas sync, and gateways change over to them. Then each leaving
replica is removed from the layout once its worker reports it as *released*
(`core.replica.departure`).

A *resting* worker releases its replicas in the same way, but keeps its place and its file. It can
then restart unnoticed.

The planner keeps no state. A new supervisor continues from the layout in the directory, and a
wish that changes midway only changes which replicas are leaving.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from presence_actors.core.ids import NodeName, ShardId, Topic
from presence_actors.core.messages import Layout, Worker

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

__all__ = [
    "Progress",
    "Wish",
    "awaited",
    "is_free_to_restart",
    "is_free_to_stop",
    "layout_of",
    "machines_at_start",
    "members_of",
    "next_layout",
    "placed_on",
    "rank",
    "replicas_of",
    "retiring_from",
    "shard_of",
    "workers_of",
]

# --- placement ------------------------------------------------------------------------------------

#: The size of the hash cache. Every message needs the hashes of a few topics.
_HASHES_KEPT: Final = 1 << 15


@lru_cache(maxsize=_HASHES_KEPT)
def _hash(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")


def shard_of(topic: Topic, *, shards: int) -> ShardId:
    """Return the shard that owns a topic for the lifetime of the cluster.

    >>> shard_of(Topic("default/room:lobby"), shards=16)
    8
    """
    return ShardId(_hash(topic) % shards)


def rank(seed: str, name: NodeName) -> int:
    """Return the rendezvous rank of `name` for `seed`. The lowest rank is preferred."""
    return _hash(f"{seed}|{name}")


def machines_at_start(
    names: Iterable[NodeName], before: Mapping[NodeName, str], present: Mapping[NodeName, str]
) -> dict[NodeName, str]:
    """Return the host that placement uses for each worker, or "" for a late worker.

    Args:
        names: All configured workers.
        before: The previous result, or empty on the first call.
        present: The hosts of the workers that have started.

    >>> w0, w1 = NodeName("a/w0"), NodeName("a/w1")
    >>> first = machines_at_start([w0, w1], {}, {w0: "x"})
    >>> first, machines_at_start([w0, w1], first, {w0: "y", w1: "z"})
    ({'a/w0': 'x', 'a/w1': ''}, {'a/w0': 'x', 'a/w1': ''})
    """
    return dict(before) or {name: present.get(name, "") for name in names}


def replicas_of(shard: ShardId, workers: Sequence[Worker], *, replicas: int) -> list[NodeName]:
    """Return the workers that have a replica of the shard, best first.

    Hosts without a replica are preferred, so that losing one host loses one replica. A host gets
    two only if there are fewer hosts than replicas. A late worker counts as being on its own host.
    """
    ranked = sorted(workers, key=lambda worker: (rank(str(shard), worker.name), worker.name))
    chosen: list[Worker] = []
    for fresh_hosts_only in (True, False):
        for worker in ranked:
            if len(chosen) == replicas:
                break
            host_taken = any(worker.host == other.host != "" for other in chosen)
            if worker not in chosen and not (fresh_hosts_only and host_taken):
                chosen.append(worker)
    return [worker.name for worker in chosen]


def layout_of(workers: Iterable[Worker], *, replicas: int) -> Layout:
    """Return the layout that places shards on all these workers."""
    return Layout({worker.name: worker.host for worker in workers}, replicas)


def placed_on(shard: ShardId, layout: Layout) -> list[NodeName]:
    """Return the workers whose replicas of the shard are to stay, best first."""
    workers = [Worker(name, host) for name, host in layout.hosts.items()]
    return replicas_of(shard, workers, replicas=layout.replicas)


def members_of(shard: ShardId, layout: Layout) -> list[NodeName]:
    """Return all workers with a replica of the shard, the leaving ones last."""
    return [*placed_on(shard, layout), *layout.leaving.get(shard, ())]


def retiring_from(shard: ShardId, layout: Layout) -> list[NodeName]:
    """Return the members of a shard that pass their work on: the leaving and the resting ones.

    Some member always stays. While all placed replicas rest, the leaving ones keep working.
    """
    members = members_of(shard, layout)
    working = [name for name in members if name not in layout.resting]
    placed = [name for name in working if name not in layout.leaving.get(shard, ())]
    staying = placed or working or placed_on(shard, layout)
    return [name for name in members if name not in staying]


# --- moves ----------------------------------------------------------------------------------------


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
