"""Converts a room's snapshots and diffs to Phoenix's `presence_state` and `presence_diff`.

A meta's `phx_ref` is a digest of the entry's ref and visible content. It is therefore the same at
every gateway and after every reconnect. A change gives a new ref, and reverting it restores the old
one. A diff has the new metas in `joins` and the old ones in `leaves`. No ref is in both: the stock
client applies leaves last and would lose the meta.

A diff is translated against the *view* of its recipient: the entries that this subscriber has.
Blocks give the subscribers of one room different frames. Subscribers therefore share a view, and
its encoded frames, only while they have equal entries.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import is_
from typing import Final

import msgspec

from presence_actors.core.entries import PROFILE_FIELD, Meta
from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.vocabulary import Diff, Entry, Snap
from presence_actors.wire.stock.frames import NO_QUIRKS, Quirks, Version, tail

STATE: Final = "presence_state"
DIFF: Final = "presence_diff"
#: The payload limit for clients that reject frames above 1 MiB. The rest is for the envelope.
SMALL_FRAME_BYTES_MAX: Final = 1000 * 1024
#: The overhead of a change, on top of its keys and metas.
_CHANGE_BYTES: Final = 32

_REF_PREFIX: Final = "phx_ref"
_ESCAPE: Final = "~"
#: supabase-kt reads this key of any payload as a reply's status, and disconnects on an object.
_STATUS: Final = "status"
#: Properties of every JavaScript object. As keys they make the handlers of older clients throw.
_PROTOTYPE_NAMES: Final = frozenset(
    {
        "__defineGetter__",
        "__defineSetter__",
        "__lookupGetter__",
        "__lookupSetter__",
        "__proto__",
        "constructor",
        "hasOwnProperty",
        "isPrototypeOf",
        "propertyIsEnumerable",
        "toLocaleString",
        "toString",
        "valueOf",
    }
)

_ENCODER: Final = msgspec.json.Encoder(order="deterministic")


def presence_key(user: UserId) -> str:
    """Return the key for a user's metas: the user id, escaped only if necessary.

    >>> presence_key(UserId("alice")), presence_key(UserId("constructor"))
    ('alice', '~constructor')
    """
    return _ESCAPE + user if user.lstrip(_ESCAPE) in _PROTOTYPE_NAMES else str(user)


def cleaned(meta: Meta) -> Meta:
    """Return the meta without the fields that are reserved for the server.

    >>> cleaned({"mood": "fine", "phx_ref": "forged", "presence_profile": {"role": "admin"}})
    {'mood': 'fine'}
    """
    return {
        name: value
        for name, value in meta.items()
        if not name.startswith(_REF_PREFIX) and name != PROFILE_FIELD
    }


def _meta_of(entry: Entry) -> Meta:
    """Return an entry's meta with its profile. A native client's meta has not been `cleaned`."""
    meta = cleaned(entry.meta)
    return meta | {PROFILE_FIELD: entry.profile} if entry.profile else meta


def phx_ref(entry: Entry) -> str:
    """Return the digest of an entry's ref and visible content."""
    status = [entry.status, entry.intent] if entry.intent else entry.status
    content = _ENCODER.encode([entry.ref, status, entry.device, _meta_of(entry)])
    return hashlib.blake2b(content, digest_size=9).hexdigest()


class _Published(msgspec.Struct, frozen=True):
    """An entry as published to subscribers."""

    key: str
    since: int
    ref: str
    meta: Meta

    def encode(self, previous: str | None = None) -> bytes:
        """Encode the meta as JSON, with its refs."""
        refs = {"phx_ref": self.ref}
        if previous is not None:
            refs["phx_ref_prev"] = previous
        return _ENCODER.encode({**self.meta, **refs})


def _published(entry: Entry) -> _Published:
    # The application's meta overrides the fields that the gateway adds.
    defaults = {"status": entry.status, "device": entry.device}
    if entry.intent:
        defaults["intent"] = entry.intent
    meta = {**defaults, **_meta_of(entry)}
    return _Published(presence_key(entry.key), entry.since, phx_ref(entry), meta)


class _Change(msgspec.Struct, frozen=True):
    """A change to one key: a meta was added, removed or replaced."""

    key: str
    added: bytes | None = None
    removed: bytes | None = None

    @property
    def size(self) -> int:
        """The approximate size in a frame, in bytes."""
        return _CHANGE_BYTES + 2 * len(self.key) + len(self.added or b"") + len(self.removed or b"")


class _Update(msgspec.Struct, frozen=True):
    """The state or diff that results from a message."""

    is_state: bool
    changes: list[_Change]

    def pushes(self, quirks: Quirks) -> list[tuple[str, bytes]]:
        """Return the (event, payload) pairs: only one, unless the client has quirks.

        A large state is split into a state with the first metas and diffs that add the rest. A
        client that already has a state sees the rest leave and rejoin.
        """
        parts = _parts(self.changes) if quirks.small_frames else [self.changes]
        if quirks.one_meta and self.is_state and any(one.key == _STATUS for one in parts[0]):
            parts.insert(0, [])
        found = [(DIFF, _diff_of(part)) for part in parts]
        if self.is_state:
            found[0] = (STATE, _presences((one.key, one.added) for one in parts[0]))
        return found


@dataclass(slots=True, eq=False)
class _View:
    """The entries that some subscribers of a room have, by entry ref."""

    published: dict[str, _Published]
    #: The XOR of all `phx_ref`s. Equal views have equal fingerprints.
    fingerprint: int = 0
    subscribers: int = 0

    def replace(self, ref: str, new: _Published | None) -> _Published | None:
        """Store or remove an entry, and return the previous one."""
        old = self.published.get(ref)
        if new is not None:
            self.published[ref] = new
            self.fingerprint ^= int(new.ref, 16)
        elif old is not None:
            del self.published[ref]
        if old is not None:
            self.fingerprint ^= int(old.ref, 16)
        return old

    def apply(self, diff: Diff) -> _Update | None:
        """Apply a diff, and return what subscribers see of it."""
        changes: list[_Change] = []
        for entry in (*diff.joins, *diff.updates):
            new = _published(entry)
            old = self.replace(entry.ref, new)
            if old is None:
                changes.append(_Change(new.key, added=new.encode()))
            elif old.ref != new.ref:
                changes.append(_Change(new.key, added=new.encode(old.ref), removed=old.encode()))
        for leave in diff.leaves:
            gone = self.replace(leave.ref, None)
            if gone is not None:
                changes.append(_Change(gone.key, removed=gone.encode()))
        if diff.resumed:
            return self.state()
        return _Update(is_state=False, changes=changes) if changes else None

    def by_key(self, changes: list[_Change]) -> list[_Change]:
        """Return one change per key for the diff that led to this view.

        A client with one meta per key drops the key on any leave, so a remaining meta joins again.
        """
        added = {one.key: one.added for one in changes if one.added}
        removed = {one.key: one.removed for one in changes if one.removed}
        if removed.keys() - added.keys():
            for one in self.published.values():
                if one.key in removed and one.key not in added:
                    added[one.key] = one.encode()
        return [_Change(key, added.get(key), removed.get(key)) for key in added | removed]

    def departures(self, before: list[_Published]) -> _Update | None:
        """Return a diff with a leave for each key of `before` that this view lacks, if any."""
        keys = {one.key for one in self.published.values()}
        changes = [_Change(one.key, removed=one.encode()) for one in before if one.key not in keys]
        return _Update(is_state=False, changes=changes) if changes else None

    def state(self) -> _Update:
        """Return all entries, oldest first."""
        published = sorted(self.published.values(), key=lambda one: (one.since, one.ref))
        return _Update(
            is_state=True, changes=[_Change(one.key, added=one.encode()) for one in published]
        )


@dataclass(slots=True)
class _Step:
    """The result of one message for all subscribers that had the same view."""

    view: _View
    update: _Update | None
    _tails: dict[tuple[Version, str, Quirks], list[tuple[str, bytes]]] = field(default_factory=dict)

    def tails(self, version: Version, topic: str, quirks: Quirks) -> list[tuple[str, bytes]]:
        """Return the update's events and shared frame parts for this spelling of the topic."""
        if self.update is None:
            return []
        shared = self._tails.get((version, topic, quirks))
        if shared is None:
            update = self.update
            if quirks.one_meta and not update.is_state:
                update = _Update(is_state=False, changes=self.view.by_key(update.changes))
            shared = self._tails[version, topic, quirks] = [
                (event, tail(version, topic=topic, event=event, payload=payload))
                for event, payload in update.pushes(quirks)
            ]
        return shared


class _Room:
    """The views of one room on this gateway."""

    def __init__(self) -> None:
        self.subscribers = 0
        #: Views that have subscribers, by fingerprint.
        self._views: dict[int, _View] = {}
        #: The last diff, and its result for each view that has received it.
        self._diff: Diff | None = None
        self._diff_steps: dict[_View, _Step] = {}
        #: The parts of the last snapshot, and its result. A diff clears both.
        self._snapshot: list[Snap] = []
        self._snapshot_step: _Step | None = None

    def move(self, old: _View | None, new: _View | None) -> None:
        """Move one subscriber between views, and drop a view with its last subscriber."""
        if new is not None:
            new.subscribers += 1
            self._views.setdefault(new.fingerprint, new)
        if old is not None:
            old.subscribers -= 1
            if not old.subscribers:
                self._unlist(old)

    def after_snapshot(self, parts: list[Snap]) -> _Step:
        """Return the result of a snapshot, computed once for consecutive recipients."""
        is_same = len(parts) == len(self._snapshot) and all(
            map(is_, parts, self._snapshot, strict=False)
        )
        if self._snapshot_step is None or not is_same:
            # Reuse equal entries. Otherwise each view would hold its own copy of every meta.
            known = next(iter(self._views.values()), _View({})).published
            view = _View({})
            for entry in (entry for part in parts for entry in part.state):
                new = _published(entry)
                same = known.get(entry.ref, new)
                view.replace(entry.ref, same if same == new else new)
            self._snapshot, self._snapshot_step = parts, _Step(self._shared(view), view.state())
        return self._snapshot_step

    def after_diff(self, old: _View, diff: Diff) -> _Step:
        """Return the result of a diff, computed once for the recipients that share a view."""
        if diff is not self._diff:
            self._diff, self._diff_steps = diff, {}
        step = self._diff_steps.get(old)
        if step is None:
            self._snapshot, self._snapshot_step = [], None
            # Change a shared view only as a copy: its other subscribers may get another diff.
            view = old if old.subscribers == 1 else _View(dict(old.published), old.fingerprint)
            self._unlist(view)
            update = view.apply(diff)
            step = self._diff_steps[old] = _Step(self._shared(view), update)
        return step

    def _shared(self, view: _View) -> _View:
        """Return the listed view with the same entries, or else `view`."""
        listed = self._views.get(view.fingerprint)
        return listed if listed is not None and listed.published == view.published else view

    def _unlist(self, view: _View) -> None:
        if self._views.get(view.fingerprint) is view:
            del self._views[view.fingerprint]


class Subscriber:
    """One channel's place in a room. Create it with `Rooms.open`."""

    __slots__ = ("_parts", "_room", "_view", "key")

    def __init__(self, key: tuple[Namespace, str], room: _Room) -> None:
        self.key = key
        self._room = room
        #: None until the first snapshot is complete.
        self._view: _View | None = None
        self._parts: list[Snap] = []

    def push(
        self, message: Snap | Diff, *, version: Version, topic: str, quirks: Quirks = NO_QUIRKS
    ) -> list[tuple[str, bytes]]:
        """Apply a message and return the resulting events with their shared frame parts.

        A client that reads a state as joins first gets the leaves since its previous state.
        """
        before: list[_Published] = []
        gives_state = message.resumed if isinstance(message, Diff) else message.last
        if quirks.one_meta and gives_state and self._view is not None:
            before = list(self._view.published.values())
        if isinstance(message, Diff):
            step = self._room.after_diff(self._view or _View({}), message)
        else:
            parts = [*self._parts, message] if message.part else [message]
            self._parts = [] if message.last else parts
            if not message.last:
                return []
            step = self._room.after_snapshot(parts)
        self._room.move(self._view, step.view)
        self._view = step.view
        pushes = step.tails(version, topic, quirks)
        if before:
            leaves = _Step(step.view, step.view.departures(before))
            return leaves.tails(version, topic, quirks) + pushes
        return pushes

    def leave(self) -> None:
        """Give up the view."""
        self._room.move(self._view, None)
        self._view = None


class Rooms:
    """Keeps the views of each room that has Phoenix subscribers on this gateway."""

    def __init__(self) -> None:
        self._rooms: dict[tuple[Namespace, str], _Room] = {}

    def __len__(self) -> int:
        return len(self._rooms)

    def open(self, namespace: Namespace, room: str) -> Subscriber:
        """Add a subscriber."""
        shared = self._rooms.setdefault((namespace, room), _Room())
        shared.subscribers += 1
        return Subscriber((namespace, room), shared)

    def release(self, subscriber: Subscriber) -> None:
        """Remove a subscriber, and drop the room with the last one."""
        subscriber.leave()
        shared = self._rooms[subscriber.key]
        shared.subscribers -= 1
        if not shared.subscribers:
            del self._rooms[subscriber.key]


def _parts(changes: list[_Change]) -> list[list[_Change]]:
    parts: list[list[_Change]] = [[]]
    size = 0
    for change in changes:
        size += change.size
        if size > SMALL_FRAME_BYTES_MAX and parts[-1]:
            parts.append([])
            size = change.size
        parts[-1].append(change)
    return parts


def _diff_of(changes: list[_Change]) -> bytes:
    joins = _presences((one.key, one.added) for one in changes)
    leaves = _presences((one.key, one.removed) for one in changes)
    return b'{"joins":' + joins + b',"leaves":' + leaves + b"}"


def _presences(found: Iterable[tuple[str, bytes | None]]) -> bytes:
    presences: dict[str, list[bytes]] = {}
    for key, meta in found:
        if meta is not None:
            presences.setdefault(key, []).append(meta)
    pieces = [
        _ENCODER.encode(key) + b':{"metas":[' + b",".join(metas) + b"]}"
        for key, metas in presences.items()
    ]
    return b"{" + b",".join(pieces) + b"}"
