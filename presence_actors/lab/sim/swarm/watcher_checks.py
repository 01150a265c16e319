"""Checks what watchers are told against the ground truth.

A leave is a violation unless it was justified at some time since the watcher last saw the device as
present (see `JustifiedLeaves`). The judge of the promise checks the marks during a partition.

Only the checks of a watcher's local state detect an event that is missing.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Origin, Row
from crdt.hlc import stamp_wall
from presence_actors.core.entries import entry_ref
from presence_actors.core.ids import name_of, zone_of
from presence_actors.core.messages import PRESENCE
from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    Presence,
    StatusHappened,
    UpdateHappened,
    ViewHappened,
)
from presence_actors.core.values import decode_entry
from presence_actors.core.vocabulary import Entry, Set, Unset, UserStatus
from presence_actors.lab.sim.history import Device, Gone
from presence_actors.lab.sim.plan import Behaviour
from presence_actors.lab.sim.swarm.ground_truth import (
    PRESENT_STATUSES,
    SPREAD_MS,
    JustifiedLeaves,
    expected_status,
    invisible_since_ms,
    is_in_room,
    is_outside_core,
    may_be_offline,
    settles_ms,
    was_invisible,
)
from presence_actors.lab.sim.swarm.scene import SETTLES_MS, Scene
from presence_actors.lab.sim.swarm.workload import ROOMS

__all__ = ["EventCheckState"]

# Events.

#: No event may reveal a user this long after the user became invisible.
_REVOKED_MS: Final = 5_000

_Ref = tuple[int, str]


@dataclass(slots=True)
class EventCheckState:
    """The state that these checkers keep for each watcher."""

    #: {watcher: the number of events read from its `Client.told`}.
    read: dict[int, int] = field(default_factory=dict)
    #: {(watcher, ref): when the entry joined the watcher's view}, and when it left.
    joined_ms: dict[_Ref, int] = field(default_factory=dict)
    left_ms: dict[_Ref, int] = field(default_factory=dict)
    #: {(watcher, user): when the watcher last received a status of the user as present}.
    shown_ms: dict[_Ref, int] = field(default_factory=dict)
    #: {(watcher, ref): the highest change number received}.
    newest: dict[_Ref, int] = field(default_factory=dict)
    #: {(ref, change number): the origins of its rows when a watcher first received it}.
    writers: dict[tuple[str, int], set[Origin]] = field(default_factory=dict)
    #: {(watcher, room): the last view event received}.
    views: dict[tuple[int, str], ViewHappened] = field(default_factory=dict)
    #: {(topic, user, session): ref}.
    refs: dict[tuple[str, str, str], str] = field(default_factory=dict)
    #: The events of this step: (watcher, time, event).
    events: list[tuple[Device, int, Presence]] = field(default_factory=list)
    #: {(watcher, user): the last status received}.
    statuses: dict[_Ref, UserStatus] = field(default_factory=dict)
    leaves: JustifiedLeaves = field(default_factory=JustifiedLeaves)

    def ref_of(self, topic: str, user: str, session: str) -> str:
        """Return the ref of a session's entry in a room."""
        key = (f"default/{topic}", user, session)
        ref = self.refs.get(key)
        if ref is None:
            ref = self.refs[key] = entry_ref(key)
        return ref


def read_events(scene: Scene, state: EventCheckState) -> None:
    """Collect the events since the last step. Call before this module's checkers."""
    state.events = []
    for device in scene.history.devices:
        received = device.client.told
        if not device.persona.watches:
            continue
        start = state.read.get(device.number, 0)
        state.events.extend((device, at_ms, event) for at_ms, event in received[start:])
        state.read[device.number] = len(received)
    state.leaves.observe(scene)


def apply_events(scene: Scene, state: EventCheckState) -> None:
    """Apply this step's events to the state. Call after this module's checkers."""
    del scene
    for watcher, at_ms, event in state.events:
        if isinstance(event, StatusHappened):
            state.statuses[(watcher.number, event.status.user)] = event.status.status
        match event:
            case JoinHappened(entry=entry):
                state.joined_ms[(watcher.number, entry.ref)] = at_ms
                state.left_ms.pop((watcher.number, entry.ref), None)
            case LeaveHappened(entry=entry):
                state.joined_ms.pop((watcher.number, entry.ref), None)
                state.left_ms[(watcher.number, entry.ref)] = at_ms
            case StatusHappened(status=frame) if frame.status in PRESENT_STATUSES:
                state.shown_ms[(watcher.number, frame.user)] = at_ms
            case _:
                pass


def i6_readers_never_go_back(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that a reader never sees an older version of an entry, unless the view is marked.

    A reader that moves to a side without contact to the entry's home sees that side's version,
    marked unreachable. That side cannot know if the device has moved to another home; the view then
    lists that replica as silent, once the silence is detected. The check is skipped while a zombie
    runs, because other workers cannot know that a zombie is a home.
    """
    for watcher, at_ms, event in state.events:
        if isinstance(event, ViewHappened):
            state.views[(watcher.number, event.topic)] = event
        if not isinstance(event, JoinHappened | UpdateHappened):
            continue
        entry = event.entry
        number = entry.meta.get("n")
        place = (watcher.number, entry.ref)
        newest = state.newest.get(place, -1)
        if isinstance(number, int):
            scene.evaluated += newest >= 0
            if number < newest and scene.last_zombie_ms < max(0, at_ms - SPREAD_MS):
                view = state.views.get((watcher.number, event.topic))
                if not (
                    _is_marked(scene, watcher, view, entry, newest, at_ms)
                    or _names_as_silent(view, state.writers[entry.ref, newest])
                ):
                    yield (
                        f"{watcher.name} saw change {newest} of {entry.key} in {event.topic}, and "
                        f"at {at_ms} change {number}"
                    )
            state.newest[place] = max(newest, number)
            if (entry.ref, number) not in state.writers:
                state.writers[entry.ref, number] = _writers_of(scene, event.topic, entry, number)


def _writers_of(scene: Scene, room: str, entry: Entry, number: int) -> set[Origin]:
    """Return the origins of a change. Later, all replicas that have it may be dead."""
    topic = f"default/{room}"
    shard = scene.shard_of(topic)
    return {
        row.origin
        for _, replica in scene.replicas()
        if replica.shard == shard
        for row in replica.maps()[PRESENCE].topic_rows(topic)
        if row.key[1] == entry.key and entry_ref(row.key) == entry.ref
        if row.live and _change_of(row) == number
    }


def _names_as_silent(view: ViewHappened | None, origins: set[Origin]) -> bool:
    return view is not None and any(
        name_of(origin) in view.silent or zone_of(origin) in view.silent for origin in origins
    )


def _is_marked(
    scene: Scene, watcher: Device, view: ViewHappened | None, entry: Entry, newest: int, at_ms: int
) -> bool:
    """Return whether a view indicates that it may lack change `newest` of an entry, or later ones.

    A row rewritten since the event gets the benefit of the doubt: its earlier origin is unknown.
    """
    if view is not None and entry.ref in view.unreachable:
        return True
    if _died_with_its_node(scene, entry, newest):
        return True
    gateway = scene.gateway_of(watcher)
    silent: set[str] = set() if view is None else set(view.silent)
    silent.update([] if gateway is None else scene.recently_separated(gateway))
    began_ms = scene.world.now.wall - scene.now_ms
    latest_ms = began_ms + at_ms - scene.plan.knobs.drift_ms_max
    return any(
        stamp_wall(row.stamp) >= latest_ms
        or not silent.isdisjoint((name_of(row.origin), zone_of(row.origin)))
        for _, replica in (scene.replicas() if silent else ())
        for row in replica.maps()[PRESENCE].all_rows()
        if row.key[1] == entry.key and entry_ref(row.key) == entry.ref
        if not row.live or _change_of(row) >= newest
    )


def _died_with_its_node(scene: Scene, entry: Entry, newest: int) -> bool:
    """Return whether an isolated node took change `newest` of an entry along, with its holder."""
    periods = scene.periods
    return (
        scene.plan.has_joint_deaths
        and periods.isolated_death_ms >= periods.faults_since_ms
        and not any(
            row.key[1] == entry.key
            and entry_ref(row.key) == entry.ref
            and _change_of(row) >= newest
            for _, replica in scene.replicas()
            for row in replica.maps()[PRESENCE].live_rows()
        )
    )


def _change_of(row: Row) -> int:
    number = decode_entry(row.value).meta.get("n")
    return number if isinstance(number, int) else -1


def i7_leaves_are_justified(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that no fault causes an unjustified leave or `offline` status."""
    for watcher, at_ms, event in state.events:
        match event:
            case LeaveHappened(topic=topic, entry=entry, reason=reason):
                received_ms = state.joined_ms.get((watcher.number, entry.ref), -1)
                since = scene.earliest_change_ms(received_ms, at_ms=at_ms)
                found = device_of(scene, state, topic, entry)
                if found is None:
                    continue
                scene.evaluated += 1
                device, session = found
                if not (
                    state.leaves.may_end(
                        scene, device, session, reader=watcher, since_ms=since, at_ms=at_ms
                    )
                    or _may_leave(scene, device, topic, since)
                    or (not reason and scene.are_long_apart(watcher, device))
                ):
                    yield (
                        f"{watcher.name} saw at {at_ms} that {device.name} left {topic} "
                        f"({reason or 'no reason'}), but it has been up since {device.up_since_ms}"
                    )
            case StatusHappened(status=frame, previous=previous) if previous is not None:
                if _only_gets_a_mark(event):
                    continue
                received_ms = state.shown_ms.get((watcher.number, frame.user), -1)
                since = scene.earliest_change_ms(received_ms, at_ms=at_ms)
                scene.evaluated += frame.status == UserStatus.OFFLINE
                if (
                    frame.status == UserStatus.OFFLINE
                    and not was_invisible(scene, frame.user, since)
                    and not may_be_offline(scene, frame, reader=watcher, at_ms=at_ms)
                ):
                    yield f"{watcher.name} saw at {at_ms} that {frame.user} is offline: {frame}"
            case _:
                pass


def _only_gets_a_mark(event: StatusHappened) -> bool:
    """Return whether an event casts doubt on an `offline` that the watcher had, and was checked."""
    return event.previous is event.status.status is UserStatus.OFFLINE and not event.status.certain


def device_of(
    scene: Scene, state: EventCheckState, topic: str, entry: Entry
) -> tuple[Device, str] | None:
    """Return the device and session that an entry belongs to, or None."""
    for device in scene.history.of_user(entry.key):
        for session in device.sessions:
            if state.ref_of(topic, entry.key, session) == entry.ref:
                return device, session
    return None


def _may_leave(scene: Scene, device: Device, topic: str, since_ms: int) -> bool:
    """Return whether invisibility, a lost write or `Unset` since `since_ms` explains a leave."""
    if was_invisible(scene, device.persona.user, since_ms):
        return True
    ops = [
        op for op in device.ops if isinstance(op.message, Set | Unset) and op.message.topic == topic
    ]
    # If an entry died with its only replica, the next replica withholds it from the room until it
    # is known whether the user is invisible.
    if ops and scene.may_have_died(ops[-1], since_ms=since_ms):
        return True
    # If the device has left the room, the leave may arrive at any time.
    return any(
        isinstance(op.message, Unset)
        and (op is ops[-1] or op.answered_ms is None or op.answered_ms >= since_ms)
        for op in ops
    )


def i8_departed_users_disappear(scene: Scene, _state: EventCheckState) -> Iterator[str]:
    """Check that, in a calm period, departed users go after lease, grace period and propagation."""
    knobs = scene.plan.knobs
    least = SPREAD_MS + knobs.unreachable_after_ms
    if scene.calm_ms < least:
        return
    now = scene.now_ms
    for watcher in scene.watchers():
        if now - (watcher.up_since_ms or now) < least:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            if frame.status not in PRESENT_STATUSES or user.startswith("watcher"):
                continue
            devices = scene.history.of_user(user)
            scene.evaluated += 1
            if not any(_may_be_shown(scene, device, now) for device in devices):
                yield f"{watcher.name} sees {user} long after the user left: {frame}"


def _may_be_shown(scene: Scene, device: Device, now: int) -> bool:
    if device.gone_ms is None and device.down_since_ms is None:
        return True
    knobs = scene.plan.knobs
    left_ms = device.down_since_ms if device.down_since_ms is not None else device.gone_ms
    if left_ms is None:
        return True
    span = knobs.client_lease_ms + knobs.grace_connection_ms + SPREAD_MS
    if scene.periods.calm_since_ms > left_ms:
        # The device's gateway may also have died, undetected.
        span = scene.plan.quiet_ms
    return now - max(left_ms, scene.periods.calm_since_ms) < span


def i10_no_duplicate_events(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that no entry joins twice or leaves twice in a row.

    A flap during the grace period would appear as a leave (I7) or as a second join.
    """
    scene.evaluated += any(isinstance(one[2], JoinHappened | LeaveHappened) for one in state.events)
    joined, left = dict(state.joined_ms), dict(state.left_ms)
    for watcher, at_ms, event in state.events:
        match event:
            case JoinHappened(entry=entry):
                place = (watcher.number, entry.ref)
                if place in joined:
                    yield f"{watcher.name} saw at {at_ms} that {entry.key} joined twice"
                joined[place] = at_ms
                left.pop(place, None)
            case LeaveHappened(entry=entry):
                place = (watcher.number, entry.ref)
                if place in left:
                    yield f"{watcher.name} saw at {at_ms} that {entry.key} left twice"
                joined.pop(place, None)
                left[place] = at_ms
            case _:
                pass


def i13_no_offline_from_unsynced_replicas(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that no `offline` comes from an unsynced replica, where absence proves nothing."""
    for watcher, at_ms, event in state.events:
        if not isinstance(event, StatusHappened) or event.status.status != UserStatus.OFFLINE:
            continue
        if _only_gets_a_mark(event):
            continue
        gateway = scene.gateway_of(watcher)
        user = event.status.user
        if gateway is None or was_invisible(scene, user, -1):
            continue
        if at_ms < watcher.client.opened_ms:
            continue  # The event came over an earlier connection, maybe from another gateway.
        if scene.had_zombie(at_ms, gateway):
            continue  # The event may be the zombie's, but the attachments are its successor's.
        scene.evaluated += 1
        source = scene.unready_source(gateway, f"default/user:{user}", at_ms)
        if source is not None:
            yield f"{watcher.name} saw at {at_ms} that {user} is offline, from {source}"


def i18_no_events_for_invisible_users(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that no event reveals an invisible user once the intent has had time to propagate."""
    for watcher, at_ms, event in state.events:
        match event:
            case JoinHappened(entry=entry) | UpdateHappened(entry=entry):
                user = entry.key
            case StatusHappened(status=frame) if frame.status in PRESENT_STATUSES:
                user = frame.user
            case _:
                continue
        since = invisible_since_ms(scene, user)
        if since is None or user == watcher.persona.user:
            continue
        scene.evaluated += 1
        has_propagated = (
            at_ms - scene.periods.calm_since_ms >= _REVOKED_MS
            or scene.was_calm_between(since, at_ms)
        )
        if at_ms - since >= _REVOKED_MS and has_propagated:
            yield f"{watcher.name} saw at {at_ms} an event for {user}, invisible since {since}"


def i16_operations_are_answered_in_time(scene: Scene, _state: EventCheckState) -> Iterator[str]:
    """Check that, in a calm period, every connected device gets its answers in time."""
    knobs, now = scene.plan.knobs, scene.now_ms
    least = knobs.unreachable_after_ms + 2 * knobs.resend_ms + SPREAD_MS
    if scene.calm_ms < least:
        return
    # Devices at a permanently partitioned gateway may wait forever.
    cut_off = () if scene.healed_ms is None else scene.plan.lost
    for device in scene.history.devices:
        if scene.gateway_of(device) in cut_off:
            continue
        since = device.waits_since_ms
        scene.evaluated += since is not None
        if (
            device.is_up
            and since is not None
            and now - max(since, device.up_since_ms or now) >= least
        ):
            yield f"{device.name} has waited for an answer since {since}"


# The local state of watchers, in calm periods.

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
