"""Decides which records enter a replica's durable map, and which leave it.

`DurableRecords` drops records itself, since a drop is neither published nor gossiped. Records that
are to be written are returned unstamped, for `writer`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from crdt import Key, Row, Rows, VersionVector
from presence_actors.core.ids import name_of, zone_of
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.records.adoption import newer_records, restored_records
from presence_actors.core.replica.records.erasure import Erasure
from presence_actors.core.replica.records.retention import Retention
from presence_actors.core.replica.records.user_records import (
    InvisibleIntents,
    intent_records,
    intents_to_repeat,
    records_of_last_seen,
)
from presence_actors.core.replica.webhooks.lanes import Lanes
from presence_actors.core.replica.webhooks.progress import Progress
from presence_actors.core.replica.webhooks.sender import Webhooks
from presence_actors.core.replica.webhooks.triggers import Triggers
from presence_actors.core.shared.returns import News
from presence_actors.core.shared.rules import has_ended
from presence_actors.core.stored import Restored
from presence_actors.core.values import FOR_ALL


class DurableRecords:
    """Connects a replica's erasure, retention, triggers, webhooks and `invisible` intents."""

    def __init__(
        self,
        context: Context,
        lanes: Lanes,
        news: Callable[[Now], News],
        *,
        has_webhooks: bool,
        has_disk: bool,
    ) -> None:
        store, knobs, zone = context.store, context.knobs, zone_of(context.node)
        self._context = context
        self._durable = store.durable
        self.erasure = Erasure(
            name_of(context.node), store, knobs, has_disk=has_disk, on_dropped=self._on_dropped
        )
        markers = self.erasure.markers
        self.progress = Progress(context, lanes, markers)
        #: None if webhooks are disabled.
        self.webhooks = (
            Webhooks(context, lanes, markers, self.progress, news) if has_webhooks else None
        )
        #: Without webhooks, it only answers questions.
        self.triggers = (
            Triggers(
                context, lanes, self.progress, markers, lambda: news(context.now), has_webhook=False
            )
            if self.webhooks is None
            else self.webhooks.triggers
        )
        self.retention = Retention(store.durable, knobs, zone if has_webhooks else None)
        self.invisible = InvisibleIntents(markers)
        #: What the file had at the start.
        self.loaded = VersionVector()
        #: The records written for intents before the sync, without the history of their users.
        self._early: dict[Key, Row] = {}

    # From files.

    def load(self, records: Rows, vector: VersionVector, now: Now) -> bool:
        """Fill the empty map from our file. Return False if the stamps are ahead of our clock."""
        is_loaded = self._context.store.load(records, vector, now)
        self.loaded = self._durable.vector
        if self.webhooks is not None:
            self.webhooks.statuses.note_file(records)
        self.invisible.note(self._durable.holder_rows(FOR_ALL))
        self.erasure.note_loaded(now)
        return is_loaded

    def for_handover(self, records: Sequence[Row]) -> list[Row]:
        """Return those records of another file that supersede the stored ones."""
        if self.webhooks is not None:
            self.webhooks.statuses.note_file(records)
        admitted = self._admit(records)
        self.erasure.delete_refused(records, admitted, self._context.now)
        return newer_records(self._durable, [*admitted, *self._nameless_for(records)])

    def for_backup(
        self, records: Sequence[Row], *, replace: bool
    ) -> tuple[list[Row], Counter[Restored]]:
        """Return the records to write for those of a backup, and how many had each outcome."""
        admitted, wall = self._admit(records), self._context.now.wall
        written, counts = restored_records(self._durable, admitted, wall, replace=replace)
        written += newer_records(self._durable, self._nameless_for(records))
        return written, counts + Counter({Restored.VOID: len(records) - len(admitted)})

    def _admit(self, records: Iterable[Row]) -> list[Row]:
        now = self._context.now
        return self.retention.admit(self.erasure.admit(records, now), now)

    def _nameless_for(self, records: Iterable[Row]) -> list[Row]:
        return self.retention.admit(self.erasure.nameless_for(records).values(), self._context.now)

    # From gateways.

    def for_intents(self, received: Iterable[Row]) -> list[Row]:
        """Return the records to write for the intents among a gateway's records."""
        context = self._context
        records = intent_records(
            context.store.maps,
            self.erasure.admit(received, context.now),
            wall=context.now.wall,
            drift_ms_max=context.knobs.drift_ms_max,
        )
        records = self.erasure.with_generations(records)
        if not context.is_ready:
            self._early.update((row.key, row) for row in records)
        return records

    def take_early_intents(self) -> list[Row]:
        """Return the records to write again once the replica has synced.

        An intent from before the sync may have lost to an older one with a greater turn.
        """
        now = self._context.now
        early = intents_to_repeat(self._durable, self._early.values(), now.wall)
        self._early = {}
        return self.for_intents(early) if self._context.store.is_clock_usable(now) else []

    def for_departures(self, departures: list[tuple[Row, WallMs]]) -> list[Row]:
        """Return the last-seen records for tombstones, each given with its last contact."""
        now = self._context.now
        self.erasure.make_room((row for row, _ in departures), now)
        records = records_of_last_seen(self._durable, departures, now.wall)
        return self.erasure.with_generations(records)

    # Dropping.

    def drop_expired(self, *, is_in_contact: bool) -> list[Row]:
        """Visit the next few records, drop those that have expired, and return all visited.

        Args:
            is_in_contact: Whether all replicas and gateways are in contact.
        """
        retention, is_void, now = self.retention, self.erasure.is_void, self._context.now
        retention.note_contact(now, is_whole=is_in_contact)
        if visited := retention.take_step(now):
            expired = [row for row in visited if is_void(row, now) or retention.may_drop(row)]
            self.erasure.drop(expired)
            self._context.store.keep_origins(expired, now)
        return visited

    def drop_ended(self) -> None:
        """Like `drop_expired`, where only activities expire. They are a month old, so go slowly."""
        now = self._context.now
        if visited := self.retention.take_step(now, is_slow=True):
            self.erasure.drop([row for row in visited if has_ended(row, now.wall)])

    def _on_dropped(self, records: list[Row]) -> None:
        self.invisible.drop(records)
        if self._context.is_ready:
            self.progress.note_records(records)
        if self.webhooks is not None:
            self.webhooks.note_dropped(records)
