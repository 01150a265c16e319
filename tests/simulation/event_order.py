"""Checks that each event a watcher receives is consistent with the events before it."""

from dataclasses import dataclass, field
from typing import Final

from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    Presence,
    StatusHappened,
    UpdateHappened,
)
from presence_actors.core.vocabulary import Entry, StatusFrame
from presence_actors.lab.sim.cluster.world import Client
from tests.simulation.short_knobs import KNOBS

__all__ = ["LATE_MS", "Departures", "Watcher", "number_of"]

#: The bound for a watcher to drop a user that turned invisible while the watcher was disconnected.
#: Idle replicas have sent a promise by then.
LATE_MS: Final = 2 * KNOBS.drift_ms_max + KNOBS.unreachable_after_ms + 1_500


@dataclass(slots=True)
class Departures:
    """The times that justify a leave: the last end of each entry, and changes of visibility."""

    gone_at: dict[str, int] = field(default_factory=dict)
    hid_at: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class Watcher:
    """A watching client and the state built from its events so far."""

    client: Client
    #: The number of events already checked.
    checked: int = 0
    shown: set[str] = field(default_factory=set)
    #: The highest version number received for each entry.
    newest: dict[str, int] = field(default_factory=dict)
    joined_at: dict[str, int] = field(default_factory=dict)
    texts: dict[str, int] = field(default_factory=dict)
    statuses: dict[str, object] = field(default_factory=dict)
    since: dict[str, int] = field(default_factory=dict)
    #: Earlier cursors, by room.
    cursors: dict[str, list[str]] = field(default_factory=dict)

    def check_event(self, event: Presence, at: int, departures: Departures) -> str:
        """Record an event received at `at`. Return what is wrong with it, or an empty string."""
        match event:
            case JoinHappened(entry=entry):
                if entry.ref in self.shown:
                    return "duplicate join"
                self.joined_at[entry.ref] = at
                hid = at - departures.hid_at.get(entry.key, -LATE_MS) < LATE_MS
                return self._check_version(entry, least=0 if hid else 1)
            case UpdateHappened(entry=entry, previous=previous):
                if entry.ref not in self.shown:
                    return "update without a join"
                # In these trials only a user that toggles invisibility clears an intent.
                goes_back = (
                    previous.intent and not entry.intent and entry.key not in departures.hid_at
                )
                has_returned = entry.since > previous.since and entry.key in departures.hid_at
                is_same = entry.intent == previous.intent and not has_returned
                return self._check_version(entry, least=int(is_same or bool(goes_back)))
            case LeaveHappened(entry=entry):
                if entry.ref not in self.shown:
                    return "leave without a join"
                self.shown.discard(entry.ref)
                gone = max(
                    departures.gone_at.get(entry.ref, -1), departures.hid_at.get(entry.key, -1)
                )
                if gone < self.joined_at[entry.ref] - LATE_MS:
                    return "leave of an entry that has not ended"
            case StatusHappened(status=frame):
                return self._check_status(frame, departures)
            case _:
                pass
        return ""

    def _check_status(self, frame: StatusFrame, departures: Departures) -> str:
        before = self.texts.get(frame.user, 0)
        number = int(frame.text or before)
        self.texts[frame.user] = max(before, number)
        shown = (frame.status, frame.devices, frame.text, frame.last_seen, frame.as_of is None)
        # A watcher that has missed a short hiding learns only that she has come again.
        since = self.since.get(frame.user, 0)
        has_returned = (frame.since or 0) > since and frame.user in departures.hid_at
        self.since[frame.user] = frame.since or 0
        if shown == self.statuses.get(frame.user) and not has_returned:
            return "duplicate status"
        self.statuses[frame.user] = shown
        return "intent older than the previous one" if number < before else ""

    def _check_version(self, entry: Entry, *, least: int) -> str:
        before, number = self.newest.get(entry.ref, 0), number_of(entry.meta)
        self.shown.add(entry.ref)
        self.newest[entry.ref] = max(number, before)
        return f"version {before} was already received" if number < before + least else ""


def number_of(meta: dict[str, object]) -> int:
    """Return the version number in an entry's meta."""
    number = meta["n"]
    assert isinstance(number, int)
    return number
