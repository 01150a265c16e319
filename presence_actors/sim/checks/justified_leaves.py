"""Which ends are lawful: an end that a reader hears of is a lie if nothing explains it.

What explains the end of a session that stands: it could not be heard for a grace; its gateway was
parted from a replica that it had left for `unreachable_ms_max`; no replica of a shard was left, or
none in reach knows what the user chose. That is judged by what befell the network and the
processes, and an explanation holds no longer than news of it may be under way.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Final

from crdt import stamp_wall
from presence_actors.core.ids import NodeName
from presence_actors.sim.calm_periods import GIVEN_UP_MS, NEVER, SETTLES_MS
from presence_actors.sim.history import Life
from presence_actors.sim.plan import is_gateway, is_worker
from presence_actors.sim.scene import Scene

__all__ = ["LawfulEnds", "is_heard_everywhere", "may_be_kicked"]

#: Between what an act was judged by, and the answer.
_ACT_MS: Final = 1_000
#: After so much calm nothing is told any more of what was the matter before.
_TOLD_MS: Final = 5_000


@dataclass(slots=True)
class LawfulEnds:
    """What might end, and when it might have last."""

    #: {(life, its session): when its end would have been lawful last}. What befell the life before
    #: excuses nothing that is told of a later session.
    _endable_ms: dict[tuple[int, str | None], int] = field(default_factory=dict)
    #: {user: when it would have been lawful last to show none of the user's devices}.
    _absent_ms: dict[str, int] = field(default_factory=dict)
    #: {life: since when no replica can have heard of it by its gateway}.
    _unheard_since_ms: dict[int, int] = field(default_factory=dict)
    #: {life: the gateway by which all replicas have heard of it last}.
    _heard_by: dict[int, NodeName] = field(default_factory=dict)
    #: {life: its last welcome, as it was looked at}.
    _welcomed_ms: dict[int, int] = field(default_factory=dict)

    def look(self, scene: Scene) -> None:
        """Takes note of how things stand now; once a step."""
        now = scene.now_ms
        for life in scene.history.lives:
            if life.gone_ms is None:
                self._note_unheard(scene, life, now)
                if self._is_endable(scene, life, now):
                    self._endable_ms[life.number, life.session] = now
        self._note_absent(scene, now)

    def may_end(
        self, scene: Scene, life: Life, session: str, *, reader: Life, since_ms: int, at_ms: int
    ) -> bool:
        """Whether it is lawful that a reader heard of the end of a device's session.

        Args:
            scene: How things stand.
            life: The device.
            session: Which of its sessions. One that it has no more ended when it was away.
            reader: Who heard of its end.
            since_ms: When the reader knew last that the session stands.
            at_ms: When the end was told.
        """
        if life.gone_ms is not None or may_be_kicked(scene, life):
            return True
        ended_ms = self._endable_ms.get((life.number, session), NEVER)
        if session != life.session:
            return ended_ms >= since_ms
        lately_ms = max(since_ms, at_ms - GIVEN_UP_MS)
        return ended_ms >= lately_ms and not _stand_in_calm(scene, reader, life, at_ms)

    def may_be_offline(
        self, scene: Scene, user: str, *, reader: Life, since_ms: int, at_ms: int
    ) -> bool:
        """As `may_end`, of all devices of a user at once."""
        lives = scene.history.of_user(user)
        if any(
            _stand_in_calm(scene, reader, life, at_ms) and not may_be_kicked(scene, life)
            for life in lives
        ):
            return False
        lately_ms = max(since_ms, at_ms - GIVEN_UP_MS)
        return self._absent_ms.get(user, NEVER) >= lately_ms or all(
            self._is_unknown(scene, life, scene.now_ms) or _is_unheard_by(scene, reader, life)
            for life in lives
        )

    def _note_unheard(self, scene: Scene, life: Life, now: int) -> None:
        """Who has come is not heard yet where the gateway or its home is parted from a worker."""
        if life.down_since_ms is not None:
            self._unheard_since_ms.setdefault(life.number, life.down_since_ms)
            return
        up_ms = life.up_since_ms or now
        if self._welcomed_ms.get(life.number) != up_ms:
            since_ms = up_ms if life.lost_ms is None else life.lost_ms
            self._unheard_since_ms.setdefault(life.number, since_ms)
        self._welcomed_ms[life.number] = up_ms
        gateway = scene.gateway_of(life)
        if gateway is None:
            return
        if life.number not in self._unheard_since_ms:
            self._heard_by[life.number] = gateway
        elif now - up_ms >= SETTLES_MS and is_heard_everywhere(scene, gateway):
            del self._unheard_since_ms[life.number]

    def _note_absent(self, scene: Scene, now: int) -> None:
        """Of whom no device need be known now: each is gone, may have ended, or has just come."""
        history = scene.history
        for user in dict.fromkeys(life.persona.user for life in history.lives):
            if all(self._is_unknown(scene, life, now) for life in history.of_user(user)):
                self._absent_ms[user] = now

    def _is_unknown(self, scene: Scene, life: Life, now: int) -> bool:
        return (
            life.gone_ms is not None
            or life.number in self._unheard_since_ms
            or self._endable_ms.get((life.number, life.session)) == now
            or now - (life.up_since_ms or now) < SETTLES_MS
            or may_be_kicked(scene, life)
        )

    def _is_endable(self, scene: Scene, life: Life, now: int) -> bool:
        weather, plan = scene.weather, scene.plan
        knobs = plan.knobs
        if life.up_since_ms is None:
            return True
        least = min(knobs.grace_connection_ms, knobs.grace_gateway_ms) - knobs.gateway_beat_ms
        unheard = self._unheard_since_ms.get(life.number)
        if unheard is not None and now - unheard >= least:
            return True
        if weather.blackout_ms >= 0 and now - weather.blackout_ms <= plan.quiet_ms:
            return True
        gateway = scene.gateway_of(life)
        if gateway is None:
            return False
        # Who has not heard yet that a device went elsewhere may give up the gateway that it left.
        known_by = gateway if unheard is None else self._heard_by.get(life.number, gateway)
        if any(
            now - weather.doubted_ms.get(one, NEVER) <= GIVEN_UP_MS for one in (gateway, known_by)
        ):
            return True
        # Whoever comes where nobody can say what the user chose is hidden for that time.
        is_dark = now - weather.dark_ms.get(gateway, NEVER) <= GIVEN_UP_MS
        return is_dark and now - life.up_since_ms <= plan.quiet_ms


def may_be_kicked(scene: Scene, life: Life) -> bool:
    """Whether a kick may mean a device as it is now: its session began before that was done.

    Where gateways have had wrong clocks nobody can tell which was first.
    """
    kicks = [kick for kick in scene.history.kicks if kick.user == life.persona.user]
    if not kicks:
        return False
    wrong = any(map(scene.has_wrong_clock, filter(is_gateway, scene.plan.hosts)))
    margin_ms = scene.plan.span_ms if wrong else _ACT_MS + 2 * scene.plan.knobs.drift_ms_max
    return any(kick.may_mean(life, margin_ms=margin_ms) for kick in kicks)


def is_heard_everywhere(scene: Scene, gateway: NodeName) -> bool:
    """Whether neither the gateway nor a home of it is parted from any worker, nor refused."""
    homes = scene.homes_of(gateway)
    return not any(
        one == gateway or one in homes for one, _ in scene.weather.parted_since_ms
    ) and not any(map(partial(_is_refused, scene), homes))


def _is_refused(scene: Scene, worker: NodeName) -> bool:
    """Whether some worker takes in nothing of this one, as its clock is too far ahead."""
    world, plan = scene.world, scene.plan
    latest: int = world.now_at(worker).wall
    for name, replica in scene.replicas():
        if name == worker:
            latest = max(latest, stamp_wall(replica.latest_stamp()))
    bound = latest - plan.knobs.drift_ms_max
    return any(world.now_at(other).wall < bound for other in filter(is_worker, plan.hosts))


def _is_unheard_by(scene: Scene, reader: Life, life: Life) -> bool:
    """Whether a device has come where no way leads to the reader's side of a cut.

    What a user shows goes from replica to replica of the user's shard, and no other way.
    """
    shard = scene.shard_of(f"default/user:{life.persona.user}")
    workers = [name for name, replica in scene.replicas() if replica.shard == shard]
    gateways = scene.gateway_of(reader), scene.gateway_of(life)
    homes, others = (
        set() if one is None else scene.homes_of(one) & set(workers) for one in gateways
    )
    parted = scene.weather.parted_since_ms
    near, side = list(homes), set(homes)
    while near:
        name = near.pop()
        found = [
            other
            for other in workers
            if other not in side and not {(name, other), (other, name)} & parted.keys()
        ]
        near += found
        side.update(found)
    if others & side:
        return False
    # The sides are apart since the last link between them was lost.
    since = [
        at_ms
        for (one, other), at_ms in parted.items()
        if is_worker(one) and (one in side) != (other in side)
    ]
    return (life.up_since_ms or 0) >= max(since, default=0) - SETTLES_MS


def _stand_in_calm(scene: Scene, reader: Life, life: Life, at_ms: int) -> bool:
    """Whether both were there, and nothing the matter, for longer than news may take."""
    began_ms = at_ms - _TOLD_MS
    if scene.weather.calm_since_ms > began_ms:
        return False
    # Whoever is cut off for good has no calm.
    names = scene.plan.hosts if scene.healed_ms is None else scene.plan.core
    return all(
        one.is_up and (one.up_since_ms or 0) <= began_ms and scene.gateway_of(one) in names
        for one in (reader, life)
    )
