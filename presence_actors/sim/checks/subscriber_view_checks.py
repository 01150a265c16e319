"""Checkers that compare what watchers see with what is so, while nothing is the matter.

Each yields a sentence for everything that is wrong. What is told of changes is judged in
`reader_checks`; a change of which nobody ever hears shows only here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.sim.checks.end_checks import is_elsewhere
from presence_actors.sim.checks.event_checks import ReaderMemory
from presence_actors.sim.checks.ground_truth import is_in, settles_ms, shown_status
from presence_actors.sim.history import Gone, Life
from presence_actors.sim.plan import Temper
from presence_actors.sim.scene import Scene
from presence_actors.sim.workload import ROOMS

__all__: list[str] = []

#: They look at everything that there is, so only now and then.
_EACH_STEPS: Final = 4


def i4_rooms_show_what_is_so(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """Whoever is in a room is seen there with what they said last, and nobody who left it."""
    until_ms = scene.now_ms - settles_ms(scene)
    watchers = _onlookers(scene)
    if scene.weather.calm_since_ms > until_ms or not watchers:
        return
    for life in scene.history.lives:
        if not life.is_up or life.session is None:
            continue
        for room in ROOMS:
            there = is_in(scene, life, room, until_ms)
            if there is None:
                continue
            scene.judged += 1
            ref = memory.ref_of(room, life.persona.user, life.session)
            meta = life.client.machine.meta(room)
            for watcher in watchers:
                entry = watcher.client.machine.entries(room).get(ref)
                if (entry is not None) != there:
                    seen = "does not see" if there else "sees"
                    yield f"{watcher.name} {seen} {life.name} in {room}: {entry}"
                elif entry is not None and entry.meta != meta:
                    yield f"{watcher.name} sees {entry.meta} of {life.name} in {room}, not {meta}"


def i4_users_show_what_is_so(scene: Scene) -> Iterator[str]:
    """Each watcher sees what a user has chosen, or else what the most available device shows."""
    until_ms = scene.now_ms - settles_ms(scene)
    # Those who die for good as the core heals are silent for a while.
    calm_since_ms = max(scene.weather.calm_since_ms, scene.healed_ms or 0)
    if scene.steps % _EACH_STEPS or calm_since_ms > until_ms:
        return
    words: dict[str, str | None] = {}
    for watcher in scene.watchers():
        if (watcher.up_since_ms or scene.now_ms) > until_ms:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            if user not in words:
                words[user] = shown_status(scene, user, until_ms)
            word = words[user]
            if word is not None:
                scene.judged += 1
                if frame.status != word:
                    yield f"{watcher.name} sees {user}, who is {word}: {frame}"


def i8_sessions_go_with_their_grace(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """No ghosts in rooms, whether or not the user has come back with another session."""
    least = settles_ms(scene)
    watchers = _onlookers(scene)
    if scene.calm_ms < least or not watchers:
        return
    for life in scene.history.lives:
        went_ms = life.gone_ms if life.gone_ms is not None else life.down_since_ms
        if went_ms is None or went_ms < scene.weather.calm_since_ms or life.session is None:
            continue
        if scene.now_ms - went_ms < least + _lasts_ms(scene, life) or is_elsewhere(scene, life):
            continue
        scene.judged += 1
        for room in ROOMS:
            ref = memory.ref_of(room, life.persona.user, life.session)
            for watcher in watchers:
                machine = watcher.client.machine
                if ref in machine.entries(room) and ref not in machine.view(room).unreachable:
                    yield f"{watcher.name} sees {life.name} in {room}, who went at {went_ms}"


def i10_what_is_told_adds_up(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """Whoever goes by the events alone has the same picture as the client itself."""
    if scene.steps % _EACH_STEPS:
        return
    told: dict[int, set[str]] = {}
    for number, ref in memory.joined_ms:
        told.setdefault(number, set()).add(ref)
    for watcher in scene.history.lives:
        if not watcher.persona.watches or watcher.gone_ms is not None:
            continue
        scene.judged += 1
        machine = watcher.client.machine
        shown = {ref for room in ROOMS for ref in machine.entries(room)}
        if shown != told.get(watcher.number, set()):
            wrong = sorted(shown ^ told.get(watcher.number, set()))
            yield f"{watcher.name} was told of entries {wrong} otherwise than the picture has them"
        for user, frame in machine.statuses.items():
            status = memory.statuses.get((watcher.number, user))
            if status != frame.status:
                yield f"{watcher.name} was told that {user} is {status}, and has {frame}"


def _onlookers(scene: Scene) -> list[Life]:
    """Those who watch all rooms, and have done so for long enough; now and then."""
    since_ms = scene.now_ms - settles_ms(scene)
    return [
        life
        for life in (scene.watchers() if scene.steps % _EACH_STEPS == 0 else ())
        if life.persona.temper is Temper.WATCHER and (life.up_since_ms or scene.now_ms) <= since_ms
    ]


def _lasts_ms(scene: Scene, life: Life) -> int:
    """How long a session outlives its device."""
    knobs = scene.plan.knobs
    if life.gone is Gone.BYE:
        return 0
    # Nobody hears that a device has fallen asleep; it may have woken up since, or vanished.
    return knobs.client_lease_ms + knobs.grace_connection_ms
