"""Keeps a worker's custody up to date, and has the other machines save it (`roll`).

    replica --copies--> worker --RollCall.asks--> all workers of the zone
                                                     | each syncs its roll
    replica <-attested- worker <--RollCall.saved-- half of the machines

That happens when the replicas that save a shard's writes change, so only the first write after a
start or a failure waits for it. Otherwise a custody goes out with each periodic save, and an idle
disk is left alone. A zone that has never had a record sends and saves nothing.

Times are the zone's own: each worker adds its monotonic time to the latest that it has seen. So a
wrong clock ends no claim.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain, combinations
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId, name_of
from presence_actors.core.instants import JITTER_MS, Instant, Now
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import Claim, Custody, Keeper, RollCall
from presence_actors.core.replica.roll import Roll, keeper_of
from presence_actors.core.stored import StoredRoll

#: The number of files that a confirmed write is in, if that many can save.
COPIES: Final = 2
#: A keeper that has been unheard for this long has been done without.
_OUTLIVED_MS: Final = 3 * SAVE_INTERVAL_MS
#: A file remembers this many of its keepers, besides those that the roll names.
_KEEPERS_KEPT: Final = 16

_Copies = tuple[Keeper, ...]


class Witnesses:
    """Holds one worker's roll, its own claims, and how far the others have saved those.

    Args:
        node: This incarnation of the worker.
        shards: The number of shards.
        knobs: The timing settings.
        now: The time of the start.
        remembered: The roll that the start has found outside the files.
        is_first: Whether the whole zone starts. Its time then goes on from the time of day.
    """

    def __init__(
        self,
        node: NodeId,
        *,
        shards: int,
        knobs: Knobs,
        now: Now,
        remembered: Iterable[Custody] = (),
        is_first: bool = False,
    ) -> None:
        self._keeper, self._name, self._shards = keeper_of(node), name_of(node), shards
        self._ask_ms = knobs.gossip_idle_ms
        self.roll = Roll(remembered)
        #: The zone's time minus ours.
        self._lead = max(self.roll.latest, now.wall * is_first) - now.instant
        #: {worker that keeps a roll: its machine}, and the keepers of each machine.
        self._machines: dict[NodeName, str] = {self._name: ""}
        self._witnesses: tuple[_Copies, ...] = ((self._keeper,),)
        self._apart: tuple[_Copies, ...] = ()
        #: While set, a backup counts as complete, so no client's write may be confirmed.
        self.is_sealed = False
        #: {keeper whose records our file has: its `Custody.synced` there}, the newest last.
        self.keepers: dict[Keeper, int] = {self._keeper: 0}
        self._follows: Keeper | None = None
        self._zones: list[ZoneId] = []
        #: {shard: {set of keepers: the time of our first custody with it}}.
        self._copies: dict[ShardId, dict[_Copies, int]] = {}
        self._outlives: dict[ShardId, int] = {}
        #: The shards that a replica has claimed as open since our start.
        self._served: set[ShardId] = set()
        #: The time of our newest custody, of the one that must be saved, and of one that is.
        self._at = self._asked = self._attested = 0
        #: {worker: the time of our newest custody in its file}, and when we last heard it.
        self._saved_by: dict[NodeName, int] = {}
        self._heard_at: dict[NodeName, Instant] = {}
        #: {keeper that waits for our file: the time of its custody}: for the next save, for the
        #: one under way, and as saved.
        self._owed: dict[Keeper, int] = {}
        self._saving: dict[Keeper, int] | None = None
        self._saved: dict[Keeper, int] = {}
        #: `Roll.gist` of the file and of the save under way, and the count of `synced` in that.
        self._gist: object = None
        self._saving_gist: object = None
        self._saving_count = 0
        #: `Roll.claimants` of the same two.
        self._claimants = self._saving_claimants = set[Keeper]()
        self._has_new_records = False
        self._answer: set[NodeName] = set()
        self._renew_at = now.instant
        #: Set when the file is to be synced at once. The caller clears it.
        self.wants_save = False

    # What the worker learns.

    def note_cluster(self, event: ClusterChanged, now: Now) -> bool:
        """Set the zone's workers. Return whether one of them has started or moved."""
        self.is_sealed, self._zones = event.is_sealed, sorted(event.zones)
        machines = {name_of(node): at for node, at in event.witnesses.items()}
        keepers = {name_of(node): keeper_of(node) for node in event.witnesses}
        self._machines = machines | {self._name: machines.get(self._name, "")}
        keepers[self._name], before, apart = self._keeper, self._witnesses, self._apart
        self._witnesses = _by_machine({one: self._machines[name] for name, one in keepers.items()})
        self._apart = _by_machine({keeper_of(node): at for node, at in event.apart.items()})
        if (before, apart) != (self._witnesses, self._apart):
            self._renew_at, self.wants_save = now.instant, self.roll.has_claims
        self._count_votes()
        return before != self._witnesses

    def note_roll(self, custodies: Iterable[Custody], now: Now) -> None:
        """Merge a roll from a file or from another worker."""
        self.roll.merge(one for one in custodies if one.keeper != self._keeper)
        self._lead = max(self._lead, self.roll.latest - now.instant)

    def note_own_file(self, stored: StoredRoll | None, now: Now) -> None:
        """Take over the worker's file, which may be a new one. It has nothing of ours yet."""
        if stored is not None:
            self.note_roll(stored.custodies, now)
            self.keepers = {**stored.keepers, **self.keepers}
            self._follows = [None, *stored.keepers][-1]
        self.end_save(is_saved=False)
        self._gist = None

    def note_call(self, sender: NodeId, call: RollCall, now: Now) -> None:
        """Take another worker's custody, and its answer to ours."""
        name, custody = name_of(sender), call.custody
        self.note_roll([custody], now)
        self._note_served(custody)
        self._heard_at[name] = now.instant
        if call.receiver == self._keeper:
            self._saved_by[name] = max(call.saved, self._saved_by.get(name, 0))
            self._count_votes()
        if call.asks > self._saved.get(custody.keeper, 0):
            known = max(
                self._owed.get(custody.keeper, 0), (self._saving or {}).get(custody.keeper, 0)
            )
            if call.asks > known:
                self._owed[custody.keeper], self.wants_save = custody.at, True
        elif call.asks:
            self._answer.add(name)

    # What its replicas do.

    def claim(
        self, shard: ShardId, saved: Sequence[Keeper], able: Collection[Keeper], now: Now
    ) -> bool:
        """Record who has all of a replica's records. Return whether it may confirm them.

        Args:
            shard: Its shard.
            saved: The keepers that have synced them.
            able: Those that are expected to save the next. Each pair of them is claimed in advance.
            now: The current time.
        """
        first = tuple(sorted(saved)[:COPIES])
        wanted = {first, *(_pairs(able) if len(first) == COPIES else ())}
        before = self._copies.get(shard, {})
        if wanted != before.keys():
            self._copies[shard] = {one: before.get(one, self._at + 1) for one in sorted(wanted)}
            self._asked, self._renew_at = self._at + 1, now.instant
        return self._copies[shard][first] <= self._attested

    def is_outdated(self, shard: ShardId, able: Collection[Keeper]) -> bool:
        """Return whether a replica should find out who has its records, although nobody writes.

        One that is left alone with a good file does not. Until it confirms a write, its peer's file
        is as good.
        """
        if shard not in self._copies:
            return bool(able)
        if len(able) < COPIES:
            return any(keeper not in one for keeper in able for one in self._copies[shard])
        return self._copies[shard].keys() != {*_pairs(able)}

    def note_opened(self, shard: ShardId, now: Now) -> None:
        """Record that a replica serves from the files that were found, whatever they lack."""
        self._outlives[shard] = max(1, now.instant + self._lead)
        self._at = max(self._at, self._outlives[shard])

    def drop(self, shard: ShardId, now: Now) -> None:
        """End the claim of a replica that has gone, at once, since the worker may stop next."""
        self._renew_at = now.instant
        self._copies.pop(shard, None)
        self._outlives.pop(shard, None)

    @property
    def attested(self) -> int:
        """A number that grows when a replica may confirm more."""
        return self._attested

    @property
    def is_whole(self) -> bool:
        """Whether no start would need the files that came before.

        That is so once all shards have opened, and only running keepers have claims, also by our
        file. The claim of one that has ended stands for some seconds after its records were merged.
        """
        if not self.roll.has_claims:
            return True
        running = {*chain(*self._witnesses)}
        is_saved = self._gist is not None and self._claimants <= running
        return len(self._served) == self._shards and is_saved and self.roll.claimants() <= running

    # The disk.

    def note_records(self) -> None:
        """Record that records are being saved. A copy of the file from before is now older."""
        self._has_new_records = True

    def begin_save(self) -> StoredRoll | None:
        """Return what to sync with a periodic save; None if the file has all that matters."""
        if not self.roll.has_claims:
            return None
        count = self.keepers[self._keeper] + self._has_new_records
        named = self.roll.prune(chain(*self._witnesses)) | {*[*self.keepers][-_KEEPERS_KEPT:]}
        named.add(self._keeper)
        self.keepers = {k: n for k, n in self.keepers.items() if k in named}
        stored = Roll([*self.roll, self._custody(count)])
        if (gist := (stored.gist(), self._zones)) == self._gist and not self._owed:
            return None
        self._saving, self._owed, self._has_new_records = self._owed, {}, False
        self._saving_gist, self._saving_count = gist, count
        self._saving_claimants = stored.claimants()
        return StoredRoll([*stored], self.keepers | {self._keeper: count}, zones=self._zones)

    def end_save(self, *, is_saved: bool) -> None:
        """Record the outcome of the save that was under way, whatever it had."""
        saving, self._saving = self._saving, None
        if saving is None:
            return
        if not is_saved:
            self._owed, self._has_new_records = saving | self._owed, True
            return
        self._gist, self.keepers[self._keeper] = self._saving_gist, self._saving_count
        self._follows, self._claimants = None, self._saving_claimants
        waiting = {name_of(keeper) for keeper in saving}
        self._saved = {k: at for k, at in self._saved.items() if name_of(k) not in waiting} | saving
        self._answer |= waiting - {self._name}
        self._saved_by[self._name] = self._saved.get(self._keeper, 0)
        self._count_votes()

    # Output.

    def remembered(self) -> list[Custody]:
        """Return the roll, for a place that outlasts the files."""
        return [*Roll([*self.roll, self._custody()])] if self.roll.has_claims else []

    def deadline(self, now: Now) -> Instant:
        """Return when the next custody or answer is due."""
        return now.instant if self._answer else self._renew_at

    def take_due(self, serving: Iterable[ShardId], now: Now) -> list[Send]:
        """Return the messages that are due. The file has all records of the `serving` shards."""
        names, self._answer = self._answer, set()
        if now.instant >= self._renew_at:
            self._renew_at = now.next_multiple(SAVE_INTERVAL_MS, after_ms=JITTER_MS)
            if self._copies or self.roll.has_claims:
                self._renew(serving, now)
                names = {*self._machines}
        asks = self._asked if self._asked > self._attested else 0
        if asks:
            self._renew_at = min(self._renew_at, Instant(now.instant + self._ask_ms))
        custody, saved = self._custody(), {name_of(k): (k, at) for k, at in self._saved.items()}
        return [
            Send(name, [RollCall(custody, asks, *saved.get(name, ()))])
            for name in sorted(names & self._machines.keys() - {self._name})
        ]

    def _renew(self, serving: Iterable[ShardId], now: Now) -> None:
        self._at = max(self._at + 1, now.instant + self._lead)
        heard = {name: at + _OUTLIVED_MS - now.instant for name, at in self._heard_at.items()}
        # Behind a cut, it is the others who do without us.
        if self._of_half(heard | {self._name: 1}) > 0:
            for shard in serving:
                self._outlives[shard] = max(self._outlives.get(shard, 1), self._at - _OUTLIVED_MS)
        self.roll.merge([custody := self._custody()])
        self._note_served(custody)
        known = (self._owed, self._saving or {}, self._saved)
        if self._asked > max(one.get(self._keeper, 0) for one in known):
            self._owed[self._keeper], self.wants_save = self._at, True

    def _custody(self, synced: int | None = None) -> Custody:
        claims = {
            shard: Claim(tuple(copies), self._outlives.get(shard, 0))
            for shard, copies in sorted(self._copies.items())
        }
        count, follows = self.keepers[self._keeper], self._follows
        if synced is not None:  # It is for the file itself.
            count, follows = synced, None
        return Custody(
            self._keeper,
            self._at,
            count,
            self._shards,
            claims,
            self._witnesses,
            follows,
            self._apart,
        )

    def _note_served(self, custody: Custody) -> None:
        if len(self._served) < self._shards == custody.shards:
            self._served.update(shard for shard, one in custody.claims.items() if one.outlives)

    def _count_votes(self) -> None:
        self._attested = max(self._attested, self._of_half(self._saved_by))

    def _of_half(self, values: Mapping[NodeName, int]) -> int:
        """Return the greatest value that a worker on each of half of the machines has reached."""
        best: dict[str, int] = {}
        for name, machine in self._machines.items():
            best[machine] = max(values.get(name, 0), best.get(machine, 0))
        return sorted(best.values())[len(best) // 2]


def _by_machine(machines: Mapping[Keeper, str]) -> tuple[_Copies, ...]:
    grouped: dict[str, list[Keeper]] = {}
    for keeper, machine in sorted(machines.items()):
        grouped.setdefault(machine, []).append(keeper)
    return tuple(map(tuple, grouped.values()))


def _pairs(keepers: Collection[Keeper]) -> Iterable[_Copies]:
    return combinations(sorted(keepers), COPIES)
