"""Tracks the invisible users that a gateway has to filter out of its rooms.

Only the holder ends an entry, and a dead or partitioned holder never receives the intent. Replicas
therefore send each new `invisible`, and each later intent of that user, to every attached gateway.
A gateway hides these users whichever gateway holds their entries. The only exception is an entry
whose own row says `stays_visible`, and this module is not told of such entries.

That copy is needless once all holders have the intent, and the tombstones of what they ended are
gone: the user's next session loads the intent anyway. So an intent ages by one *round* whenever
its replica confirms that it is in contact with all servers and saves its records. Time in a
partition or without a disk does not count.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from math import ceil
from typing import Final

from crdt import REMOVED, Key, Row
from presence_actors.core.entries import IntentStatus
from presence_actors.core.gateway.context import Context
from presence_actors.core.ids import Namespace, ShardId, Topic, UserId, user_topic
from presence_actors.core.instants import Instant, WallClock
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.values import FOR_ALL, INTENT_KEY, Goodbye

ROUNDS_PER_HORIZON: Final = 16
#: The first two confirmations can follow an intent at once, and so prove nothing about it.
_EARLY_ROUNDS: Final = 2


class InvisibleUsers:
    """The recent intents of users that are or were invisible, and the room entries of all users."""

    def __init__(self, context: Context, *, shards: int) -> None:
        self._context = context
        #: Is due when there are users to take.
        self.timer = Timer()
        #: Per shard, the newest intent of each user, by the user's topic.
        self._intents: list[dict[str, Row]] = [{} for _ in range(shards)]
        #: The rounds that each of these intents has left.
        self._rounds: dict[str, int] = {}
        horizons = context.knobs.horizon.retention_ms / context.knobs.horizon_ms
        self._all_rounds = _EARLY_ROUNDS + ceil(horizons * ROUNDS_PER_HORIZON)
        self._users: dict[str, dict[str, int]] = {}
        #: When each intent expires, if it does.
        self._expiries: LeaseTable[tuple[ShardId, str]] = LeaseTable(self.timer)
        self._clock = WallClock()
        #: The topics of the users whose visibility has changed since the last `take_changed`.
        self._changed: dict[Topic, None] = {}
        #: The topics of invisible users that got an entry since the last `take_doubted`.
        self._doubted: dict[Topic, None] = {}
        #: {user: the keys of the live entries in rooms}. Most have one, which needs no table.
        self._entries: dict[str, Key | dict[Key, None]] = {}

    def of(self, namespace: str) -> Mapping[str, int]:
        """Return the invisible users of a namespace with their last seen. It stays up to date."""
        return self._users.setdefault(namespace, {})

    # Intents.

    def intents_of(self, shard: ShardId) -> Collection[Row]:
        """Return the stored intents of a shard."""
        return self._intents[shard].values()

    @property
    def intents(self) -> Iterator[Row]:
        """The stored intents of all shards."""
        return (row for intents in self._intents for row in intents.values())

    def merge(self, shard: ShardId, row: Row) -> None:
        """Store a durable record, if it affects visibility and is newer than the stored one."""
        topic = row.key[0]
        if row.holder != FOR_ALL or row.key[2] != INTENT_KEY:
            return
        stored = self._intents[shard].get(topic)
        if stored is None or stored.order < row.order:
            self._intents[shard][topic], self._rounds[topic] = row, self._all_rounds
            self._update_visibility(shard, row)

    def age(self, shard: ShardId, intent: Row) -> None:
        """Count a round, and drop the intent after its last. If it hides an entry, start over."""
        topic, user, _ = intent.key
        if self._intents[shard].get(topic) is not intent:
            return
        if user in self.of(topic.partition("/")[0]) and self.entries_of(topic):
            self._rounds[topic], self._doubted[Topic(topic)] = self._all_rounds, None
            self.timer.wake()
        elif self._rounds[topic] > 1:
            self._rounds[topic] -= 1
        else:
            self.drop(shard, intent)

    def drop(self, shard: ShardId, intent: Row) -> None:
        """Remove a stored intent, as if the user had never had one."""
        del self._intents[shard][intent.key[0]], self._rounds[intent.key[0]]
        self._update_visibility(shard, intent._replace(status=REMOVED))

    def _update_visibility(self, shard: ShardId, row: Row) -> None:
        topic, user, _ = row.key
        users = self._users.setdefault(topic.partition("/")[0], {})
        now = self._context.now
        intent = intent_of([row], now.wall)
        if intent.until is None:
            self._expiries.release((shard, topic))
        else:
            until = Instant(now.instant + max(1, intent.until - now.wall))
            self._expiries.renew((shard, topic), until)
        is_invisible = intent.status == IntentStatus.INVISIBLE
        was_invisible = users.pop(user, None) is not None
        if is_invisible:
            users[user] = (intent.instead or Goodbye()).last_seen or 0
        if is_invisible != was_invisible:
            self._changed[Topic(topic)] = None
            self.timer.wake()

    def take_changed(self) -> Iterable[Topic]:
        """Return the topics of the users that have become visible or invisible."""
        now = self._context.now
        due = self._expiries.take_expired(now.instant)
        if self._clock.was_set(now):
            due = [(ShardId(n), topic) for n, shard in enumerate(self._intents) for topic in shard]
        for shard, topic in due:
            self._update_visibility(shard, self._intents[shard][topic])
        changed, self._changed = self._changed, {}
        return changed

    def take_doubted(self) -> Iterable[Topic]:
        """Return the topics to load, because their users are hidden in spite of live entries.

        An outdated replica may have sent an `invisible` whose end this gateway no longer has.
        """
        doubted, self._doubted = self._doubted, {}
        return doubted

    # Entries.

    def note_entry(self, namespace: Namespace, key: Key, is_live: bool) -> None:  # noqa: FBT001
        """Record whether an entry in a room is live."""
        user = key[1]
        known = self._entries.get(user)
        if not is_live:
            if isinstance(known, dict):
                known.pop(key, None)
            if known in (key, {}):
                del self._entries[user]
            return
        if known is None:
            self._entries[user] = key
        elif isinstance(known, dict):
            known[key] = None
        elif known != key:
            self._entries[user] = {known: None, key: None}
        self.hides_entry(namespace, user)

    def hides_entry(self, namespace: str, user: str) -> bool:
        """Return whether a user with a live entry is invisible. If so, have that looked up."""
        is_invisible = user in self._users.get(namespace, ())
        if is_invisible:
            self._doubted[user_topic(namespace, UserId(user))] = None
            self.timer.wake()
        return is_invisible

    def entries_of(self, topic: str) -> list[Key]:
        """Return the keys of the live entries in rooms of the user with this topic."""
        namespace, _, user = topic.partition("/user:")
        known = self._entries.get(user, {})
        keys = known if isinstance(known, dict) else (known,)
        return [key for key in keys if key[0].startswith(f"{namespace}/")]
