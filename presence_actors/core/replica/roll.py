"""Tells a start which files it should find, and whether those that it has found will do.

Each incarnation of a worker is a *keeper*. In its `Custody` it claims, for each of its shards, the
sets of keepers that have the writes which it has confirmed: usually itself and the other replica.
The *roll* is the newest custody of each keeper. Every file has a copy. So do the state folder,
Ray's head and the backups, which outlast the files but cannot speak for the last moments.

A shard opens from files only if all of these hold (`Roll.lacking`):

* For each set in each claim, a file is there that descends from one of its keepers, and is no older
  than the roll knows it to be.
* Such files come from more than half of the machines. A keeper confirms nothing under a new set
  before half of them have saved it (`witnesses`), so no claim can have been overlooked.
* A file comes from each machine that was given up while it may have gone on serving, as one of two
  does behind a cut. It has its own count of the machines, and so its own half.

A claim ends once a replica has served without its keeper for a while. Whatever only that keeper had
was missing before the stop too, and is merged if its file returns.

The backup of a clean stop can be trusted too, since its mark is withdrawn before the next
confirmation.

Rejected designs: demanding every replica's file would need an operator after each blackout that
takes a disk. Times of day cannot show what a machine did after all others had stopped. A bucket as
the only witness would make it a part of each failover.

The price: the smaller side of a cut confirms nothing that it alone has. A zone of two machines does
not start on one.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from presence_actors.core.ids import NodeId, ShardId, incarnation_of, name_of
from presence_actors.core.messages import Claim, Custody, FoundFile, Keeper

#: The digits of an incarnation that are its start, in which the ids of a worker's replicas differ.
_START_DIGITS = 12


def keeper_of(node: NodeId) -> Keeper:
    """Return the keeper for the id of a worker, or of one of its replicas.

    >>> keeper_of(NodeId("a/w0/0000000000050000000000000002"))
    'a/w0/0000000000000002'
    """
    return Keeper(f"{name_of(node)}/{incarnation_of(node)[_START_DIGITS:]}")


class Roll:
    """The custodies that still matter. Merging is idempotent, and its order makes no difference."""

    def __init__(self, custodies: Iterable[Custody] = ()) -> None:
        self._custodies: dict[Keeper, Custody] = {}
        self.merge(custodies)

    def __iter__(self) -> Iterator[Custody]:
        return iter(self._custodies.values())

    @property
    def has_claims(self) -> bool:
        """Whether the zone is known to have had records."""
        return any(one.claims for one in self)

    @property
    def latest(self) -> int:
        """The time of the newest custody."""
        return max((one.at for one in self), default=0)

    def claimants(self) -> set[Keeper]:
        """Return the keepers whose claims have not all ended."""
        return {one.keeper for one, _, _ in self._standing()}

    def merge(self, custodies: Iterable[Custody]) -> None:
        """Add custodies, unless their keepers have later ones."""
        for one in custodies:
            if one.at >= self._custodies.get(one.keeper, one).at:
                self._custodies[one.keeper] = one

    def prune(self, running: Iterable[Keeper] = ()) -> set[Keeper]:
        """Keep the custodies that stand, are named, or are of `running`. Return their keepers."""
        standing = {one.keeper: one for one, _, _ in self._standing()}
        named = {*standing, *running}
        for one in standing.values():
            copies = (keepers for claim in one.claims.values() for keepers in claim.copies)
            named.update(*one.witnesses, *one.apart, *copies)
        self._custodies = {key: one for key, one in sorted(self._custodies.items()) if key in named}
        return named

    def gist(self) -> list[object]:
        """Return what a start would conclude from, which is all but the passing of time."""
        claims = [
            (one.keeper, shard, c.copies, c.outlives > 0) for one, shard, c in self._standing()
        ]
        files = [(one.keeper, one.synced, one.witnesses, one.apart, one.follows) for one in self]
        return [claims, files]

    def lacking(self, shards: int, found: Sequence[FoundFile]) -> set[ShardId]:
        """Return the shards that may have a confirmed record which is in none of these files.

        Args:
            shards: The number of shards. If it has changed, each earlier shard may have had some.
            found: The files. With a restored backup among them, the operator has decided.
        """
        standing = [*self._standing()]
        if not standing or any(file.is_restored for file in found):
            return set()
        whole: dict[Keeper, set[tuple[int, ShardId]]] = {}
        for file in found:
            for keeper, synced in file.keepers.items():
                if keeper not in self._custodies or synced >= self._custodies[keeper].synced:
                    whole.setdefault(keeper, set()).update(file.whole)
        if self._is_resharded(whole):
            return set()
        present = {*whole, *(one.keeper for one in self if one.follows in whole)}
        is_witnessed = {
            one.keeper: 2 * sum(map(present.isdisjoint, one.witnesses)) < len(one.witnesses)
            and not any(map(present.isdisjoint, one.apart))
            for one in self
        }
        #: Whether all claims are met, by shard; and the newest one of other shards that is not.
        is_met: dict[ShardId, bool] = {}
        unmet_at = 0
        for one, shard, claim in standing:
            # A replica that has not served has confirmed only a part of its shard.
            has_files = all(
                any(
                    k in whole and ((one.shards, shard) in whole[k] or not claim.outlives)
                    for k in keepers
                )
                for keepers in claim.copies
            )
            if one.shards == shards:
                is_met[shard] = is_met.get(shard, True) and has_files and is_witnessed[one.keeper]
            elif not (has_files and is_witnessed[one.keeper]):
                unmet_at = max(unmet_at, one.at)
        # A shard without a claim may have got one that we have not seen.
        newest, ends = max((one for one, _, _ in standing), key=lambda one: one.at), self._ends()
        return {
            shard
            for shard in map(ShardId, range(shards))
            if not is_met.get(shard, is_witnessed[newest.keeper])
            or unmet_at > ends.get((shards, shard), 0)
        }

    def _is_resharded(self, whole: Mapping[Keeper, set[tuple[int, ShardId]]]) -> bool:
        """Return whether the keepers' files have all of another number of shards, and no others.

        Only 0.5.0 does that without a word in the roll, when a zone has gone back to it.
        """
        held = {key for one in self for key in whole.get(one.keeper, ())}
        is_all = {count for count, _ in held} == {len(held)}
        return is_all and all(one.shards != len(held) for one in self)

    def _ends(self) -> dict[tuple[int, ShardId], int]:
        """Return for each shard the time up to which its claims have ended."""
        ends: dict[tuple[int, ShardId], int] = {}
        for one in self:
            for shard, claim in one.claims.items():
                ends[one.shards, shard] = max(claim.outlives, ends.get((one.shards, shard), 0))
        return ends

    def _standing(self) -> Iterator[tuple[Custody, ShardId, Claim]]:
        """Yield the claims that have not ended. Another number of shards ends them all at once."""
        ends = self._ends()
        all_end = max(
            (
                min(ends.get((count, ShardId(shard)), 0) for shard in range(count))
                for count in {one.shards for one in self}
            ),
            default=0,
        )
        for one in self:
            for shard, claim in one.claims.items():
                if one.at > max(all_end, ends[one.shards, shard]):
                    yield one, shard, claim
