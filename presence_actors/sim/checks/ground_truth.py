"""What is certainly so: who is in a room, and what a user shows, where nobody can doubt it.

It comes from what devices did and were answered, never from the system. Whatever might still be
under way, or was left to chance, is not certain, and of that nothing is said.
"""

from __future__ import annotations

from typing import Final

from presence_actors.core.vocabulary import Intent, Patch, Set, Unset
from presence_actors.sim.checks.event_checks import SPREAD_MS, settled_choice, was_invisible
from presence_actors.sim.checks.justified_leaves import may_be_kicked
from presence_actors.sim.history import Life, Op
from presence_actors.sim.plan import is_gateway
from presence_actors.sim.scene import Scene

__all__ = ["is_in", "settles_ms", "shown_status", "stands"]

#: Writes of one device take effect in their order, so only the last ones can be under way.
_LAST: Final = 6
#: Around the end of a choice, or of the time of use, clocks and beats decide.
_SPREAD_MS: Final = 2_000


def settles_ms(scene: Scene) -> int:
    """In calm weather everybody has heard of everything after this."""
    return SPREAD_MS + scene.plan.knobs.unreachable_after_ms


def stands(scene: Scene, life: Life, until_ms: int) -> bool:
    """Whether a device has been there and heard since then, where it can be heard by all."""
    names = scene.plan.hosts if scene.healed_ms is None else scene.plan.core
    return (
        life.is_up
        and not life.client.frozen
        and (life.up_since_ms or scene.now_ms) <= until_ms
        and scene.gateway_of(life) in names
    )


def is_in(scene: Scene, life: Life, room: str, until_ms: int) -> bool | None:
    """Whether the present session of a device is in a room since then; None if that is open."""
    asked = [
        op
        for op in life.ops
        if isinstance(op.message, Set | Patch | Unset) and op.message.topic == room
    ]
    if not asked or not _are_settled(asked, until_ms) or not stands(scene, life, until_ms):
        return None
    if was_invisible(scene, life.persona.user, until_ms) or may_be_kicked(scene, life):
        return None
    there = room in life.client.machine.rooms
    # A gateway that was lost since may have told nobody of the end.
    is_told = (life.up_since_ms or 0) <= asked[-1].invoked_ms
    return there if there or is_told else None


def shown_status(scene: Scene, user: str, until_ms: int) -> str | None:
    """What a user who is there shows since then; None if that is open, or nobody is there."""
    there: list[Life] = []
    for life in scene.history.of_user(user):
        if stands(scene, life, until_ms):
            there.append(life)
        elif life.gone_ms is None or life.gone_ms >= scene.now_ms - scene.plan.quiet_ms:
            return None
    if (
        not there
        or was_invisible(scene, user, until_ms)
        or any(may_be_kicked(scene, life) for life in there)
    ):
        return None
    chosen = _chosen_status(scene, user, until_ms)
    if chosen != "":
        return chosen
    statuses = [_status_of(scene, life, until_ms) for life in there]
    if None in statuses:
        return None
    return next(word for word in ("dnd", "online", "away") if word in statuses)


def _chosen_status(scene: Scene, user: str, until_ms: int) -> str | None:
    """What a user has chosen to show since then; empty for nothing, None if that is open."""
    if not scene.history.choices_of(user):
        return ""
    last = settled_choice(scene, user)
    if last is None or scene.may_be_lost(last) or (last.answered_ms or 0) > until_ms:
        return None
    choice = last.message
    if not isinstance(choice, Intent):
        return None
    if choice.until is None:
        return str(choice.status)
    left_ms = choice.until - scene.world.now.wall
    if abs(left_ms) < scene.now_ms - until_ms + _SPREAD_MS:
        return None
    return str(choice.status) if left_ms > 0 else ""


def _are_settled(asked: list[Op], until_ms: int) -> bool:
    return all(op.answered_ms is not None and op.answered_ms <= until_ms for op in asked[-_LAST:])


def _had_wrong_clock(scene: Scene) -> bool:
    return any(map(scene.has_wrong_clock, filter(is_gateway, scene.plan.hosts)))


def _status_of(scene: Scene, life: Life, until_ms: int) -> str | None:
    """What a device shows, with `away` where nobody has used it for long."""
    asked = [op for op in life.ops if isinstance(op.message, Set) and op.message.status is not None]
    if not _are_settled(asked, until_ms):
        return None
    last = asked[-1].message if asked else None
    status = last.status if isinstance(last, Set) else None
    if status not in (None, "online"):
        return str(status)
    acts = [op for op in life.ops if isinstance(op.message, Set | Patch | Unset | Intent)]
    if acts and acts[-1].was_interrupted:
        return None  # It is said when the connection is back, and looks like a use then.
    if acts and acts[-1].invoked_ms <= scene.weather.calm_since_ms and _had_wrong_clock(scene):
        return None  # Whether it was a use or something said again is known by when it began.
    made = [life.began_ms, *(op.invoked_ms for op in acts)]
    # A gateway that stood still reads of a use late, and counts it from then.
    read = [life.began_ms, *(op.answered_ms or scene.now_ms for op in acts)]
    moments = (until_ms - _SPREAD_MS, until_ms, scene.now_ms, *(use - 1 for use in made))
    idle = {
        at_ms - max((use for use in uses if use <= at_ms), default=life.began_ms)
        >= scene.plan.knobs.auto_away_ms
        for uses in (made, read)
        for at_ms in moments
        if at_ms >= until_ms - _SPREAD_MS
    }
    if len(idle) > 1:
        return None
    return "away" if True in idle else "online"
