"""Derives the expected room membership and user status, where they are certain.

The result comes from the devices' requests and answers, never from the system's state. It is None
if a change may still be in flight or the outcome depends on timing.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.ids import NodeName
from presence_actors.core.vocabulary import Intent, Patch, Set, Unset
from presence_actors.lab.sim.history import Device, Op
from presence_actors.lab.sim.plan import is_gateway
from presence_actors.lab.sim.swarm.justified_leaves import may_be_kicked
from presence_actors.lab.sim.swarm.scene import NEVER, Scene
from presence_actors.lab.sim.swarm.watcher_checks import SPREAD_MS, settled_intent, was_invisible

__all__ = ["expected_status", "is_in_room", "is_up_since", "settles_ms"]

#: A device's writes take effect in order, so only the last few can be in flight.
_LAST: Final = 6
#: This close to an intent's expiry or the idle timeout, the status depends on clocks and beats.
_SPREAD_MS: Final = 2_000


def settles_ms(scene: Scene) -> int:
    """Return the time within which every change reaches every watcher in a calm period."""
    return SPREAD_MS + scene.plan.knobs.unreachable_after_ms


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
    if abs(left_ms) < scene.now_ms - until_ms + _SPREAD_MS:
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
    moments = (until_ms - _SPREAD_MS, until_ms, scene.now_ms, *(use - 1 for use in made))
    idle = {
        at_ms - max((use for use in uses if use <= at_ms), default=device.began_ms)
        >= scene.plan.knobs.auto_away_ms
        for uses in (made, read)
        for at_ms in moments
        if at_ms >= until_ms - _SPREAD_MS
    }
    if len(idle) > 1:
        return None
    return "away" if True in idle else "online"
