"""Tells whether the files that a zone has found include the last one that each shard has saved.

When all replicas of a shard have stopped, their files are merged. If one is lost, its replica may
have outlived the others, and have seen a user return. The progress of triggers in the older files
would then fire them early. So each file counts the replicas that were running at its end, and the
newest file's count must be met.
"""

from collections.abc import Iterable

from presence_actors.config import Knobs
from presence_actors.core.ids import ShardId, ZoneId, is_worker, name_of, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import FileEnd
from presence_actors.core.stored import StoredShard


def ends_of(shards: Iterable[StoredShard], zone: ZoneId, knobs: Knobs) -> list[FileEnd]:
    """Return how each stored shard of a zone ends, if its replica was synced."""
    ends: list[FileEnd] = []
    for stored in shards:
        contacts = stored.sessions.contacts
        ours = {one: at for one, at in contacts.items() if is_worker(one) and zone_of(one) == zone}
        if ours and stored.vector:
            last = max(ours.values())
            running = {name_of(one) for one, at in ours.items() if last - at < knobs.margin_ms}
            ends.append(FileEnd(*stored.key, last, len(running)))
    return ends


def lacks_a_file(
    shard: ShardId, ends: Iterable[FileEnd], *, shards: int, stopped_at: WallMs | None, knobs: Knobs
) -> bool:
    """Return whether a replica may have written records of a shard that are in none of the files.

    Args:
        shard: The shard.
        ends: The files that all workers have read.
        shards: The number of shards. If it has changed, any earlier shard may have had the records.
        stopped_at: When the zone was last stopped, if known. A full disk ends its file long before.
        knobs: The timing settings.
    """
    files: dict[tuple[int, int], list[FileEnd]] = {}
    for end in ends:
        files.setdefault((end.shards, end.shard), []).append(end)
    own = files.get((shards, shard))
    for copies in [own] if own else (some for key, some in files.items() if key[0] != shards):
        newest = max(copies, key=lambda end: end.at)
        if len(copies) < newest.replicas or (stopped_at or 0) > newest.at + knobs.lost_grace_ms:
            return True
    return False
