"""Turns the state of each kind of client into looks, in the simulator and on real machines."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from presence_actors.core.session import SessionMachine
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.vocabulary import (
    Diff,
    Quality,
    ServerMessage,
    Snap,
    StatusFrame,
    ViewFrame,
)
from presence_actors.sim.promise.plans import ROOMS
from presence_actors.sim.promise.record import STATUS, Look, Screen, look_of

__all__ = ["StockMembers", "show_client", "show_frame"]


def show_client(screen: Screen, at: int, state: SessionMachine, users: Sequence[str]) -> None:
    """Record what our own client has. In a `starting` room, that is its state from before."""
    rooms = [r for r in ROOMS if state.is_synced(r) and state.view(r).quality != Quality.STARTING]
    _show(screen, at, state, rooms, users)


def show_frame(
    screen: Screen, at: int, state: PresenceState, frame: ServerMessage, users: Sequence[str]
) -> None:
    """Apply a frame of an event stream to its reader's state, and record the result."""
    if isinstance(frame, Snap | Diff | StatusFrame | ViewFrame):
        state.take(frame)
        _show(screen, at, state, [*filter(state.is_synced, ROOMS)], users)


def _show(
    screen: Screen,
    at: int,
    state: PresenceState | SessionMachine,
    rooms: Sequence[str],
    users: Sequence[str],
) -> None:
    screen.show(at, STATUS, {u: look_of(s.status, s.as_of) for u, s in state.statuses.items()})
    for room in ROOMS:
        if room in rooms:
            is_marked = state.view(room).quality != Quality.COMPLETE
            screen.show_room(at, room, users, state.who(room), is_marked=is_marked)
        else:
            screen.show(at, room, dict.fromkeys(users, Look.NOTHING))


class StockMembers:
    """The rooms of a Phoenix client, which have no marks."""

    def __init__(self, screen: Screen, users: Sequence[str]) -> None:
        self._screen, self._users = screen, users
        #: {room: {ref: user}}.
        self._members: dict[str, dict[str, str]] = {}

    def take(self, at: int, frame: str | bytes) -> None:
        """Apply a frame, and record its room."""
        _, _, room, event, payload = msgspec.json.decode(frame)
        if event == "presence_state":
            self._members[room] = _by_ref(payload)
        elif event == "presence_diff" and room in self._members:
            members, leaves = self._members[room] | _by_ref(payload["joins"]), payload["leaves"]
            self._members[room] = {r: u for r, u in members.items() if r not in _by_ref(leaves)}
        if room in self._members:
            listed = {*self._members[room].values()}
            self._screen.show_room(at, room, self._users, listed, is_marked=False)


def _by_ref(presences: dict[str, dict[str, list[dict[str, str]]]]) -> dict[str, str]:
    return {meta["phx_ref"]: user for user, found in presences.items() for meta in found["metas"]}
