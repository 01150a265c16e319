"""Encodes *rules*: the durable records that restrict who sees whom, and the activities of backends.

The key of a rule is (a user's topic, that user, kind), like that of any durable record.

=====================  =================  ==================================================
kind                   in the topic of    meaning
=====================  =================  ==================================================
``hides/ALICE``        the watcher        ALICE is hidden from the watcher. Gateways apply it
``hidden_from/BOB``    the hidden user    The same block, for listing
``last_seen_private``  the user           Watchers get no last-seen time
``revoked``            a user, or `ALL`   Tokens and permits issued up to a time are refused
``revoked_room/NAME``  the user           The same, for the topic of a room or a watched user.
                                          A ``*`` at its end stands for anything
``revoked_id/JTI``     `ALL`              One token or permit is refused
``forgotten/HASH``     `ALL`              The *marker* of a forgotten user
``erased_by/WORKER``   `ALL`              A worker has erased users
                                          (`core.replica.records.erasure`)
``activity/NAME``      the user           An app server has set or cleared an activity
``trigger/...``        a user, or `ALL`   A trigger (`core.shared.trigger_records`)
``back/...``           a user, or `ALL`   A trigger that waits for an arrival
``nameless/HASH``      `ALL`              What is left of the trigger of a forgotten user
``progress/ROOM``      a user, or `ALL`   Since when and how the user of triggers is gone
``member/ALICE``       a group            ALICE is or was a member (`core.shared.groups`)
``declared``           a group            All members were declared at once
=====================  =================  ==================================================

The first three are *switches*. Switching on has the epoch 2 x its time, and switching off adds
one to the epoch that it has seen. So off never undoes an on that is newer than the one it knew of.
The value of a switch that is off has the time of the last such command, for a repeated one, and
the time at which it stopped hiding. Watchers get no time from before that.

The epoch of a revocation is its time, so it only grows. Every gateway receives all revocations.

The epoch of an activity is 2 x its time + 1, so the later one wins. An even epoch would make it a
switch that is on, which keeps its first value. The record stays for `ACTIVITY_MS_MAX`, however soon
the activity ends. Otherwise an older and longer one could return from a file.

A block stores the activities that its watcher goes on seeing. A gateway without the user's records
cannot, and hiding must not wait, so it stores the time for which readers look them up. Later
changes must not show, so an activity's record keeps each version during which a block was made.
Any block counts, since an incomplete copy of it may still be behind a cut.

A marker is a rule in every shard, since any shard may have a block that names the user. It has a
keyed hash of the id, the hash's secret, and a time. An erased record is dropped without a
tombstone, wherever it turns up.

A rule is erased if it was made by the marker's time. For a user's own records, time is not
enough: a zone that is cut off keeps writing them. So whatever writes one in knowledge of the
marker puts the marker's *generation* into its epoch, and records without it are erased. The
generation also makes the records of a user who signs up again supersede the erased ones. In place
of a generation, entries have the flag `RETURNED`.

All rules are stored on disk. A change that the last release cannot skip needs a new file format.

Rejected for forgotten users: tombstones would keep the id in their keys. If the hash's key were
kept outside the data, a restore without it would bring users back.

The price of markers: each erasure scans all records, and a reader of the files can test a guessed
id.
"""

import heapq
import sys
from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, Final, NamedTuple

import msgspec

from crdt import Key, Origin, Row, Stamp
from crdt.rows import epoch_move
from presence_actors.core.entries import Meta
from presence_actors.core.epochs import made_at, turn_of
from presence_actors.core.ids import UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import ACTIVITY_MS_MAX, ACTIVITY_VERSIONS_MAX, REPEAT_MS_MAX
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    RETURNED,
    Goodbye,
    TimedActivity,
    decode_entry,
    decode_notified,
    goodbye_fields,
)

HIDES: Final = "hides/"
HIDDEN_FROM: Final = "hidden_from/"
LAST_SEEN_PRIVATE: Final = "last_seen_private"
REVOKED: Final = "revoked"
REVOKED_ROOM: Final = "revoked_room/"
REVOKED_WATCH: Final = REVOKED_ROOM + "user:"
REVOKED_ID: Final = "revoked_id/"
FORGOTTEN: Final = "forgotten/"
ERASED_BY: Final = "erased_by/"
ACTIVITY: Final = "activity/"
TRIGGER: Final = "trigger/"
BACK: Final = "back/"
NAMELESS: Final = "nameless/"
PROGRESS: Final = "progress/"
MEMBER: Final = "member/"
#: Stands for all users of a namespace, or before a name for a group. No id has a control character.
ALL: Final = UserId("\x1f")

_OTHER_KINDS: Final = frozenset([INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY])


class _Value(msgspec.Struct, frozen=True, array_like=True, gc=False):
    #: When the record may be dropped, or None.
    ends: WallMs | None = None
    #: What the watcher of a block sees of the hidden user.
    instead: Goodbye | None = None


class _OffValue(_Value, frozen=True, array_like=True, gc=False):
    #: When the switch was switched off. Files of the first releases lack it.
    at: WallMs = WallMs(0)
    #: When it was last on, or 0 if that is unknown. Further commands leave this as it is.
    lifted_at: WallMs = WallMs(0)


_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_DECODER: Final = msgspec.msgpack.Decoder(_Value)
_OFF_DECODER: Final = msgspec.msgpack.Decoder(_OffValue)
#: The epoch of a switch that is off without having been on. It supersedes no other.
_NEVER_ON: Final = 1


def rule_key(namespace: str, user: str, kind: str) -> Key:
    """Return the key of a rule."""
    return user_topic(namespace, user), user, kind


def is_rule(row: Row) -> bool:
    """Return whether a durable record is a rule."""
    return row.key[2] not in _OTHER_KINDS


def is_revocation(row: Row) -> bool:
    """Return whether a durable record is a revocation."""
    return row.key[2].startswith(REVOKED)


def is_trigger(row: Row) -> bool:
    """Return whether a durable record is a trigger for a leave or an arrival, armed or ended."""
    return row.key[2].startswith((TRIGGER, BACK))


def is_nameless(row: Row) -> bool:
    """Return whether a durable record stands for the trigger of a forgotten user."""
    return row.key[2].startswith(NAMELESS)


def is_progress(row: Row) -> bool:
    """Return whether a durable record is the progress of triggers."""
    return row.key[2].startswith(PROGRESS)


def _other_user_in(kind: str) -> str | None:
    """Return the user that the kind of a rule names, if any."""
    if kind.startswith(REVOKED_WATCH):
        # A pattern names nobody. Otherwise forgetting a user called `*` would erase it.
        return None if kind.endswith("*") else kind.removeprefix(REVOKED_WATCH)
    return kind.partition("/")[2] if kind.startswith((HIDES, HIDDEN_FROM, MEMBER)) else None


def holder_of(kind: str) -> str:
    """Return the holder of the rules of a kind: `FOR_ALL` if every gateway receives them."""
    return FOR_ALL if kind.startswith((REVOKED, FORGOTTEN)) else ""


def revocation(key: Key, up_to: WallMs, *, ends: WallMs | None) -> Row:
    """Return an unstamped revocation of all that its key names and that was issued by `up_to`."""
    return Row(key, Stamp(0), Origin(""), up_to, 1, FOR_ALL, _ENCODER.encode(_Value(ends)))


def switched_on(key: Key, wall: WallMs, instead: Goodbye | None = None) -> Row:
    """Return an unstamped switch that is on. `rule_over` orders it after the stored one."""
    value = _ENCODER.encode((None, goodbye_fields(instead)))
    return Row(key, Stamp(0), Origin(""), 2 * wall, 1, "", value)


def switched_off(key: Key, wall: WallMs, current: Row | None) -> Row:
    """Return the unstamped switch that undoes `current`, and nothing newer.

    Without `current`, it only stops the repeat of an earlier command that has yet to switch on.
    """
    epoch = _NEVER_ON if current is None else current.epoch | 1
    value = _OffValue(at=wall, lifted_at=wall if is_on(current) else lifted_at(current))
    return Row(key, Stamp(0), Origin(""), epoch, 1, "", _ENCODER.encode(value))


def lifted_at(switch: Row | None) -> WallMs:
    """Return when a switch that is off stopped hiding, or else 0."""
    if switch is None or is_on(switch):
        return WallMs(0)
    return _OFF_DECODER.decode(switch.value).lifted_at


def is_on(switch: Row | None) -> bool:
    """Return whether a switch exists and is on."""
    return switch is not None and not switch.epoch & 1


def _switched_at(switch: Row) -> WallMs:
    """Return when a switch was last switched on, or an activity was written."""
    return WallMs(switch.epoch >> 1)


def changed_at(rule: Row) -> WallMs:
    """Return the time of the last command for a switch or an activity."""
    if is_on(rule) or is_activity(rule):
        return _switched_at(rule)
    return _OFF_DECODER.decode(rule.value).at or _switched_at(rule)


def _is_switch(record: Row) -> bool:
    return record.key[2].startswith((HIDES, HIDDEN_FROM, LAST_SEEN_PRIVATE))


def goodbye_in(block: Row) -> Goodbye:
    """Return what the watcher of a block sees of the hidden user."""
    return _DECODER.decode(block.value).instead or Goodbye()


def ends_at(rule: Row) -> WallMs | None:
    """Return when a rule ends, or None if it is kept."""
    return _DECODER.decode(rule.value).ends


def has_ended(record: Row, wall: WallMs) -> bool:
    """Return whether a durable record has ended, as activities and some other rules do."""
    if is_activity(record):
        return _switched_at(record) + ACTIVITY_MS_MAX <= wall
    if record.epoch == _NEVER_ON and _is_switch(record):
        return changed_at(record) + REPEAT_MS_MAX <= wall
    end = ends_at(record) if record.holder == FOR_ALL and is_rule(record) else None
    return end is not None and end <= wall


def rule_over(new: Row, current: Row | None) -> Row | None:
    """Return the record to write for a new rule, or None if `current` holds.

    Switching on always succeeds. A repeated block keeps its first goodbye; otherwise the watcher
    would learn whether the user has been online since. A second block shows no time of the first.
    """
    if current is None:
        return new
    if new.epoch == current.epoch and _is_switch(new) and not is_on(new):
        return new if changed_at(new) > changed_at(current) else None
    if new.holder == FOR_ALL or not is_on(new):
        return new if new.epoch > current.epoch else None
    value = current.value if is_on(current) else new.value
    if new.key[2].startswith(HIDES) and (at := lifted_at(current)):
        value = switched_on(new.key, at, goodbye_in(new).not_before(at)).value
    return new._replace(epoch=max(new.epoch, (current.epoch | 1) + 1), value=value)


# --- activities -----------------------------------------------------------------------------------


class _Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What an `offline` activity was from one write until the next."""

    made: WallMs
    replaced: WallMs
    data: Meta
    until: WallMs


class _ActivityValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of an activity. Its first fields are those of any rule."""

    until: WallMs
    instead: None
    #: None if the activity was cleared.
    data: Meta | None
    offline: bool
    #: Oldest first. Encoded only if set.
    earlier: tuple[_Version, ...] = ()


_ACTIVITY_DECODER: Final = msgspec.msgpack.Decoder(_ActivityValue)


def is_activity(row: Row) -> bool:
    """Return whether a durable record sets or clears an activity."""
    return row.key[2].startswith(ACTIVITY)


def activity_row(
    key: Key, made: WallMs, data: Meta | None = None, until: int = 0, *, offline: bool = False
) -> Row:
    """Return an unstamped activity, which never outlasts its record. Without `data`, it clears."""
    value = (min(until, made + ACTIVITY_MS_MAX), None, data, offline)
    return Row(key, Stamp(0), Origin(""), 2 * made + 1, 1, "", _ENCODER.encode(value))


def activities_in(records: Iterable[Row], wall: WallMs) -> list[TimedActivity]:
    """Return the running activities among a user's durable records, sorted by name."""
    running: list[TimedActivity] = []
    for row in sorted(filter(is_activity, records)):
        value, name = _ACTIVITY_DECODER.decode(row.value), row.key[2].removeprefix(ACTIVITY)
        if value.data is not None and value.until > wall:
            running.append(TimedActivity(name, value.data, value.until, value.offline))
    return running


def may_show(activity: Row) -> bool:
    """Return whether an activity's record has data, for all watchers or for blocked ones."""
    value = _ACTIVITY_DECODER.decode(activity.value)
    return value.data is not None or bool(value.earlier)


def with_earlier_versions(new: Row, current: Row, blocked_at: Iterable[WallMs]) -> Row:
    """Return an activity's next record, with the versions that the user's blocks may show."""
    old, made, now = _ACTIVITY_DECODER.decode(current.value), changed_at(current), changed_at(new)
    versions = [*old.earlier]
    if old.data is not None and old.offline and max(blocked_at, default=0) >= made:
        versions.append(_Version(made, now, old.data, old.until))
    if not (kept := tuple(one for one in versions if one.until > now)[:ACTIVITY_VERSIONS_MAX]):
        return new
    value = msgspec.structs.replace(_ACTIVITY_DECODER.decode(new.value), earlier=kept)
    return new._replace(value=_ENCODER.encode(value))


def completed(goodbye: Goodbye, records: Iterable[Row]) -> Goodbye:
    """Return the goodbye of a block, with the activities that its gateway could not know of."""
    if (at := goodbye.incomplete_at) is None:
        return goodbye
    found: dict[str, TimedActivity] = {}
    for row in filter(is_activity, records):
        value, name = _ACTIVITY_DECODER.decode(row.value), row.key[2].removeprefix(ACTIVITY)
        if value.data is not None and value.offline and changed_at(row) <= at:
            found[name] = TimedActivity(name, value.data, value.until, offline=True)
        for one in value.earlier:
            if one.made <= at < one.replaced:
                found[name] = TimedActivity(name, one.data, one.until, offline=True)
    found |= {one.name: one for one in goodbye.activities}
    return msgspec.structs.replace(goodbye, activities=tuple(found[one] for one in sorted(found)))


# --- markers --------------------------------------------------------------------------------------

_DIGEST_BYTES: Final = 12
#: Leaves 22 bits, the width of an intent's turn.
_GENERATION_SHIFT: Final = 20
#: In the epoch of a webhook record, the generation is above this many bits of delivery state.
STATE_BITS: Final = 2


class Marker(NamedTuple):
    """When a user was forgotten, and the secret under which the id is hashed."""

    at: WallMs
    secret: bytes
    #: That time by the clock of the tokens' issuer, if it falls into another second.
    issued_before: WallMs | None = None

    @property
    def revokes_until(self) -> WallMs:
        """A time in the last second whose tokens the marker revokes."""
        return self.issued_before or self.at


class _MarkerValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a marker. Its first fields are those of any rule."""

    ends: WallMs
    instead: None
    secret: Annotated[bytes, msgspec.Meta(max_length=blake2b.MAX_KEY_SIZE)]
    issued_before: WallMs | None = None


_MARKER_DECODER: Final = msgspec.msgpack.Decoder(_MarkerValue)


def _kind_of(user: str, secret: bytes) -> str:
    name = user.encode("utf-8", "surrogatepass")
    return FORGOTTEN + blake2b(name, key=secret, digest_size=_DIGEST_BYTES).hexdigest()


def marker_row(namespace: str, user: str, marker: Marker, *, kept_ms: int) -> Row:
    """Return a marker as an unstamped rule."""
    key = rule_key(namespace, ALL, _kind_of(user, marker.secret))
    fields = _MarkerValue(WallMs(marker.at + kept_ms), None, marker.secret, marker.issued_before)
    value = _ENCODER.encode(
        fields if marker.issued_before else msgspec.structs.astuple(fields)[:-1]
    )
    return Row(key, Stamp(0), Origin(""), marker.at, 1, FOR_ALL, value)


def marker_in(row: Row) -> Marker:
    """Decode a marker."""
    value = _MARKER_DECODER.decode(row.value)
    return Marker(WallMs(row.epoch), value.secret, value.issued_before)


def is_marker(row: Row) -> bool:
    """Return whether a durable record is a marker."""
    return row.key[2].startswith(FORGOTTEN)


def generation_of(forgotten_at: WallMs | None) -> int:
    """Return a number that grows with the time of a marker; 0 without a marker."""
    return (forgotten_at or 0) >> _GENERATION_SHIFT


def made_by(record: Row) -> WallMs:
    """Return the earliest time of a marker that erases a durable record."""
    if is_revocation(record):
        return WallMs(record.epoch // 1_000 * 1_000)  # A marker revokes its whole second, too.
    if is_rule(record):
        return _switched_at(record)
    # The epoch of a last-seen record has the layout of an intent's.
    return decode_notified(record.value).at if record.key[2] == NOTIFIED_KEY else made_at(record)


class Markers:
    """Finds the marker of a user. That takes one hash for each secret of the namespace."""

    def __init__(self) -> None:
        #: {namespace: {secret: {kind of a marker: its time}}}. No level is empty.
        self._times: dict[str, dict[bytes, dict[str, WallMs]]] = {}
        #: {a marker's time, namespace and kind: its `issued_before`}, for the few that have one.
        self._issued_before: dict[tuple[WallMs, str, str], WallMs] = {}
        #: A heap of each marker's end, time, namespace and kind.
        self._ends: list[tuple[WallMs, WallMs, str, str]] = []

    def __bool__(self) -> bool:
        return bool(self._times)

    def add(self, marker: Row) -> bool:
        """Store a marker, and return whether it is new or later than the stored one."""
        namespace, kind = sys.intern(marker.key[0].partition("/")[0]), marker.key[2]
        value, at = _MARKER_DECODER.decode(marker.value), WallMs(marker.epoch)
        times = self._times.setdefault(namespace, {}).setdefault(value.secret, {})
        is_new = at > times.get(kind, -1)
        if is_new:
            times[kind] = at
            if value.issued_before is not None:
                self._issued_before[at, namespace, kind] = value.issued_before
            heapq.heappush(self._ends, (value.ends, at, namespace, kind))
        return is_new

    def add_all(self, records: Iterable[Row]) -> list[str]:
        """Store the markers among durable records, and return the namespaces that gained one."""
        new = [row for row in records if is_marker(row) and self.add(row)]
        return [*dict.fromkeys(row.key[0].partition("/")[0] for row in new)]

    def drop_ended(self, wall: WallMs) -> None:
        """Drop the markers that have been kept long enough."""
        while self._ends and self._ends[0][0] <= wall:
            _, at, namespace, kind = heapq.heappop(self._ends)
            self._issued_before.pop((at, namespace, kind), None)
            secrets = self._times.pop(namespace, {})
            for times in secrets.values():
                if times.get(kind) == at:
                    del times[kind]
            if left := {secret: times for secret, times in secrets.items() if times}:
                self._times[namespace] = left

    def secret_of(self, namespace: str) -> bytes | None:
        """Return the secret for the next marker of a namespace, if it has markers."""
        return min(self._times.get(namespace, ()), default=None)

    def find(self, namespace: str, user: str) -> Marker | None:
        """Return the latest marker of a user, if any."""
        found: Marker | None = None
        for secret, times in self._times[namespace].items() if namespace in self._times else ():
            at = times.get(kind := _kind_of(user, secret))
            if at is not None and (found is None or at > found.at):
                found = Marker(at, secret, self._issued_before.get((at, namespace, kind)))
        return found

    def forgotten_at(self, topic: str, user: str) -> WallMs | None:
        """Return when a user was last forgotten in the namespace of a topic, if ever."""
        marker = self.find(topic.partition("/")[0], user) if self._times else None
        return None if marker is None else marker.at

    def latest_of(self, key: Key) -> WallMs | None:
        """Return when any user that a record names was last forgotten, if ever."""
        topic, user, kind = key
        at = None if user.startswith(ALL) else self.forgotten_at(topic, user)
        if (named := _other_user_in(kind)) is not None:
            other = self.forgotten_at(topic, named)
            return at if other is None else max(other, at or other)
        return at

    def erases(self, record: Row) -> bool:
        """Return whether a durable record belongs to a user who has been forgotten since."""
        at = self.latest_of(record.key) if self._times else None
        if at is None:
            return False
        if is_rule(record):
            return made_by(record) <= at
        is_notified = record.key[2] == NOTIFIED_KEY
        generation = epoch_move(record.epoch) >> STATE_BITS if is_notified else turn_of(record)
        return generation < generation_of(at) or made_by(record) <= at

    def ends(self, entry: Row) -> bool:
        """Return whether a live entry is from before its user was forgotten, or ignores that."""
        at = self.forgotten_at(*entry.key[:2])
        return at is not None and (
            not entry.status & RETURNED or decode_entry(entry.value).since <= at
        )
