"""Plays the users' actions, and applies our heartbeat, lease and grace period at every site.

A site knows only its own connections. After a move, the old site therefore ends its copy of the
session when the grace period runs out, and each strategy must decide what that end means.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from msgspec.structs import replace

from presence_actors.experiments.schedule import Action, Fault, FaultKind, Verb
from presence_actors.experiments.strategies.sessions import (
    End,
    Session,
    SessionKey,
    initial_sessions,
)
from presence_actors.experiments.strategies.site import Site
from presence_actors.experiments.strategies.world import World

__all__ = ["Devices"]


@dataclass(slots=True)
class _Device:
    site: int
    session: Session
    #: The time of the next heartbeat or reconnect; None once the user has left.
    due_ms: int | None = None


class Devices:
    """Tells each site what happens to its sessions. No strategy can influence that."""

    def __init__(self, world: World, sites: Sequence[Site]) -> None:
        self._world = world
        self._sites = sites
        self._knobs = world.knobs
        schedule = world.schedule
        self._random = Random(f"{schedule.seed}/devices")
        self._cuts = [fault for fault in schedule.faults if fault.kind is FaultKind.CLIENT_CUT]
        #: {user: the latest device}.
        self._devices: dict[int, _Device] = {}
        #: {(site, session): when the site ends the session}.
        self._ends_ms: dict[tuple[int, SessionKey], int] = {}
        self.heartbeats_lost = 0
        for site in world.sites:
            for session in initial_sessions(schedule, site):
                self._devices[session.user] = device = _Device(site, session)
                self._renew(device)
        for action in schedule.actions:
            world.at(action.at_ms, partial(self._act, action))

    def _act(self, action: Action) -> None:
        if action.verb is Verb.SIGN_IN:
            last = self._devices.get(action.user)
            number = 0 if last is None else last.session.number + 1
            session = Session(action.user, number, 0, action.status)
            self._devices[action.user] = _Device(action.site, session)
        device = self._devices[action.user]
        match action.verb:
            case Verb.SIGN_IN | Verb.SET:
                device.session = replace(device.session, status=action.status)
                self._write(device)
            case Verb.SIGN_OFF:
                device.due_ms = None
                self._ends_ms.pop((device.site, device.session.key), None)
                self._sites[device.site].on_session(device.session.ended(End.SIGNED_OFF))
            case Verb.CRASH:
                self._close(device)
            case Verb.MOVE:
                self._close(device)
                device.site = action.site
                self._resume(device)

    def _write(self, device: _Device) -> None:
        self._renew(device)
        self._sites[device.site].on_session(device.session)

    def _resume(self, device: _Device) -> None:
        device.session = replace(device.session, resumes=device.session.resumes + 1)
        self._write(device)

    def _close(self, device: _Device) -> None:
        device.due_ms = None
        self._end_after(self._knobs.grace_connection_ms, device, End.CLOSED)

    def _renew(self, device: _Device) -> None:
        knobs = self._knobs
        self._end_after(knobs.client_lease_ms + knobs.grace_connection_ms, device, End.SILENT)
        wait_ms = max(1, int(knobs.heartbeat_ms * self._random.uniform(0.8, 1)))
        device.due_ms = self._world.now + wait_ms
        self._world.at(device.due_ms, partial(self._beat, device))

    def _beat(self, device: _Device) -> None:
        if device.due_ms != self._world.now:
            return
        cut = self._cut_at(device.site)
        if cut is None:
            self._renew(device)
            self._sites[device.site].on_heartbeat(device.session)
            return
        # The device gives up its connection, and retries until the network is back.
        self.heartbeats_lost += 1
        if cut.end_ms is not None:
            device.due_ms = cut.end_ms + self._random.randrange(self._knobs.reconnect_ms_max)
            self._world.at(device.due_ms, partial(self._reconnect, device))

    def _reconnect(self, device: _Device) -> None:
        if device.due_ms == self._world.now:
            self._resume(device)

    def _cut_at(self, site: int) -> Fault | None:
        now = self._world.now
        begun = (cut for cut in self._cuts if cut.site == site and cut.start_ms <= now)
        return next((cut for cut in begun if cut.end_ms is None or now < cut.end_ms), None)

    def _end_after(self, span_ms: int, device: _Device, end: End) -> None:
        at_ms = self._ends_ms[device.site, device.session.key] = self._world.now + span_ms
        self._world.at(at_ms, partial(self._end, device.site, device.session, end))

    def _end(self, site: int, session: Session, end: End) -> None:
        if self._ends_ms.get((site, session.key)) == self._world.now:
            del self._ends_ms[site, session.key]
            self._sites[site].on_session(session.ended(end))
