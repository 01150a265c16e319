"""Checks the final state, after the healed core has had time to converge.

The state must then match the ground truth exactly: replicas are equal, every watcher sees all and
only the present devices, and no request is pending.
"""

from collections.abc import Iterator
from operator import attrgetter
from typing import Final

import msgspec

from crdt import Key, Row
from crdt.hlc import stamp_wall
from presence_actors.core.entries import IntentStatus, entry_ref
from presence_actors.core.ids import ShardId, UserId, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import Presence, StatusHappened, ViewHappened
from presence_actors.core.shared.placement import placed_on
from presence_actors.core.shared.rules import has_ended
from presence_actors.core.shared.user_status import fold_user, intent_of
from presence_actors.core.values import INTENT_KEY, decode_entry, decode_intent
from presence_actors.core.vocabulary import Intent, Quality, StatusFrame, UserStatus
from presence_actors.lab.sim.history import Device, Gone
from presence_actors.lab.sim.plan import Behaviour
from presence_actors.lab.sim.swarm.ground_truth import (
    PRESENT_STATUSES,
    SPREAD_MS,
    is_outside_core,
    settled_intent,
)
from presence_actors.lab.sim.swarm.replica_checks import canonical, cutoff_ms, difference
from presence_actors.lab.sim.swarm.scene import STEP_MS, Scene
from presence_actors.lab.sim.swarm.workload import ROOMS, WARM_UP_MS

#: A change younger than this may not have been published yet.
_SETTLES_MS: Final = 2_000
#: In a calm period, a gateway announces a new device within this time.
_ANNOUNCES_MS: Final = 100
#: Statuses that must not remain at the end if all processes are in the core.
_UNCERTAIN: Final = (UserStatus.UNREACHABLE, UserStatus.UNKNOWN)


def differences(scene: Scene, *, spread_ms: int = 0) -> Iterator[str]:
    """Yield the differences between replicas of the core.

    Recent writes are ignored as still in flight: an idle device can become away at any time.

    Args:
        scene: The state of the run.
        spread_ms: How much earlier one replica may drop a tombstone than another.
    """
    knobs = scene.plan.knobs
    fresh_ms = scene.world.now.wall - 2 * (knobs.gossip_idle_ms + knobs.resend_ms)
    cut = cutoff_ms(scene) + spread_ms
    for group in scene.by_shard(core=True):
        for which in (PRESENCE, DURABLE):
            first_name, first = group[0]
            ours = canonical(first.maps()[which], cutoff_ms=cut)
            for name, replica in group[1:]:
                theirs = canonical(replica.maps()[which], cutoff_ms=cut)
                if which == DURABLE:
                    ours, theirs = _unended(scene, ours), _unended(scene, theirs)
                mine, its = _settled(ours, theirs, fresh_ms), _settled(theirs, ours, fresh_ms)
                if mine != its:
                    kind = "entries" if which == PRESENCE else "intents"
                    yield (
                        f"shard {first.shard}: {kind} of {first_name} and {name} differ: "
                        f"{difference(mine, its)}"
                    )


def _unended(scene: Scene, records: list[Row]) -> list[Row]:
    """Return the records without the rules that some replica may have dropped as ended."""
    wall = WallMs(scene.world.now.wall + scene.plan.knobs.drift_ms_max)
    return [row for row in records if not has_ended(row, wall)]


def _settled(rows: list[Row], others: list[Row], fresh_ms: int) -> list[Row]:
    """Return the rows of which neither side has a recent version."""
    if rows == others:
        return rows
    fresh = {row.key for row in (*rows, *others) if stamp_wall(row.stamp) >= fresh_ms}
    return [row for row in rows if row.key not in fresh]


def i2_the_core_agrees(scene: Scene) -> Iterator[str]:
    """Check that the replicas of the core have converged."""
    yield from differences(scene)


def i2_the_core_agrees_soon(scene: Scene) -> Iterator[str]:
    """Check, once per calm period, that replicas converge within a few gossip rounds."""
    knobs = scene.plan.knobs
    least = SPREAD_MS + 2 * (knobs.gossip_idle_ms + knobs.resend_ms)
    if least <= scene.calm_ms < least + STEP_MS:
        scene.evaluated += 1
        yield from differences(scene, spread_ms=SPREAD_MS)


def i23_the_core_serves(scene: Scene) -> Iterator[str]:
    """Check that the core is ready and all devices are up, even with processes lost."""
    for name in scene.core:
        process = scene.world.processes[name]
        if not process.alive:
            yield f"{name} is not alive"
        elif not getattr(view := process.machine.inspect(), "is_whole", view.ready):
            yield f"{name} is not ready"
    for device in scene.history.devices:
        if device.is_present and not device.client.frozen and not device.is_up:
            phase = device.client.machine.phase
            yield f"{device.name} is {phase} since {device.down_since_ms}"


def i16_nothing_waits(scene: Scene) -> Iterator[str]:
    """Check that no device connected to the core has a pending operation."""
    for device in _connected(scene):
        pending = device.client.machine.inspect().pending
        if pending:
            yield f"{device.name} waits for {pending} answers"


def i9_present_devices_have_entries(scene: Scene) -> Iterator[str]:
    """Check that each present device has live entries on each replica.

    This fails if a tombstone superseded a renewal. Invisible users have no room entries.
    """
    invisible = _invisible_users(scene)
    expected = {
        key: device
        for device in _connected(scene)
        for key in _keys(device)[: 1 if device.persona.user in invisible else None]
    }
    for group in scene.by_shard(core=True):
        for name, replica in group:
            presence = replica.maps()[PRESENCE]
            for key, device in expected.items():
                if scene.shard_of(key[0]) != replica.shard:
                    continue
                row = presence.get(key)
                if row is None or not row.live:
                    yield f"{name}: {device.name} is present but has no entry in {key[0]}: {row}"


def i4_nothing_acknowledged_is_lost(scene: Scene) -> Iterator[str]:
    """Check that replicas store each device's last meta and each user's last intent.

    Without disks, an intent is exempt if a worker has died since. With disks, it is exempt if a
    worker died within 1 s of the answer, or a disk was lost since. One older copy of a disk is no
    excuse if the intent had time to spread.
    """
    for device in _connected(scene):
        machine = device.client.machine
        for room in machine.rooms:
            key = (f"default/{room}", device.persona.user, str(device.session))
            for name, row in _rows(scene, key):
                if row.live and decode_entry(row.value).meta != machine.meta(room):
                    yield (
                        f"{name}: {device.name} shows {machine.meta(room)} in {room}, but its row "
                        f"holds {decode_entry(row.value).meta}"
                    )

    yield from _intent_errors(scene)


def _intent_errors(scene: Scene) -> Iterator[str]:
    """Yield wrong intents, except where the replica may have died before gossiping them."""
    users = {device.persona.user: None for device in scene.history.devices}
    for user in users if not (scene.plan.dead or scene.plan.lost) else ():
        last = settled_intent(scene, user)
        if last is None or scene.may_be_lost(last) or not isinstance(last.message, Intent):
            continue
        for name, row in _rows(scene, (f"default/user:{user}", user, INTENT_KEY), which=DURABLE):
            if decode_intent(row.value).status != last.message.status:
                yield (
                    f"{name}: {user} chose {last.message.status or 'nothing'} at "
                    f"{last.invoked_ms}, and the record holds {decode_intent(row.value)}"
                )


def i4_statuses_match_replicas(scene: Scene) -> Iterator[str]:
    """Check that the statuses of watchers match the replicas in every field.

    An invisible user must look like a user who left.
    """
    if scene.plan.dead or scene.plan.lost:
        return  # The status of users at the lost processes is undetermined.
    for user, watchers in _watched(scene).items():
        stored = {
            name: _fold(scene, replica, user)
            for name, replica in scene.replicas(core=True)
            if replica.shard == scene.shard_of(f"default/user:{user}")
        }
        if None in stored.values():
            continue  # A recent change at one replica may still be in flight to the others.
        for name, shown in stored.items():
            for watcher, frame in watchers:
                if _bare(frame) != shown:
                    yield f"{watcher.name} has {frame}, and {name} holds {shown}"


def _fold(scene: Scene, replica: ReplicaMachine, user: str) -> StatusFrame | None:
    """Return a user's status assuming full reachability; None if it has just changed."""
    wall = scene.world.now.wall
    entries, records = (
        replica.maps()[which].topic_rows(f"default/user:{user}") for which in (PRESENCE, DURABLE)
    )
    if any(stamp_wall(row.stamp) > wall - _SETTLES_MS for row in (*entries, *records)):
        return None  # An idle device can become away at any time.
    shown = fold_user(
        UserId(user), entries, records, doubt=lambda _: None, is_synced=True, wall=wall
    )
    return _bare(shown)


def _bare(frame: StatusFrame) -> StatusFrame:
    """Return the frame without `as_of`, which depends on the time and path of delivery."""
    return msgspec.structs.replace(frame, as_of=None)


def _watched(scene: Scene) -> dict[str, list[tuple[Device, StatusFrame]]]:
    """Return {user: [(connected watcher, the status that it sees)]}."""
    shown: dict[str, list[tuple[Device, StatusFrame]]] = {}
    for watcher in _connected(scene):
        for user, frame in watcher.client.machine.statuses.items():
            shown.setdefault(user, []).append((watcher, frame))
    return shown


def i8_last_seen_matches_departure(scene: Scene) -> Iterator[str]:
    """Check that `last_seen` lies between a user's last contact and the departure's detection."""
    knobs = scene.plan.knobs
    began = scene.world.now.wall - scene.now_ms
    spread_ms = STEP_MS + knobs.drift_ms_max
    device_ms = knobs.client_lease_ms + knobs.grace_connection_ms
    gateway_ms = knobs.gateway_lease_ms + knobs.grace_gateway_ms
    late_ms = spread_ms + SPREAD_MS + device_ms + gateway_ms
    for user, watchers in _watched(scene).items():
        devices = scene.history.of_user(user)
        # A device that quits while disconnected left when it lost the connection.
        departed_ms = max((device.down_since_ms or -1 for device in devices), default=-1)
        noted_ms = max(
            (device.down_since_ms or -1 for device in devices if _stayed(device)), default=-1
        )
        # A calm period may begin up to one step after the last observed fault.
        if scene.history.intents_of(user) or noted_ms < scene.periods.calm_since_ms + STEP_MS:
            continue  # Invisible users leave no record, and faults delay the record.
        if any(device.gone is Gone.ENDED or is_outside_core(scene, device) for device in devices):
            continue  # The time is unknown if kicked while asleep or permanently partitioned.
        heard_ms = max(_heard_ms(one, knobs.heartbeat_ms) for one in devices if _stayed(one))
        for watcher, frame in watchers:
            if frame.last_seen is not None and not frame.devices:
                after_ms = frame.last_seen - began - departed_ms
                if not heard_ms - departed_ms - spread_ms <= after_ms <= late_ms:
                    yield f"{watcher.name} has {frame}, but the user left {after_ms} ms earlier"


def _heard_ms(device: Device, heartbeat_ms: int) -> int:
    """Return the earliest time of a departed device's last frame: its `bye`, or a heartbeat."""
    has_said_bye = device.gone is Gone.BYE and device.gone_ms == device.down_since_ms
    return (device.down_since_ms or -1) - (0 if has_said_bye else heartbeat_ms)


def _stayed(device: Device) -> bool:
    """Return whether the gateway had time to load the user's intent and announce the device."""
    return device.down_since_ms is None or device.down_since_ms - device.began_ms >= _ANNOUNCES_MS


def i5_no_entry_after_leaving(scene: Scene) -> Iterator[str]:
    """Check that no entry is live after its device sent `bye` or left the room."""
    yield from _orphans(scene, goodbye=True)


def i8_no_ghost_is_left(scene: Scene) -> Iterator[str]:
    """Check that no vanished device has a live entry."""
    yield from _orphans(scene, goodbye=False)


def _orphans(scene: Scene, *, goodbye: bool) -> Iterator[str]:
    by_session = {str(device.session): device for device in scene.history.devices}
    for group in scene.by_shard(core=True):
        for name, replica in group:
            for row in replica.maps()[PRESENCE].live_rows():
                device = by_session.get(row.key[2])
                if not scene.is_core_row(row) or (
                    device is not None and is_outside_core(scene, device)
                ):
                    continue
                if device is None or row.key not in _keys(device):
                    left_explicitly = device is not None and device.gone is not Gone.VANISHED
                    if left_explicitly == goodbye:
                        owner = row.key[1] if device is None else device.name
                        yield f"{name}: {owner} is absent but has an entry: {row}"


def i7_watchers_see_present_devices(scene: Scene) -> Iterator[str]:
    """Check that each watcher in the core sees all and only the present devices, up to date."""
    invisible = _invisible_users(scene)
    for watcher in _connected(scene):
        if not watcher.persona.watches:
            continue
        if watcher.persona.behaviour is Behaviour.WATCHER:
            yield from _room_errors(scene, watcher, invisible)
        yield from _status_errors(scene, watcher, invisible)


def _room_errors(scene: Scene, watcher: Device, invisible: dict[str, None]) -> Iterator[str]:
    machine = watcher.client.machine
    for room in ROOMS:
        expected = {
            entry_ref((f"default/{room}", device.persona.user, str(device.session))): device
            for device in _connected(scene)
            if room in device.client.machine.rooms and device.persona.user not in invisible
        }
        shown = machine.entries(room)
        unreachable = machine.view(room).unreachable
        elsewhere = {
            entry_ref((f"default/{room}", device.persona.user, str(device.session)))
            for device in scene.history.devices
            if is_outside_core(scene, device)
        }
        for ref, device in expected.items():
            if ref not in shown:
                yield f"{watcher.name} does not see {device.name} in {room}"
            elif shown[ref].meta != device.client.machine.meta(room):
                yield f"{watcher.name} sees {shown[ref]} of {device.name} in {room}"
        for ref, entry in shown.items():
            if ref not in expected and ref not in unreachable and ref not in elsewhere:
                yield f"{watcher.name} sees absent user {entry.key} in {room}: {entry}"
        if not scene.plan.dead and not scene.plan.lost:
            view = machine.view(room)
            if view.quality != Quality.COMPLETE:
                yield f"{watcher.name} has an incomplete view: {view}"


def _status_errors(scene: Scene, watcher: Device, invisible: dict[str, None]) -> Iterator[str]:
    present: dict[str, list[Device]] = {}
    whole = not scene.plan.dead and not scene.plan.lost
    for device in _connected(scene):
        present.setdefault(device.persona.user, []).append(device)
    for user in watcher.persona.watches:
        frame = watcher.client.machine.statuses.get(user)
        elsewhere = any(is_outside_core(scene, device) for device in scene.history.of_user(user))
        if frame is None:
            yield f"{watcher.name} has no status for {user}"
        elif user in invisible:
            continue  # Checked by I18.
        elif user in present:
            if frame.status not in PRESENT_STATUSES:
                yield f"{watcher.name} does not see present user {user}: {frame}"
        elif not elsewhere and (
            frame.status in PRESENT_STATUSES or (whole and frame.status in _UNCERTAIN)
        ):
            yield f"{watcher.name} sees absent user {user}: {frame}"


def _invisible_users(scene: Scene) -> dict[str, None]:
    wall = scene.world.now.wall
    return {
        row.key[1]: None
        for _, replica in scene.replicas(core=True)
        for row in replica.maps()[DURABLE].live_rows()
        if intent_of([row], wall).status == IntentStatus.INVISIBLE
    }


def i18_invisible_users_look_offline(scene: Scene) -> Iterator[str]:
    """Check that no watcher sees an invisible user, and that such users have no room entries."""
    invisible = _invisible_users(scene)
    for watcher in _connected(scene):
        machine = watcher.client.machine
        for user in watcher.persona.watches:
            frame = machine.statuses.get(user)
            if user in invisible and frame is not None and frame.status != UserStatus.OFFLINE:
                yield f"{watcher.name} sees invisible user {user}: {frame}"
            elif frame is not None and (frame.last_seen is None) != (frame.reason is None):
                yield f"{watcher.name} can infer from {frame} whether {user} is invisible"
        for room in ROOMS if watcher.persona.behaviour is Behaviour.WATCHER else ():
            for entry in machine.entries(room).values():
                if entry.key in invisible:
                    yield f"{watcher.name} sees invisible user {entry.key} in {room}: {entry}"
    for name, replica in scene.replicas(core=True):
        for row in replica.maps()[PRESENCE].live_rows():
            is_in_room = not row.key[0].endswith(f"/user:{row.key[1]}")
            if scene.is_core_row(row) and is_in_room and row.key[1] in invisible:
                yield f"{name}: {row.key[1]} is invisible, and has {row}"


# Devices and their rows.


def _connected(scene: Scene) -> list[Device]:
    """Return the devices that are up at a gateway of the core."""
    return [
        device
        for device in scene.history.devices
        if device.is_up
        and device.client.machine.phase is Phase.STANDING
        and scene.gateway_of(device) in scene.plan.core
    ]


def _keys(device: Device) -> list[Key]:
    if not device.is_up or device.session is None:
        return []
    user = device.persona.user
    topics = [f"user:{user}", *device.client.machine.rooms]
    return [(f"default/{topic}", user, device.session) for topic in topics]


def _rows(scene: Scene, key: Key, *, which: int = PRESENCE) -> Iterator[tuple[str, Row]]:
    for name, replica in scene.replicas(core=True):
        row = replica.maps()[which].get(key)
        if row is not None:
            yield name, row


# Scaling and rolling restarts: they go unnoticed, come to an end, and leave nothing.


def is_doubt(event: Presence) -> bool:
    """Return whether an event says that a room or a status is uncertain."""
    if isinstance(event, StatusHappened):
        return not event.status.certain
    return isinstance(event, ViewHappened) and event.quality != Quality.COMPLETE


def changes_cause_no_doubt(scene: Scene) -> Iterator[str]:
    """Check that no watcher is told of any uncertainty before the first fault."""
    if scene.nemesis.injected or scene.now_ms <= WARM_UP_MS + STEP_MS:
        return
    scene.evaluated += 1
    # A client that has lost its connection reports doubts of its own.
    for device in filter(attrgetter("is_up"), scene.history.devices):
        for at_ms, event in reversed(device.client.told):
            if at_ms < max(scene.now_ms - STEP_MS, device.up_since_ms or 0):
                break
            if is_doubt(event):
                yield f"{device.name} got {event} at {at_ms} ms"


def changes_are_complete(scene: Scene) -> Iterator[str]:
    """Check that every zone is as wanted, and that no worker keeps a shard that has moved away."""
    world, shards = scene.world, [*map(ShardId, range(scene.plan.shards))]
    for zone, one in world.rollouts.items():
        if one.step is not None:
            yield f"zone {zone} is still changing: {one.step}"
    for name in scene.hosts:
        machine, rollout = world.processes[name].machine, world.rollouts.get(zone_of(name))
        if rollout is None or not isinstance(machine, WorkerMachine):
            continue
        placed = [shard for shard in shards if name in placed_on(shard, rollout.layout)]
        hosted = [shard for shard in shards if machine.replica(shard) is not None]
        file = world.disks.files.get(name)
        saved = placed if file is None else sorted(key.shard for key in file.shards)
        if not placed == hosted == saved:
            yield f"{name} should have the shards {placed}, but hosts {hosted} and saves {saved}"
