"""Checkers that read what watchers were told, and compare it with who was really there.

Each yields a sentence for everything that is wrong. An end that a watcher hears of is a lie unless
it was lawful at some time since that watcher last heard the opposite (`LawfulEnds`).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from crdt import Row
from crdt.hlc import stamp_wall
from presence_actors.core.effects import (
    JoinHappened,
    LeaveHappened,
    Presence,
    StatusHappened,
    UpdateHappened,
    ViewHappened,
    WelcomeHappened,
)
from presence_actors.core.ids import name_of, zone_of
from presence_actors.core.messages import PRESENCE
from presence_actors.core.refs import entry_ref
from presence_actors.core.values import IntentStatus, decode_entry
from presence_actors.core.vocabulary import Entry, Intent, Set, Unset, UserStatus
from presence_actors.sim.checks.justified_leaves import LawfulEnds
from presence_actors.sim.history import Asked, Life, Outcome
from presence_actors.sim.scene import Scene

__all__ = ["SHOWN", "SPREAD_MS", "ReaderMemory", "settled_choice", "was_invisible"]

SHOWN: Final = (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND)
#: The way of a change, with a repetition or two.
SPREAD_MS: Final = 2_500
#: Who has become invisible is not told of after this.
_REVOKED_MS: Final = 5_000

_Ref = tuple[int, str]


@dataclass(slots=True)
class ReaderMemory:
    """What these checkers remember of each watcher."""

    #: {watcher: what of its `told` was read}.
    read: dict[int, int] = field(default_factory=dict)
    #: {(watcher, ref): when it came into the watcher's picture}, and when it went.
    joined_ms: dict[_Ref, int] = field(default_factory=dict)
    left_ms: dict[_Ref, int] = field(default_factory=dict)
    #: {(watcher, user): when the watcher began to see the user as there}.
    shown_ms: dict[_Ref, int] = field(default_factory=dict)
    #: {(watcher, ref): the greatest change that the watcher has seen}.
    newest: dict[_Ref, int] = field(default_factory=dict)
    #: {(watcher, room): how much is known there, as the watcher was told last}.
    views: dict[tuple[int, str], ViewHappened] = field(default_factory=dict)
    #: {watcher: when it had its last welcome}.
    welcomed_ms: dict[int, int] = field(default_factory=dict)
    #: {(topic, user, session): ref}.
    refs: dict[tuple[str, str, str], str] = field(default_factory=dict)
    #: What was told in this step: (watcher, when, event).
    news: list[tuple[Life, int, Presence]] = field(default_factory=list)
    #: {(watcher, user): the status that the watcher was told last}.
    statuses: dict[_Ref, UserStatus] = field(default_factory=dict)
    ends: LawfulEnds = field(default_factory=LawfulEnds)
    #: How often each kind of event was told, for those who want to know that anything was.
    heard: int = 0

    def ref_of(self, topic: str, user: str, session: str) -> str:
        """What the entry of a session in a room is called."""
        key = (f"default/{topic}", user, session)
        ref = self.refs.get(key)
        if ref is None:
            ref = self.refs[key] = entry_ref(key)
        return ref


def read_news(scene: Scene, memory: ReaderMemory) -> None:
    """Takes in what was told since the last step; before the checkers of this module."""
    memory.news = []
    for life in scene.history.lives:
        told = life.client.told
        if not life.persona.watches:
            continue
        start = memory.read.get(life.number, 0)
        memory.news.extend((life, at_ms, event) for at_ms, event in told[start:])
        memory.read[life.number] = len(told)
    memory.heard += len(memory.news)
    memory.ends.look(scene)


def note_news(scene: Scene, memory: ReaderMemory) -> None:
    """Remembers this step for the next ones; after the checkers of this module."""
    del scene
    for watcher, at_ms, event in memory.news:
        if isinstance(event, StatusHappened):
            memory.statuses[(watcher.number, event.status.user)] = event.status.status
        match event:
            case JoinHappened(entry=entry):
                memory.joined_ms[(watcher.number, entry.ref)] = at_ms
                memory.left_ms.pop((watcher.number, entry.ref), None)
            case LeaveHappened(entry=entry):
                memory.joined_ms.pop((watcher.number, entry.ref), None)
                memory.left_ms[(watcher.number, entry.ref)] = at_ms
            case StatusHappened(status=frame) if frame.status in SHOWN:
                memory.shown_ms[(watcher.number, frame.user)] = at_ms
            case WelcomeHappened():
                memory.welcomed_ms[watcher.number] = at_ms
            case _:
                pass


def i6_readers_never_go_back(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """What a reader has seen of an entry never gives way to something older.

    But with a mark: who comes to a side that cannot hear the entry's home sees what was known
    there, and that it is in doubt. If the device has come to another home, which that side cannot
    know, the mark is that its replica is silent, as soon as silence shows. Of a home that is an old
    life of a worker, beside the new one, nobody else can know at all.
    """
    for watcher, at_ms, event in memory.news:
        if isinstance(event, ViewHappened):
            memory.views[(watcher.number, event.topic)] = event
        if not isinstance(event, JoinHappened | UpdateHappened):
            continue
        entry = event.entry
        number = entry.meta.get("n")
        place = (watcher.number, entry.ref)
        newest = memory.newest.get(place, -1)
        if isinstance(number, int):
            scene.judged += newest >= 0
            if number < newest and scene.two_lives_ms < max(0, at_ms - SPREAD_MS):
                view = memory.views.get((watcher.number, event.topic))
                if not _is_marked(scene, watcher, view, entry, newest, at_ms):
                    yield (
                        f"{watcher.name} saw change {newest} of {entry.key} in {event.topic}, and "
                        f"at {at_ms} change {number}"
                    )
            memory.newest[place] = max(newest, number)


def _is_marked(
    scene: Scene, watcher: Life, view: ViewHappened | None, entry: Entry, newest: int, at_ms: int
) -> bool:
    """Whether a view says that it may lack a change of an entry, or what came after that.

    What was written since then says nothing of where the change was.
    """
    if view is not None and entry.ref in view.unreachable:
        return True
    gateway = scene.gateway_of(watcher)
    silent: set[str] = set() if view is None else set(view.silent)
    silent.update([] if gateway is None else scene.lately_parted(gateway))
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


def _change_of(row: Row) -> int:
    number = decode_entry(row.value).meta.get("n")
    return number if isinstance(number, int) else -1


def i7_nobody_is_offline_who_is_there(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """No reader hears that somebody went who can be heard, whatever befalls the cluster."""
    for watcher, at_ms, event in memory.news:
        match event:
            case LeaveHappened(topic=topic, entry=entry, reason=reason):
                told = memory.joined_ms.get((watcher.number, entry.ref), -1)
                since = scene.known_since_ms(told, at_ms=at_ms)
                found = life_of(scene, memory, topic, entry)
                if found is None:
                    continue
                scene.judged += 1
                life, session = found
                if not (
                    memory.ends.may_end(
                        scene, life, session, reader=watcher, since_ms=since, at_ms=at_ms
                    )
                    or _may_leave(scene, life, topic, since)
                    or (not reason and scene.are_long_apart(watcher, life))
                ):
                    yield (
                        f"{watcher.name} heard at {at_ms} that {life.name} left {topic} "
                        f"({reason or 'no reason'}), who is there since {life.up_since_ms}"
                    )
            case StatusHappened(status=frame, previous=previous) if previous is not None:
                told = memory.shown_ms.get((watcher.number, frame.user), -1)
                since = scene.known_since_ms(told, at_ms=at_ms)
                scene.judged += frame.status == UserStatus.OFFLINE
                if (
                    frame.status == UserStatus.OFFLINE
                    and not was_invisible(scene, frame.user, since)
                    and not memory.ends.may_be_offline(
                        scene, frame.user, reader=watcher, since_ms=since, at_ms=at_ms
                    )
                ):
                    yield f"{watcher.name} heard at {at_ms} that {frame.user} is offline: {frame}"
            case _:
                pass


def life_of(
    scene: Scene, memory: ReaderMemory, topic: str, entry: Entry
) -> tuple[Life, str] | None:
    """The device that an entry is about, and which of its sessions."""
    for life in scene.history.of_user(entry.key):
        for session in life.sessions:
            if memory.ref_of(topic, entry.key, session) == entry.ref:
                return life, session
    return None


def _may_leave(scene: Scene, life: Life, topic: str, since_ms: int) -> bool:
    """Whether the user wanted to be seen no more in a room since then."""
    if was_invisible(scene, life.persona.user, since_ms):
        return True
    asked = [
        op for op in life.ops if isinstance(op.message, Set | Unset) and op.message.topic == topic
    ]
    # What died with the only replica that had it is unseen at the next one, until that has heard
    # whether the user is invisible.
    if asked and scene.may_have_died(asked[-1], since_ms=since_ms):
        return True
    # Whoever is not in the room any more may leave it at any time.
    return any(
        isinstance(op.message, Unset)
        and (op is asked[-1] or op.answered_ms is None or op.answered_ms >= since_ms)
        for op in asked
    )


def was_invisible(scene: Scene, user: str, since_ms: int) -> bool:
    """Whether the user may have been invisible to somebody at some time since then."""
    choices = scene.history.choices_of(user)
    for place, op in enumerate(choices):
        if not isinstance(op.message, Intent) or op.message.status != "invisible":
            continue
        # A choice that did not know of this one yields to it.
        later = [
            other
            for other in choices[place + 1 :]
            if other.answered_ms is not None
            and op.answered_ms is not None
            and scene.was_calm_between(op.answered_ms, other.invoked_ms)
        ]
        # The other side of a cut may not know yet that the choice is over.
        over = later[0].answered_ms if later else None
        if over is None or over >= since_ms or scene.weather.calm_since_ms >= since_ms:
            return True
    return False


def i8_nobody_is_shown_long_after_going(scene: Scene, _memory: ReaderMemory) -> Iterator[str]:
    """No ghosts: leases, graces and the way of a change after going, in calm weather."""
    knobs = scene.plan.knobs
    least = SPREAD_MS + knobs.unreachable_after_ms
    if scene.calm_ms < least:
        return
    now = scene.now_ms
    for watcher in scene.watchers():
        if now - (watcher.up_since_ms or now) < least:
            continue
        for user, frame in watcher.client.machine.statuses.items():
            if frame.status not in SHOWN or user.startswith("watcher"):
                continue
            lives = scene.history.of_user(user)
            scene.judged += 1
            if not any(_may_be_shown(scene, life, now) for life in lives):
                yield f"{watcher.name} sees {user}, who is long gone: {frame}"


def _may_be_shown(scene: Scene, life: Life, now: int) -> bool:
    if life.gone_ms is None and life.down_since_ms is None:
        return True
    knobs = scene.plan.knobs
    went = life.down_since_ms if life.down_since_ms is not None else life.gone_ms
    if went is None:
        return True
    span = knobs.client_lease_ms + knobs.grace_connection_ms + SPREAD_MS
    if scene.weather.calm_since_ms > went:
        # Its gateway may have gone, too, and that may not have been known.
        span = scene.plan.quiet_ms
    return now - max(went, scene.weather.calm_since_ms) < span


def i10_back_within_the_grace_is_no_event(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """No flaps: nobody is seen to come who was seen to be there already, nor to go twice.

    A return within the grace would show as a leave (I7) or as a second join of the same entry.
    """
    scene.judged += any(isinstance(one[2], JoinHappened | LeaveHappened) for one in memory.news)
    joined, left = dict(memory.joined_ms), dict(memory.left_ms)
    for watcher, at_ms, event in memory.news:
        match event:
            case JoinHappened(entry=entry):
                place = (watcher.number, entry.ref)
                if place in joined:
                    yield f"{watcher.name} heard at {at_ms} that {entry.key} came, who was there"
                joined[place] = at_ms
                left.pop(place, None)
            case LeaveHappened(entry=entry):
                place = (watcher.number, entry.ref)
                if place in left:
                    yield f"{watcher.name} heard at {at_ms} that {entry.key} went, who was gone"
                joined.pop(place, None)
                left[place] = at_ms
            case _:
                pass


def i13_who_has_not_caught_up_says_nobody_is_offline(
    scene: Scene, memory: ReaderMemory
) -> Iterator[str]:
    """No answer from amnesia: absence at a replica that has just started means nothing."""
    for watcher, at_ms, event in memory.news:
        if not isinstance(event, StatusHappened) or event.status.status != UserStatus.OFFLINE:
            continue
        gateway = scene.gateway_of(watcher)
        user = event.status.user
        if gateway is None or was_invisible(scene, user, -1):
            continue
        scene.judged += 1
        source = scene.unready_source(gateway, f"default/user:{user}", at_ms)
        if source is not None:
            yield f"{watcher.name} heard at {at_ms} that {user} is offline, from {source}"


def i18_nobody_hears_of_the_invisible(scene: Scene, memory: ReaderMemory) -> Iterator[str]:
    """Privacy: a choice to be invisible holds soon after some calm, and for each word since."""
    for watcher, at_ms, event in memory.news:
        match event:
            case JoinHappened(entry=entry) | UpdateHappened(entry=entry):
                user = entry.key
            case StatusHappened(status=frame) if frame.status in SHOWN:
                user = frame.user
            case _:
                continue
        since = _invisible_since_ms(scene, user)
        if since is None or user == watcher.persona.user:
            continue
        scene.judged += 1
        is_known = at_ms - scene.weather.calm_since_ms >= _REVOKED_MS or scene.was_calm_between(
            since, at_ms
        )
        if at_ms - since >= _REVOKED_MS and is_known:
            yield f"{watcher.name} heard at {at_ms} of {user}, who is invisible since {since}"


def _invisible_since_ms(scene: Scene, user: str) -> int | None:
    """When the user became invisible to all, if it is certain that this is so now."""
    choices = scene.history.choices_of(user)
    if not choices or choices[-1].outcome is not Outcome.OK or not _hides_for_good(choices[-1]):
        return None
    *before, last = choices
    if scene.may_be_lost(last) or not all(map(_hides_for_good, _rivals(scene, before, last))):
        return None
    return last.answered_ms


def _hides_for_good(asked: Asked) -> bool:
    choice = asked.message
    return (
        isinstance(choice, Intent)
        and choice.status == IntentStatus.INVISIBLE
        and choice.until is None
    )


def settled_choice(scene: Scene, user: str) -> Asked | None:
    """What a user chose last, if it was acknowledged and certainly came last."""
    choices = scene.history.choices_of(user)
    if not choices or choices[-1].outcome is not Outcome.OK:
        return None
    *before, last = choices
    return None if _rivals(scene, before, last) else last


def _rivals(scene: Scene, before: list[Asked], last: Asked) -> list[Asked]:
    """Earlier choices that may hold in place of the last one.

    Which of two comes last that were made at once, clocks decide; and a choice that did not know
    of an earlier one to be invisible yields to it.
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


def i16_operations_are_answered_in_time(scene: Scene, _memory: ReaderMemory) -> Iterator[str]:
    """In calm weather nobody who is connected waits for an answer."""
    knobs, now = scene.plan.knobs, scene.now_ms
    least = knobs.unreachable_after_ms + 2 * knobs.resend_ms + SPREAD_MS
    if scene.calm_ms < least:
        return
    # Who is at a gateway that is cut off from the core for good may wait.
    cut_off = () if scene.healed_ms is None else scene.plan.lost
    for life in scene.history.lives:
        if scene.gateway_of(life) in cut_off:
            continue
        since = life.waits_since_ms
        scene.judged += since is not None
        if life.is_up and since is not None and now - max(since, life.up_since_ms or now) >= least:
            yield f"{life.name} has waited for an answer since {since}"
