"""Encodes the record of a *trigger*: an app server's wish for one webhook once somebody is gone.

A trigger is a switch among the rules (`core.shared.rules`), of the kind `trigger/ROOM<1f>ID`. Its
user is `ALL` if it waits for an empty room, and its room is empty if it waits for an `offline`.

One that waits for an arrival has the kind `back/ROOM<1f>ID`, and the same value. Release 0.5.0
stores a rule of a kind that it does not know, and never acts on it. Such a trigger has no progress,
and is erased with its user.

Like any rule it has its user's topic, so that a marker erases it.
But it is stored in the shard of its *home*, the topic whose rows it depends on.

The triggers of one user and room share a record of *progress*, of the kind `progress/ROOM`, in the
same shard. It says that she is there, or since when and how she is gone. Its epoch is twice the
time of that event, plus one. It is a record of its own, so that no progress can outrank the end of
a trigger.

In the place of an erased trigger comes a *nameless* one, of the kind `nameless/HASH`, with the same
epoch. It has the app's id until it ends, and never the user or the room, whose name may be hers. It
depends on no rows, so any shard that has it may post it. An ended trigger leaves one too, which
outranks what another replica makes of an older, armed copy.

An app owns things by room, and needs one signal when it may take them back. Its id names the grant,
so its handler needs no order, and repeats do no harm. Each replica counts `after` on its own
monotonic clock; the progress is for those that start later.

Rejected designs: rooms in the status webhook would cost a webhook for each join and leave, even
where nothing is owned, and would lose a short visit before a crash. Progress inside the trigger's
record would either outrank a cancellation from behind a cut, or have no order of its own.

The price: the app must call the service at each grant, and nothing reports a join.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import filterfalse
from typing import Final

import msgspec

from crdt import Key, Origin, Row, Stamp
from presence_actors.core.ids import Topic, UserId, is_worker, keeps_progress
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.rules import (
    ALL,
    BACK,
    NAMELESS,
    PROGRESS,
    TRIGGER,
    is_on,
    is_progress,
    made_by,
    rule_key,
)
from presence_actors.core.stored import StoredShard
from presence_actors.core.trigger_views import Outcome

_SEPARATOR: Final = "\x1f"
_IN_ROOMS: Final = (TRIGGER, BACK, PROGRESS)


#: The outcome with which releases up to 0.5.0 ended a trigger whose webhook had failed for days.
_GIVEN_UP: Final = "given_up"


class TriggerValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a trigger. Its first three fields are those of any switch."""

    ends: None = None
    instead: None = None
    ended_at: WallMs = WallMs(0)
    #: Setting an armed trigger again keeps this time.
    set_at: WallMs = WallMs(0)
    after_ms: int = 0
    #: Where it was set, and so whose receiver gets it.
    zone: str = ""
    #: Once it has ended: an `Outcome`, and what its webhook said.
    outcome: str = ""
    reason: str | None = None
    left_at: WallMs | None = None


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(TriggerValue)


def trigger_key(
    namespace: str, name: str, user: str | None, room: str | None, *, is_back: bool = False
) -> Key:
    """Return the key of a trigger. `name` is the app's id, and `room` a topic without namespace."""
    kind = BACK if is_back else TRIGGER
    return rule_key(namespace, user or ALL, f"{kind}{room or ''}{_SEPARATOR}{name}")


def is_back(key: Key) -> bool:
    """Return whether a key is that of a trigger for an arrival."""
    return key[2].startswith(BACK)


def names_in(key: Key) -> tuple[str, UserId | None, str | None]:
    """Return the id, the user and the room in the key of a trigger.

    >>> names_in(trigger_key("default", "seat-1", None, "room:table"))
    ('seat-1', None, 'room:table')
    """
    room, _, name = key[2].partition("/")[2].partition(_SEPARATOR)
    return name, None if key[1] == ALL else UserId(key[1]), room or None


def home_of(key: Key) -> Topic:
    """Return the topic whose shard has a durable record of any kind.

    >>> home_of(trigger_key("default", "seat-1", "eve", "room:table"))
    'default/room:table'
    """
    kind = key[2]
    room = kind.partition("/")[2].partition(_SEPARATOR)[0] if kind.startswith(_IN_ROOMS) else None
    return Topic(f"{key[0].partition('/')[0]}/{room}" if room else key[0])


def trigger_in(record: Row) -> TriggerValue:
    """Decode a trigger."""
    return _DECODER.decode(record.value)


def armed(key: Key, at: int, value: TriggerValue) -> Row:
    """Return an unstamped trigger that is switched on at this time."""
    return Row(key, Stamp(0), Origin(""), 2 * at, 1, "", _ENCODER.encode(value))


def ended(
    record: Row,
    outcome: Outcome,
    at: WallMs,
    reason: str | None = None,
    left_at: WallMs | None = None,
) -> Row:
    """Return the unstamped trigger that ends `record`, and none that was set later."""
    value = msgspec.structs.replace(
        trigger_in(record), ended_at=at, outcome=outcome, reason=reason, left_at=left_at
    )
    return Row(record.key, Stamp(0), Origin(""), record.epoch | 1, 1, "", _ENCODER.encode(value))


def is_owed(record: Row) -> bool:
    """Return whether a trigger is armed, or has ended with neither acceptance nor cancellation."""
    return is_on(record) or trigger_in(record).outcome == _GIVEN_UP


def rearmed(record: Row) -> Row:
    """Return the unstamped trigger that undoes the end of `record`."""
    old = trigger_in(record)
    value = TriggerValue(set_at=old.set_at, after_ms=old.after_ms, zone=old.zone)
    return armed(record.key, made_by(record) + 1, value)


# The triggers of forgotten users.


class NamelessValue(TriggerValue, frozen=True, array_like=True, gc=False):
    """The value of a nameless trigger. It counts as set by the erasure, with no `after`."""

    #: The app's id. `ended` drops it.
    id: str = ""


_NAMELESS_DECODER: Final = msgspec.msgpack.Decoder(NamelessValue)


def nameless_key(trigger: Key) -> Key:
    """Return the key of the record that takes the place of a trigger when that is erased."""
    digest = blake2b("\x00".join(trigger).encode("utf-8", "surrogatepass"), digest_size=16)
    return rule_key(trigger[0].partition("/")[0], ALL, NAMELESS + digest.hexdigest())


def nameless(record: Row, erased_at: WallMs) -> Row:
    """Return the unstamped record that takes the place of an erased trigger."""
    old, key = trigger_in(record), nameless_key(record.key)
    if not is_owed(record):
        value = _ENCODER.encode(TriggerValue(ended_at=old.ended_at, outcome=old.outcome))
        return Row(key, Stamp(0), Origin(""), record.epoch, 1, "", value)
    name = names_in(record.key)[0]
    return armed(
        key,
        made_by(record if is_on(record) else rearmed(record)),
        NamelessValue(set_at=erased_at, zone=old.zone, id=name),
    )


def nameless_in(record: Row) -> NamelessValue:
    """Decode a nameless trigger."""
    return _NAMELESS_DECODER.decode(record.value)


# Progress.


class Absence(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Since when a user is gone from a room or is `offline`, or a room is empty."""

    #: When the count of `after` began, for the triggers that were set by then.
    since: WallMs
    #: When her last entry ended, or 0 if that is not known. It tells one leave from the next.
    ended_at: WallMs = WallMs(0)
    reason: str | None = None
    #: The last contact.
    left_at: WallMs | None = None
    #: How far the wall clock has jumped ahead during this absence. `since` has been moved along,
    #: but the times at which the triggers were set are that much too early.
    jumped_ms: int = 0


class _ProgressValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a record of progress. Its first fields are those of any rule."""

    ends: None
    instead: None
    #: None while she is there.
    absence: Absence | None
    #: If she was there when a file was last saved: that time.
    heard_at: WallMs | None = None


_PROGRESS_DECODER: Final = msgspec.msgpack.Decoder(_ProgressValue)


def progress_key(trigger: Key) -> Key:
    """Return the key of a trigger's progress.

    >>> progress_key(trigger_key("default", "seat-1", "eve", "room:table"))
    ('default/user:eve', 'eve', 'progress/room:table')
    """
    return *trigger[:2], PROGRESS + (names_in(trigger)[2] or "")


def progress_row(
    key: Key, at: int, absence: Absence | None, *, heard_at: WallMs | None = None
) -> Row:
    """Return the unstamped progress for an event at this time. Without an absence, she is there."""
    value = _ENCODER.encode(_ProgressValue(None, None, absence, heard_at))
    return Row(key, Stamp(0), Origin(""), 2 * at + 1, 1, "", value)


def absence_in(progress: Row) -> Absence | None:
    """Decode a record of progress. Return None if she is there."""
    return _PROGRESS_DECODER.decode(progress.value).absence


def last_contact_in(progress: Row) -> WallMs | None:
    """Return until when a user was there before a restart, if a record of progress says so."""
    return _PROGRESS_DECODER.decode(progress.value).heard_at


def without_progress(records: Iterable[Row]) -> Iterator[Row]:
    """Yield the records that a backup may have. Its users may have returned since it was taken."""
    return filterfalse(is_progress, records)


def unrecorded_until(contacts: Iterable[tuple[str, int]]) -> WallMs:
    """Return the last activity of the workers among these that keep no progress, or else 0."""
    old = (at for node, at in contacts if is_worker(node) and not keeps_progress(node))
    return WallMs(max(old, default=0))


def progress_in_file(stored: StoredShard) -> Iterator[Row]:
    """Yield unstamped records of what the end of a file adds to its progress.

    A user who was there was so until then, whatever a replica behind a cut has seen before. And if
    an earlier release has served since a record was written, its count begins anew.
    """
    contacts = stored.sessions.contacts
    ended_at, floor = max(contacts.values(), default=0), unrecorded_until(contacts.items())
    for place, key in enumerate(stored.records.keys):
        if not key[2].startswith(PROGRESS):
            continue
        record = stored.records.row(place)
        if made_by(record) < floor:
            yield progress_row(key, floor, Absence(floor))
        elif made_by(record) < ended_at and absence_in(record) is None:
            yield progress_row(key, ended_at, None, heard_at=WallMs(ended_at))
