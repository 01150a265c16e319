"""Checks the local state of watchers against the ground truth during calm periods.

`event_checks` validates the events that arrive. Only these checks detect an event that is missing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.lab.sim.history import Device, Gone
from presence_actors.lab.sim.plan import Behaviour
from presence_actors.lab.sim.swarm.end_checks import is_outside_core
from presence_actors.lab.sim.swarm.ground_truth import expected_status, is_in_room, settles_ms
from presence_actors.lab.sim.swarm.scene import SETTLES_MS, Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState
from presence_actors.lab.sim.swarm.workload import ROOMS

__all__: list[str] = []

#: Steps between these checks, which scan the whole state.
_EACH_STEPS: Final = 4


def i4_rooms_match_ground_truth(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that watchers see each room member with its last meta, and no former member."""
    until_ms = scene.now_ms - settles_ms(scene)
    watchers = _room_watchers(scene)
    if scene.periods.calm_since_ms > until_ms or not watchers:
        return
    for device in scene.history.devices:
        if not device.is_up or device.session is None:
            continue
        for room in ROOMS:
            present = is_in_room(scene, device, room, until_ms)
            if present is None:
                continue
            scene.evaluated += 1
            ref = state.ref_of(room, device.persona.user, device.session)
            meta = device.client.machine.meta(room)
            for watcher in watchers:
                entry = watcher.client.machine.entries(room).get(ref)
                if (entry is not None) != present:
                    verb = "does not see" if present else "sees"
                    yield f"{watcher.name} {verb} {device.name} in {room}: {entry}"
                elif entry is not None and entry.meta != meta:
                    yield f"{watcher.name} sees {entry.meta} of {device.name} in {room}, not {meta}"


def i4_statuses_match_ground_truth(scene: Scene) -> Iterator[str]:
    """Check that watchers see each user's intent, or else the combined status of the devices."""
    until_ms = scene.now_ms - settles_ms(scene)
    # Processes killed at the heal cause a period of silence.
    calm_since_ms = max(scene.periods.calm_since_ms, scene.healed_ms or 0)
    if scene.steps % _EACH_STEPS or calm_since_ms > until_ms:
        return
    expected_by_user: dict[str, str | None] = {}
    for watcher in scene.watchers():
        if (watcher.up_since_ms or scene.now_ms) > until_ms:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            if user not in expected_by_user:
                expected_by_user[user] = expected_status(scene, user, until_ms)
            expected = expected_by_user[user]
            if expected is not None:
                scene.evaluated += 1
                if frame.status != expected:
                    yield f"{watcher.name} should see {user} as {expected}: {frame}"


def i8_expired_sessions_leave_rooms(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that expired sessions leave their rooms, even if the user has another session."""
    least = settles_ms(scene)
    watchers = _room_watchers(scene)
    if scene.calm_ms < least or not watchers:
        return
    for device in scene.history.devices:
        departed_ms = device.gone_ms if device.gone_ms is not None else device.down_since_ms
        if (
            departed_ms is None
            or departed_ms < scene.periods.calm_since_ms
            or device.session is None
        ):
            continue
        if scene.now_ms - departed_ms < least + _lasts_ms(scene, device) or is_outside_core(
            scene, device
        ):
            continue
        scene.evaluated += 1
        for room in ROOMS:
            ref = state.ref_of(room, device.persona.user, device.session)
            for watcher in watchers:
                machine = watcher.client.machine
                if ref in machine.entries(room) and ref not in machine.view(room).unreachable:
                    yield f"{watcher.name} sees {device.name} in {room}, gone since {departed_ms}"


def i10_events_match_local_state(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that replaying a client's events reproduces its local state."""
    if scene.steps % _EACH_STEPS:
        return
    from_events: dict[int, set[str]] = {}
    for number, ref in state.joined_ms:
        from_events.setdefault(number, set()).add(ref)
    for watcher in scene.history.devices:
        if not watcher.persona.watches or watcher.gone_ms is not None:
            continue
        scene.evaluated += 1
        machine = watcher.client.machine
        shown = {ref for room in ROOMS for ref in machine.entries(room)}
        if shown != from_events.get(watcher.number, set()):
            wrong = sorted(shown ^ from_events.get(watcher.number, set()))
            yield f"{watcher.name}: events and local state differ in entries {wrong}"
        for user, frame in machine.statuses.items():
            status = state.statuses.get((watcher.number, user))
            if status != frame.status:
                yield f"{watcher.name} last received {status} for {user}, but has {frame}"


def _room_watchers(scene: Scene) -> list[Device]:
    """Return the room watchers that have been up long enough; none on skipped steps."""
    since_ms = scene.now_ms - settles_ms(scene)
    return [
        device
        for device in (scene.watchers() if scene.steps % _EACH_STEPS == 0 else ())
        if device.persona.behaviour is Behaviour.WATCHER
        and (device.up_since_ms or scene.now_ms) <= since_ms - _catches_up_ms(scene, device)
    ]


def _catches_up_ms(scene: Scene, watcher: Device) -> int:
    """Return how long a watcher may keep what was lost with its node, or wait for a snapshot."""
    died_ms, lost_ms = scene.periods.isolated_death_ms, watcher.lost_ms
    plan, knobs = scene.plan, scene.plan.knobs
    is_silent = plan.dead or plan.lost
    if is_silent and lost_ms is not None and 0 <= died_ms - lost_ms <= SETTLES_MS:
        return knobs.unreachable_ms_max
    # After a restart of all replicas, rooms are `starting` while other clients may reconnect.
    returns_ms = knobs.returns_ms(knobs.reconnect_ms_max)
    is_starting = (
        plan.disks and (watcher.up_since_ms or 0) <= scene.periods.blackout_ms + returns_ms
    )
    return returns_ms if is_starting and scene.periods.blackout_ms >= 0 else 0


def _lasts_ms(scene: Scene, device: Device) -> int:
    """Return how long a session outlives its device."""
    knobs = scene.plan.knobs
    if device.gone is Gone.BYE:
        return 0
    # A sleeping device is detected only by its lease. It may have woken or vanished since.
    return knobs.client_lease_ms + knobs.grace_connection_ms
