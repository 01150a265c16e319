"""Checks the features for app servers: kicks, HTTP devices and webhooks."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Row, epoch_resume
from presence_actors.core.effects import Notify
from presence_actors.core.entries import IntentStatus
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.webhooks.user_rows import DISPUTED
from presence_actors.core.session.interface import LeaveHappened, SessionEnded
from presence_actors.core.values import NOTIFIED_KEY, decode_notified
from presence_actors.core.vocabulary import CloseCode, Intent
from presence_actors.lab.sim.history import CallOutcome, Device, Gone
from presence_actors.lab.sim.plan import Behaviour, FaultKind, is_worker
from presence_actors.lab.sim.swarm.ground_truth import (
    PRESENT_STATUSES,
    SPREAD_MS,
    expected_status,
    is_outside_core,
    may_be_kicked,
    settled_intent,
    settles_ms,
    was_invisible,
)
from presence_actors.lab.sim.swarm.scene import Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState
from presence_actors.lab.sim.swarm.workload import ROOMS

__all__ = ["CommandCheckState"]

#: Steps between the checks that scan all users.
_EACH_STEPS: Final = 10


@dataclass(slots=True)
class CommandCheckState:
    """The state that these checkers keep between steps."""

    #: The numbers of the ended devices that have been checked.
    evaluated: dict[int, None] = field(default_factory=dict)


# Kicks.


def i7_kicks_spare_later_sessions(scene: Scene, state: CommandCheckState) -> Iterator[str]:
    """Check that a kick ends only sessions that existed when it was requested."""
    for device in scene.history.devices:
        if device.gone is not Gone.ENDED or device.number in state.evaluated:
            continue
        state.evaluated[device.number] = None
        codes = [event.code for _, event in device.client.told if isinstance(event, SessionEnded)]
        scene.evaluated += CloseCode.KICKED in codes
        if CloseCode.KICKED in codes and not may_be_kicked(scene, device):
            yield (
                f"{device.name} was kicked at {device.gone_ms}, but arrived at {device.began_ms}, "
                "after every kick"
            )


def i5_kicks_take_effect_soon(scene: Scene) -> Iterator[str]:
    """Check that, in a calm period, no target of an acknowledged kick is still connected."""
    least = settles_ms(scene)
    if scene.calm_ms < least or any(map(scene.has_wrong_clock, scene.plan.hosts)):
        return
    if scene.healed_ms is not None and scene.plan.lost:
        return
    for kick in scene.history.kicks:
        done_ms = kick.call.answered_ms
        if kick.call.outcome is not CallOutcome.OK or done_ms is None:
            continue
        if scene.now_ms - done_ms < least or scene.may_be_lost(kick.call):
            continue
        for device in scene.history.of_user(kick.user):
            if device.is_up and scene.now_ms - (device.up_since_ms or scene.now_ms) >= least:
                scene.evaluated += 1
                if (device.number, device.session) in kick.sessions:
                    yield f"{device.name} was kicked at {kick.call.invoked_ms} and is still up"


def i5_kicked_sessions_are_ended(scene: Scene) -> Iterator[str]:
    """Check that an acknowledged kick has ended its target sessions on every replica.

    Only one replica acknowledges a kick. A process isolated for the horizon may never receive it.

    A kick is also exempt if a worker has died since, or if the clocks of gateways were wrong.
    """
    plan = scene.plan
    apart = any(
        (scene.now_ms if one.ended_ms is None else one.ended_ms) - one.began_ms
        >= plan.knobs.horizon_ms
        for one in scene.nemesis.injected
        if one.fault.kind in (FaultKind.CUT, FaultKind.STAGED, FaultKind.PAUSE)
    )
    if plan.dead or plan.lost or apart:
        return
    for kick in scene.history.kicks:
        if kick.call.outcome is not CallOutcome.OK or scene.may_be_lost(kick.call):
            continue
        for _, session in kick.sessions:
            key = (f"default/user:{kick.user}", kick.user, session)
            for name, replica in scene.replicas(core=True):
                row = replica.maps()[PRESENCE].get(key)
                if row is not None and row.live:
                    yield (
                        f"{name}: {kick.user} was kicked at {kick.call.invoked_ms} and is "
                        f"still present: {row}"
                    )


# HTTP devices.


def i7_http_sessions_last_their_lease(scene: Scene, state: EventCheckState) -> Iterator[str]:
    """Check that, in a calm period, no HTTP device is reported as left within its lease."""
    for watcher, at_ms, event in state.events:
        if not isinstance(event, LeaveHappened):
            continue
        device = scene.app.by_ref.get(event.entry.ref)
        if device is None or device.ended_ms is not None or scene.calm_ms < 2 * device.lease_ms:
            continue
        scene.evaluated += 1
        if at_ms - device.acknowledged_ms < device.lease_ms - SPREAD_MS:
            yield (
                f"{watcher.name} saw at {at_ms} that {device.session} left ({event.reason}), "
                f"but it posted at {device.acknowledged_ms} with a lease of {device.lease_ms} ms"
            )


def i8_http_sessions_expire(scene: Scene) -> Iterator[str]:
    """Check that, in a calm period, an HTTP device disappears after its lease expires."""
    knobs, now = scene.plan.knobs, scene.now_ms
    least = SPREAD_MS + knobs.unreachable_after_ms
    if not scene.app.by_ref or scene.calm_ms < least:
        return
    spread = max(knobs.grace_connection_ms, knobs.grace_gateway_ms) + SPREAD_MS
    for watcher in scene.watchers():
        if (
            watcher.persona.behaviour is not Behaviour.WATCHER
            or now - (watcher.up_since_ms or now) < least
        ):
            continue
        machine = watcher.client.machine
        for room in ROOMS:
            unreachable = machine.view(room).unreachable
            for ref in machine.entries(room):
                device = scene.app.by_ref.get(ref)
                if device is None or ref in unreachable:
                    continue
                scene.evaluated += 1
                since = max(device.posted_ms, scene.periods.calm_since_ms)
                if now - since > device.lease_ms + spread:
                    yield (
                        f"{watcher.name} sees {device.session} in {room}, but it last posted at "
                        f"{device.posted_ms} with a lease of {device.lease_ms} ms"
                    )


# Webhooks.


def webhooks_match_presence(scene: Scene) -> Iterator[str]:
    """Check that, in a calm period, webhooks have reported every lasting change of presence."""
    if scene.steps % _EACH_STEPS == 0 and scene.calm_ms >= _settles_ms(scene):
        yield from webhooks_converge(scene)


def webhooks_match_status(scene: Scene) -> Iterator[str]:
    """Check that an app server without recent outages promptly gets each user's exact status."""
    app, plan = scene.app, scene.plan
    if plan.app is None or scene.steps % _EACH_STEPS or not app.is_healthy:
        return
    span_ms = 2 * plan.app.debounce_ms + SPREAD_MS + settles_ms(scene)
    up_ms = scene.now_ms - app.up_since_ms
    if scene.calm_ms < span_ms or up_ms < _settles_ms(scene):
        return
    if scene.healed_ms is not None and any(map(is_worker, plan.lost)):
        return
    for user in dict.fromkeys(device.persona.user for device in scene.history.devices):
        expected = expected_status(scene, user, scene.now_ms - span_ms)
        if expected is not None:
            scene.evaluated += 1
            if app.status_of(user) != expected and not _is_forgotten(scene, user):
                yield f"the app server has {user} as {app.status_of(user)}, expected {expected}"


def webhooks_converge(scene: Scene) -> Iterator[str]:
    """Check that the last webhook for each user matches whether the user is present."""
    app, settles_ms = scene.app, _settles_ms(scene)
    # The core cannot correct the webhooks of a permanently partitioned worker.
    alone = any(map(is_worker, scene.plan.lost))
    if scene.plan.app is None or alone or not app.is_healthy:
        return
    since_ms = scene.now_ms - settles_ms
    if app.up_since_ms > since_ms:
        return
    for user in dict.fromkeys(device.persona.user for device in scene.history.devices):
        truth = _expected_presence(scene, user, since_ms)
        reported = app.status_of(user)
        scene.evaluated += truth is not None
        if truth is False and _is_unreachable(scene, user):
            continue
        if (
            truth is not None
            and truth != (reported in PRESENT_STATUSES)
            and not _is_forgotten(scene, user)
        ):
            yield (
                f"the app server has {user} as {reported}, but the user has been "
                f"{'present' if truth else 'absent'} since {since_ms} at least: "
                f"{app.latest_webhooks.get(user)}"
            )


def webhooks_end_without_marks(scene: Scene) -> Iterator[str]:
    """Check that no user's last webhook has a mark, unless a server stays silent for good."""
    if scene.plan.dead or scene.plan.lost:
        return
    for user, (_, notify) in scene.app.latest_webhooks.items():
        scene.evaluated += 1
        if notify.as_of is not None and not _is_forgotten(scene, user):
            yield f"the last webhook about {user} has a mark: {notify}"


def _is_unreachable(scene: Scene, user: str) -> bool:
    """Return whether a permanently dead worker was the last to write an entry of the user.

    Such an entry stays `unreachable` until a worker of that name starts, and notifications do not
    report uncertain states.
    """
    if scene.healed_ms is None:
        return False
    topic = f"default/user:{user}"
    return any(
        row.live and not scene.is_core_row(row)
        for _, replica in scene.replicas()
        for row in replica.maps()[PRESENCE].topic_rows(topic)
    )


def _is_forgotten(scene: Scene, user: str) -> bool:
    """Return whether the record of the user's last notification is lost.

    Like an intent, the record dies with the incarnation that wrote it unless it was replicated.
    """
    if user not in scene.app.latest_webhooks:
        return False
    sender, notify = scene.app.latest_webhooks[user]
    if any(process.node == sender and process.alive for process in scene.world.processes.values()):
        return False
    key = (f"{notify.namespace}/user:{user}", user, NOTIFIED_KEY)
    rows = [replica.maps()[DURABLE].get(key) for _, replica in scene.replicas()]
    return not any(row is not None and _covers(row, notify) for row in rows)


def _covers(record: Row, notify: Notify) -> bool:
    """Return whether a replica with this record would correct the notification if necessary.

    Two incarnations of a worker may send different statuses under the same number.
    """
    number, notified = epoch_resume(record.epoch), decode_notified(record.value)
    if number == notify.number and notified.status != notify.status:
        return notified.state == DISPUTED
    return number >= notify.number


def _settles_ms(scene: Scene) -> int:
    """Return the longest delay of a notification: debouncing plus the wait for a retry."""
    app = scene.plan.app
    return 0 if app is None else 2 * app.debounce_ms + scene.app.recovers_ms + 2 * SPREAD_MS


def _expected_presence(scene: Scene, user: str, since_ms: int) -> bool | None:
    """Return whether a user has been visibly present since `since_ms`; None if uncertain."""
    devices = scene.history.of_user(user)
    if any(is_outside_core(scene, device) for device in devices):
        return None
    if was_invisible(scene, user, since_ms):
        last = settled_intent(scene, user)
        certain = (
            last is not None
            and not scene.may_be_lost(last)
            and isinstance(last.message, Intent)
            and last.message.status == IntentStatus.INVISIBLE
            and last.message.until is None
            and (last.answered_ms or scene.now_ms) <= since_ms
        )
        return False if certain else None
    if any(_is_up_since(device, since_ms) for device in devices):
        return True
    knobs = scene.plan.knobs
    departed_ms = since_ms - knobs.client_lease_ms - knobs.grace_connection_ms
    if scene.healed_ms is None and scene.periods.calm_since_ms > departed_ms:
        return None
    return False if all(_is_gone(device, departed_ms) for device in devices) else None


def _is_up_since(device: Device, since_ms: int) -> bool:
    return device.is_up and not device.client.frozen and (device.up_since_ms or since_ms) < since_ms


def _is_gone(device: Device, departed_ms: int) -> bool:
    since = device.down_since_ms if device.down_since_ms is not None else device.gone_ms
    return since is not None and since < departed_ms
