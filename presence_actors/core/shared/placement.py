"""Maps topics to shards by a stable hash, and shards to workers by rendezvous hashing.

Both are pure functions of names, and must give the same result in every process, zone and release.
The built-in ``hash`` differs between processes and must not be used. Rendezvous hashing (Thaler and
Ravishankar, 1998) moves only the shards of a worker that joins or leaves.

Placement uses the names and hosts in the zone's `Layout`, even if a worker is late, silent or on
another host. Only the supervisor changes the layout (`core.shared.moves`).
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from presence_actors.core.ids import NodeName, ShardId, Topic
from presence_actors.core.messages import Layout, Worker

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

__all__ = [
    "layout_of",
    "machines_at_start",
    "members_of",
    "placed_on",
    "rank",
    "replicas_of",
    "retiring_from",
    "shard_of",
]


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
