"""Derives what watchers must see, and which leaves a fault justifies.

The expected room membership and user status come from the devices' requests and answers, never from
the system's state. They are None if a change may still be in flight or the outcome depends on
timing.
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Final

from crdt import stamp_wall
from presence_actors.core.entries import IntentStatus
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.vocabulary import Intent, Patch, Set, StatusFrame, Unset, UserStatus
from presence_actors.lab.sim.history import Call, CallOutcome, Device, Op
from presence_actors.lab.sim.plan import is_gateway, is_worker
from presence_actors.lab.sim.swarm.scene import (
    GIVEN_UP_MS,
    NEVER,
    PROPAGATION_MS,
    SETTLES_MS,
    Scene,
)

__all__ = [
    "PRESENT_STATUSES",
    "SPREAD_MS",
    "JustifiedLeaves",
    "expected_status",
    "invisible_since_ms",
    "is_in_room",
    "is_outside_core",
    "may_be_kicked",
    "may_be_offline",
    "reaches_all_workers",
    "settled_intent",
    "settles_ms",
    "was_invisible",
]

PRESENT_STATUSES: Final = (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND)
#: The propagation time of a change, including one or two retransmissions.
SPREAD_MS: Final = 2_500

#: A device's writes take effect in order, so only the last few can be in flight.
_LAST: Final = 6
#: This close to an intent's expiry or the idle timeout, the status depends on clocks and beats.
_EXPIRY_MARGIN_MS: Final = 2_000


def settles_ms(scene: Scene) -> int:
    """Return the time within which every change reaches every watcher in a calm period."""
    return SPREAD_MS + scene.plan.knobs.unreachable_after_ms


def is_outside_core(scene: Scene, device: Device) -> bool:
    """Return whether a device's gateway is outside the core, which hides the device's state."""
    gateway = scene.gateway_of(device)
    return gateway is not None and is_gateway(gateway) and gateway not in scene.plan.core


def is_up_since(scene: Scene, device: Device, until_ms: int) -> bool:
    """Return whether a device has been up since `until_ms`; after the heal, in the core."""
    names = scene.plan.hosts if scene.healed_ms is None else scene.plan.core
    return (
        device.is_up
        and not device.client.frozen
        and (device.up_since_ms or scene.now_ms) <= until_ms
        and scene.gateway_of(device) in names
    )


def is_in_room(scene: Scene, device: Device, room: str, until_ms: int) -> bool | None:
    """Return whether a device's session has been in a room since `until_ms`; None if uncertain."""
    ops = [
        op
        for op in device.ops
        if isinstance(op.message, Set | Patch | Unset) and op.message.topic == room
    ]
    if not ops or not _are_settled(ops, until_ms) or not is_up_since(scene, device, until_ms):
        return None
    if was_invisible(scene, device.persona.user, until_ms) or may_be_kicked(scene, device):
        return None
    present = room in device.client.machine.rooms
    # If the device has reconnected since, its old gateway may never have sent the leave.
    was_sent = (device.up_since_ms or 0) <= ops[-1].invoked_ms
    # An unsynced replica writes no leave for an entry that it lacks, since it may be invisible.
    unsynced_ms = scene.periods.unsynced_ms.get(scene.gateway_of(device) or NodeName(""), NEVER)
    return present if present or (was_sent and unsynced_ms < ops[-1].invoked_ms) else None


def expected_status(scene: Scene, user: str, until_ms: int) -> str | None:
    """Return a present user's status since `until_ms`; None if uncertain or absent."""
    present: list[Device] = []
    for device in scene.history.of_user(user):
        if is_up_since(scene, device, until_ms):
            present.append(device)
        elif device.gone_ms is None or device.gone_ms >= scene.now_ms - scene.plan.quiet_ms:
            return None
    if (
        not present
        or was_invisible(scene, user, until_ms)
        or any(may_be_kicked(scene, device) for device in present)
    ):
        return None
    chosen = _intent_status(scene, user, until_ms)
    if chosen != "":
        return chosen
    statuses = [_status_of(scene, device, until_ms) for device in present]
    if None in statuses:
        return None
    return next(status for status in ("dnd", "online", "away") if status in statuses)


def _intent_status(scene: Scene, user: str, until_ms: int) -> str | None:
    """Return the status set by intent since `until_ms`; "" if unset, None if uncertain."""
    if not scene.history.intents_of(user):
        return ""
    last = settled_intent(scene, user)
    if last is None or scene.may_be_lost(last) or (last.answered_ms or 0) > until_ms:
        return None
    intent = last.message
    if not isinstance(intent, Intent):
        return None
    if intent.until is None:
        return str(intent.status)
    left_ms = intent.until - scene.world.now.wall
    if abs(left_ms) < scene.now_ms - until_ms + _EXPIRY_MARGIN_MS:
        return None
    return str(intent.status) if left_ms > 0 else ""


def _are_settled(ops: list[Op], until_ms: int) -> bool:
    return all(op.answered_ms is not None and op.answered_ms <= until_ms for op in ops[-_LAST:])


def _had_wrong_clock(scene: Scene) -> bool:
    return any(map(scene.has_wrong_clock, filter(is_gateway, scene.plan.hosts)))


def _status_of(scene: Scene, device: Device, until_ms: int) -> str | None:
    """Return a device's status, which is `away` after long inactivity; None if uncertain."""
    ops = [op for op in device.ops if isinstance(op.message, Set) and op.message.status is not None]
    if not _are_settled(ops, until_ms):
        return None
    last = ops[-1].message if ops else None
    status = last.status if isinstance(last, Set) else None
    if status not in (None, "online"):
        return str(status)
    activity = [op for op in device.ops if isinstance(op.message, Set | Patch | Unset | Intent)]
    if activity and activity[-1].was_interrupted:
        return None  # The request is sent after the reconnect, and counts as activity then.
    if (
        activity
        and activity[-1].invoked_ms <= scene.periods.calm_since_ms
        and _had_wrong_clock(scene)
    ):
        # A gateway compares a `set`'s `since` with its wall clock to recognise a restatement, which
        # is not activity. With a wrong clock it may decide either way.
        return None
    made = [device.began_ms, *(op.invoked_ms for op in activity)]
    # A paused gateway reads a request late, and measures idle time from then.
    read = [device.began_ms, *(op.answered_ms or scene.now_ms for op in activity)]
    moments = (until_ms - _EXPIRY_MARGIN_MS, until_ms, scene.now_ms, *(use - 1 for use in made))
    idle = {
        at_ms - max((use for use in uses if use <= at_ms), default=device.began_ms)
        >= scene.plan.knobs.auto_away_ms
        for uses in (made, read)
        for at_ms in moments
        if at_ms >= until_ms - _EXPIRY_MARGIN_MS
    }
    if len(idle) > 1:
        return None
    return "away" if True in idle else "online"


# Intents.


def was_invisible(scene: Scene, user: str, since_ms: int) -> bool:
    """Return whether the user may have been invisible to any watcher since `since_ms`."""
    intents = scene.history.intents_of(user)
    for place, op in enumerate(intents):
        if not isinstance(op.message, Intent) or op.message.status != "invisible":
            continue
        # A concurrent intent loses to an invisible one. An intent at a zombie node is lost with it.
        later = [
            other
            for other in intents[place + 1 :]
            if other.answered_ms is not None
            and op.answered_ms is not None
            and scene.was_calm_between(op.answered_ms, other.invoked_ms)
            and not scene.had_zombie(other.answered_ms)
            and not (scene.plan.disks and _may_return_from_disk(scene, op, other))
        ]
        # The other side of a partition may not have received the newer intent yet.
        over = later[0].answered_ms if later else None
        if over is None or over >= since_ms or scene.periods.calm_since_ms >= since_ms:
            return True
    return False


def _may_return_from_disk(scene: Scene, invisible: Call, later: Call) -> bool:
    """Return whether a later intent may be lost, or was taken by a replica with an older file."""
    was_calm = scene.was_calm_between(later.invoked_ms - PROPAGATION_MS, later.invoked_ms)
    return scene.may_be_lost(later) or (scene.may_be_lost(invisible) and not was_calm)


def invisible_since_ms(scene: Scene, user: str) -> int | None:
    """Return when the user became invisible; None unless that certainly still applies."""
    intents = scene.history.intents_of(user)
    if (
        not intents
        or intents[-1].outcome is not CallOutcome.OK
        or not _is_invisible_without_expiry(intents[-1])
    ):
        return None
    *before, last = intents
    if scene.may_be_lost(last) or not all(
        map(_is_invisible_without_expiry, _rivals(scene, before, last))
    ):
        return None
    return last.answered_ms


def _is_invisible_without_expiry(call: Call) -> bool:
    intent = call.message
    return (
        isinstance(intent, Intent)
        and intent.status == IntentStatus.INVISIBLE
        and intent.until is None
    )


def settled_intent(scene: Scene, user: str) -> Call | None:
    """Return a user's last intent, if it was acknowledged and certainly wins."""
    intents = scene.history.intents_of(user)
    if not intents or intents[-1].outcome is not CallOutcome.OK:
        return None
    *before, last = intents
    return None if _rivals(scene, before, last) else last


def _rivals(scene: Scene, before: list[Call], last: Call) -> list[Call]:
    """Return the earlier intents that may win over the last one.

    Clocks order nearly simultaneous intents. An invisible intent also wins over a later one that
    was set before the invisible one had propagated.
    """
    first_ms = last.invoked_ms - 2 * scene.plan.knobs.drift_ms_max
    return [
        op
        for op in before
        if op.answered_ms is None
        or op.answered_ms >= first_ms
        or (
            isinstance(op.message, Intent)
            and op.message.status == IntentStatus.INVISIBLE
            and not scene.was_calm_between(op.answered_ms, last.invoked_ms)
        )
    ]


# Leaves of live sessions that a fault justifies.

#: A kick may still end a device that arrives this long after its answer, not counting clock drift.
_COMMAND_MS: Final = 1_000
#: After a calm period of this length, earlier faults cause no more events.
_AFTEREFFECTS_MS: Final = 5_000


@dataclass(slots=True)
class JustifiedLeaves:
    """Tracks the last time at which each session could justifiably have ended.

    A leave is justified in these cases:

    - The device was out of contact for a grace period.
    - Its gateway was separated from a former home for `unreachable_ms_max`.
    - A shard lost all of its replicas, or no reachable replica has the user's intent.
    - The reader's zone lost all its nodes, and cannot sync from the zone of the device.

    The decision rests on the actual state of the network and the processes. A justification expires
    once the resulting leave cannot be in flight any more.

    A justification lasts for 10 s after it last held, and none counts after 5 s without faults.
    """

    #: {(device, session): the last time that a leave was justified}. Keyed by session, so that an
    #: earlier fault does not excuse a leave of a later session.
    _endable_ms: dict[tuple[int, str | None], int] = field(default_factory=dict)
    #: {device: since when replicas may have had no announcement of it from its gateway}.
    _unannounced_since_ms: dict[int, int] = field(default_factory=dict)
    #: {device: the last gateway that announced it to all replicas}.
    _announced_by: dict[int, NodeName] = field(default_factory=dict)
    #: {device: the time of its last observed welcome}.
    _welcomed_ms: dict[int, int] = field(default_factory=dict)

    def observe(self, scene: Scene) -> None:
        """Record the current state. Call once per step."""
        now = scene.now_ms
        for device in scene.history.devices:
            if device.gone_ms is None:
                self._note_unannounced(scene, device, now)
                if self._is_endable(scene, device, now):
                    self._endable_ms[device.number, device.session] = now

    def may_end(
        self,
        scene: Scene,
        device: Device,
        session: str,
        *,
        reader: Device,
        since_ms: int,
        at_ms: int,
    ) -> bool:
        """Return whether a leave that a reader received for a session is justified.

        Args:
            scene: The state of the run.
            device: The device reported as left.
            session: One of its sessions. A former session ended while the device was down.
            reader: The watcher that received the leave.
            since_ms: When the reader last knew that the session was live.
            at_ms: When the reader received the leave.
        """
        if device.gone_ms is not None or may_be_kicked(scene, device):
            return True
        gateways = filter(None, map(scene.gateway_of, (reader, device)))
        if _was_lost_with_zone(scene, reader, device) and not all(
            reaches_all_workers(scene, gateway) for gateway in gateways
        ):
            return True
        ended_ms = self._endable_ms.get((device.number, session), NEVER)
        if session != device.session:
            return ended_ms >= since_ms
        lately_ms = max(since_ms, at_ms - GIVEN_UP_MS)
        return ended_ms >= lately_ms and not _both_up_in_calm(scene, reader, device, at_ms)

    def _note_unannounced(self, scene: Scene, device: Device, now: int) -> None:
        """Treat a device as unannounced until it is up and its gateway reaches all workers."""
        if device.down_since_ms is not None:
            self._unannounced_since_ms.setdefault(device.number, device.down_since_ms)
            return
        up_ms = device.up_since_ms or now
        if self._welcomed_ms.get(device.number) != up_ms:
            since_ms = up_ms if device.lost_ms is None else device.lost_ms
            self._unannounced_since_ms.setdefault(device.number, since_ms)
        self._welcomed_ms[device.number] = up_ms
        gateway = scene.gateway_of(device)
        if gateway is None:
            return
        if device.number not in self._unannounced_since_ms:
            self._announced_by[device.number] = gateway
        elif now - up_ms >= SETTLES_MS and reaches_all_workers(scene, gateway):
            del self._unannounced_since_ms[device.number]

    def _is_endable(self, scene: Scene, device: Device, now: int) -> bool:
        periods, plan = scene.periods, scene.plan
        knobs = plan.knobs
        if device.up_since_ms is None:
            return True
        least = min(knobs.grace_connection_ms, knobs.grace_gateway_ms) - knobs.gateway_beat_ms
        unannounced_ms = self._unannounced_since_ms.get(device.number)
        if unannounced_ms is not None and now - unannounced_ms >= least:
            return True
        if periods.blackout_ms >= 0 and now - periods.blackout_ms <= plan.quiet_ms:
            return True
        gateway = scene.gateway_of(device)
        if gateway is None:
            return False
        # A worker that is unaware of the device's move may give up the previous gateway.
        announced_by = (
            gateway if unannounced_ms is None else self._announced_by.get(device.number, gateway)
        )
        if any(
            now - periods.given_up_ms.get(one, NEVER) <= GIVEN_UP_MS
            for one in (gateway, announced_by)
        ):
            return True
        # A device that connects while its user's intent is unavailable stays invisible meanwhile.
        was_unsynced = now - periods.unsynced_ms.get(gateway, NEVER) <= GIVEN_UP_MS
        return was_unsynced and now - device.up_since_ms <= plan.quiet_ms


def may_be_offline(scene: Scene, frame: StatusFrame, *, reader: Device, at_ms: int) -> bool:
    """Return whether the promise allows an `offline`: a connected user needs a fault and a mark."""
    return not any(
        _both_up_in_calm(scene, reader, device, at_ms) or _needs_mark(scene, frame, device, at_ms)
        for device in scene.history.of_user(frame.user)
        if not may_be_kicked(scene, device)
    )


def may_be_kicked(scene: Scene, device: Device) -> bool:
    """Return whether a device arrived early enough for some kick to apply to it.

    If any gateway has had a wrong clock, the order is unknown and either is accepted.
    """
    kicks = [kick for kick in scene.history.kicks if kick.user == device.persona.user]
    if not kicks:
        return False
    wrong = any(map(scene.has_wrong_clock, filter(is_gateway, scene.plan.hosts)))
    margin_ms = scene.plan.span_ms if wrong else _COMMAND_MS + 2 * scene.plan.knobs.drift_ms_max
    return any(kick.may_target(device, margin_ms=margin_ms) for kick in kicks)


def reaches_all_workers(scene: Scene, gateway: NodeName) -> bool:
    """Return whether a gateway and its homes reach all workers, with no stamps refused.

    A dead node does not count. Its clients must move without a leave, as from a dead gateway.
    """
    homes, processes = scene.homes_of(gateway), scene.world.processes
    return not any(
        (one == gateway or one in homes) and (processes[worker].alive or not scene.plan.nodes)
        for one, worker in scene.periods.separated_since_ms
    ) and not any(map(partial(_is_refused, scene), homes))


def _is_refused(scene: Scene, worker: NodeName) -> bool:
    """Return whether a worker's clock or stamps are so far ahead that a peer refuses them."""
    world, plan = scene.world, scene.plan
    latest: int = world.now_at(worker).wall
    for name, replica in scene.replicas():
        if name == worker:
            latest = max(latest, stamp_wall(replica.latest_stamp()))
    bound = latest - plan.knobs.drift_ms_max
    return any(world.now_at(other).wall < bound for other in filter(is_worker, plan.hosts))


def _was_lost_with_zone(scene: Scene, reader: Device, device: Device) -> bool:
    """Return whether the reader's zone lost its nodes, and with them a device of another zone."""
    here, there = (zone_of(one.persona.gateways[0]) for one in (reader, device))
    lost_ms = scene.periods.zone_blackout_ms.get(here)
    return (
        here != there and lost_ms is not None and not scene.was_calm_between(lost_ms, scene.now_ms)
    )


def _needs_mark(scene: Scene, frame: StatusFrame, device: Device, at_ms: int) -> bool:
    """Return whether an `offline` lacks its mark, although a device has long been connected."""
    knobs, up_ms = scene.plan.knobs, device.up_since_ms or at_ms
    least_ms = knobs.unreachable_after_ms + knobs.gateway_lease_ms + SETTLES_MS
    return frame.as_of is None and device.is_up and at_ms - up_ms >= least_ms


def _both_up_in_calm(scene: Scene, reader: Device, device: Device, at_ms: int) -> bool:
    """Return whether both devices were up in a calm period for longer than any event's delay."""
    began_ms = at_ms - _AFTEREFFECTS_MS
    if scene.periods.calm_since_ms > began_ms:
        return False
    # Calm periods do not apply outside the core.
    names = scene.plan.hosts if scene.healed_ms is None else scene.plan.core
    return all(
        one.is_up and (one.up_since_ms or 0) <= began_ms and scene.gateway_of(one) in names
        for one in (reader, device)
    )
