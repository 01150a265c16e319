"""Converts a room's snapshots and diffs to Phoenix's `presence_state` and `presence_diff`.

A meta's `phx_ref` is a digest of the entry's ref and visible content. It is therefore the same at
every gateway and after every reconnect. A change gives a new ref, and reverting it restores the old
one. A diff has the new metas in `joins` and the old ones in `leaves`. No ref is in both: the stock
client applies leaves last and would lose the meta.

All of a gateway's subscribers to a room receive the same frames in the same order, so they share
one view. The view starts with a snapshot and is dropped with the last subscriber.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Final

import msgspec

from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.values import Meta
from presence_actors.core.vocabulary import Diff, Entry, Snap
from presence_actors.wire.phoenix_frames import Version, tail

__all__ = [
    "DIFF",
    "SMALL_FRAME_BYTES_MAX",
    "STATE",
    "Rooms",
    "cleaned",
    "phx_ref",
    "presence_key",
]

STATE: Final = "presence_state"
DIFF: Final = "presence_diff"
#: The payload limit for clients that reject frames above 1 MiB. The rest is for the envelope.
SMALL_FRAME_BYTES_MAX: Final = 1000 * 1024
#: The overhead of a change, on top of its keys and metas.
_CHANGE_BYTES: Final = 32

_REF_PREFIX: Final = "phx_ref"
_ESCAPE: Final = "~"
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

    >>> cleaned({"mood": "fine", "phx_ref": "forged", "phx_ref_prev": "forged"})
    {'mood': 'fine'}
    """
    return {name: value for name, value in meta.items() if not name.startswith(_REF_PREFIX)}


def phx_ref(entry: Entry) -> str:
    """Return the digest of an entry's ref and visible content."""
    status = [entry.status, entry.intent] if entry.intent else entry.status
    content = _ENCODER.encode([entry.ref, status, entry.device, cleaned(entry.meta)])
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
    meta = {**defaults, **cleaned(entry.meta)}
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

    def pushes(self, *, small: bool) -> list[tuple[str, bytes]]:
        """Return the (event, payload) pairs: only one, unless frames must be `small`.

        A large state is split into a state with the first metas and diffs that add the rest. A
        client that already has a state sees the rest leave and rejoin.
        """
        parts = _parts(self.changes) if small else [self.changes]
        found = [(DIFF, _diff_of(part)) for part in parts]
        if self.is_state:
            found[0] = (STATE, _presences((one.key, one.added) for one in parts[0]))
        return found


class _Room:
    """The view of one room, shared by all its subscribers on this gateway."""

    def __init__(self) -> None:
        self.subscribers = 0
        #: Published entries by entry ref.
        self.published: dict[str, _Published] = {}
        self._partial_snapshot: dict[str, _Published] = {}
        #: The last message applied, and the resulting update, if any.
        self._last: Snap | Diff | None = None
        self._update: _Update | None = None
        self._tails: dict[tuple[Version, str, bool], list[tuple[str, bytes]]] = {}

    def apply(self, message: Snap | Diff) -> None:
        """Apply a message once, however many subscribers receive it."""
        if message is not self._last:
            self._last = message
            self._tails = {}
            self._update = self._snap(message) if isinstance(message, Snap) else self._diff(message)

    def tails(self, version: Version, topic: str, *, small: bool) -> list[tuple[str, bytes]]:
        """Return the last update's events and shared frame parts for this spelling of the topic."""
        if self._update is None:
            return []
        shared = self._tails.get((version, topic, small))
        if shared is None:
            shared = self._tails[version, topic, small] = [
                (event, tail(version, topic=topic, event=event, payload=payload))
                for event, payload in self._update.pushes(small=small)
            ]
        return shared

    def _snap(self, snap: Snap) -> _Update | None:
        if snap.part == 0:
            self._partial_snapshot = {}
        self._partial_snapshot.update({entry.ref: _published(entry) for entry in snap.state})
        if not snap.last:
            return None
        self.published, self._partial_snapshot = self._partial_snapshot, {}
        return self._state()

    def _diff(self, diff: Diff) -> _Update | None:
        changes: list[_Change] = []
        for entry in (*diff.joins, *diff.updates):
            new, old = _published(entry), self.published.get(entry.ref)
            self.published[entry.ref] = new
            if old is None:
                changes.append(_Change(new.key, added=new.encode()))
            elif old.ref != new.ref:
                changes.append(_Change(new.key, added=new.encode(old.ref), removed=old.encode()))
        for leave in diff.leaves:
            gone = self.published.pop(leave.ref, None)
            if gone is not None:
                changes.append(_Change(gone.key, removed=gone.encode()))
        if diff.resumed:
            return self._state()
        return _Update(is_state=False, changes=changes) if changes else None

    def _state(self) -> _Update:
        published = sorted(self.published.values(), key=lambda one: (one.since, one.ref))
        return _Update(
            is_state=True, changes=[_Change(one.key, added=one.encode()) for one in published]
        )


class Rooms:
    """Keeps a view of each room that has Phoenix subscribers on this gateway."""

    def __init__(self) -> None:
        self._rooms: dict[tuple[Namespace, str], _Room] = {}

    def __len__(self) -> int:
        return len(self._rooms)

    def open(self, namespace: Namespace, room: str) -> None:
        """Add a subscriber."""
        self._rooms.setdefault((namespace, room), _Room()).subscribers += 1

    def release(self, namespace: Namespace, room: str) -> None:
        """Remove a subscriber, and drop the room's view with the last one."""
        view = self._rooms[namespace, room]
        view.subscribers -= 1
        if view.subscribers == 0:
            del self._rooms[namespace, room]

    def push(
        self,
        namespace: Namespace,
        message: Snap | Diff,
        *,
        version: Version,
        topic: str,
        small: bool = False,
    ) -> list[tuple[str, bytes]]:
        """Apply a message and return the resulting events with their shared frame parts.

        With `small`, each payload has at most `SMALL_FRAME_BYTES_MAX` bytes.
        """
        view = self._rooms[namespace, message.topic]
        view.apply(message)
        return view.tails(version, topic, small=small)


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
