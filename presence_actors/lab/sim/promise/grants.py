"""The backend of the scenario `promise` that sets triggers, and receives their webhooks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.commands import WhenGone
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import RequestId, UserId
from presence_actors.lab.sim.plan import FaultKind, RunPlan, is_gateway
from presence_actors.lab.sim.promise.judge import ALL, FRESH_MS, NEVER, STATUS, Record, Trigger
from presence_actors.lab.sim.promise.machines import Machines
from presence_actors.lab.sim.promise.plans import Fate

__all__ = ["Grants"]

#: The mean time between two grants.
_PACE_MS: Final = 5_000
_AFTER_MS: Final = (4_000, 5_000, 15_000)
#: A call without an answer is made again after this time.
_PATIENCE_MS: Final = 3_000
#: The share of first webhooks that are refused, and of triggers that a second tenant sets too.
_SHARE: Final = 0.25
#: That tenant has the same names, and none of its users ever connects.
_OURS, _OTHER = "default", "other"


class Grants:
    """Sets triggers of all three kinds, whatever their users and the machines are doing."""

    def __init__(self, world: Machines, plan: RunPlan, record: Record) -> None:
        self._world, self._plan, self._record = world, plan, record
        self._random = random = Random(f"{plan.seed}/grants")
        #: {(namespace, id): trigger}.
        self._triggers: dict[tuple[str, str], Trigger] = {}
        seats = sorted({(room, one.user) for one in plan.people for room in one.rooms})
        record.kept.update(random.sample(seats, len(seats) // 2))
        self._targets = [*seats, *seats, *((STATUS, user) for _, user in seats)]
        self._targets += [(room, ALL) for room, _ in seats[::2]]
        if seats:
            world.after(FRESH_MS, self._grant)

    def take(self, notify: NotifyGone, answer: Callable[[NoticeAnswered], None]) -> None:
        """Record a webhook, and answer it."""
        trigger, now = self._triggers[notify.namespace, notify.trigger], self._world.elapsed_ms
        is_taken = bool(trigger.posts) or self._random.random() >= _SHARE
        trigger.posts.append(now)
        trigger.accepted = min(trigger.accepted, now if is_taken else NEVER)
        self._world.after(20, partial(answer, NoticeAnswered(notify.shard, notify.id, is_taken)))

    def _grant(self) -> None:
        random, now = self._random, self._world.elapsed_ms
        (topic, user), after_ms = random.choice(self._targets), random.choice(_AFTER_MS)
        command = WhenGone(
            f"seat-{len(self._triggers)}",
            None if user == ALL else UserId(user),
            None if topic == STATUS else topic,
            after_ms,
        )
        for namespace in (_OURS, _OTHER)[: 1 + (random.random() < _SHARE)]:
            place = topic if namespace == _OURS else f"{namespace}/{topic}"
            trigger = self._triggers[namespace, command.id] = Trigger(place, user, after_ms, now)
            self._record.triggers.append(trigger)
            self._call(namespace, command)
        self._world.after(random.randrange(2 * _PACE_MS), self._grant)

    def _call(self, namespace: str, command: WhenGone, earlier: RequestId | None = None) -> None:
        """Make a call, unless the earlier one has been answered."""
        world, trigger = self._world, self._triggers[namespace, command.id]
        if earlier in world.acted and world.acted[earlier].refusal is None and self._is_kept():
            trigger.confirmed = world.elapsed_ms
        elif trigger.accepted == NEVER:
            gateway = self._random.choice([*filter(is_gateway, self._plan.hosts)])
            request = world.act(gateway, command, namespace)
            world.after(_PATIENCE_MS, partial(self._call, namespace, command, request))

    def _is_kept(self) -> bool:
        """Return whether a trigger that was just saved cannot be lost with its only disk."""
        now, faults = self._world.elapsed_ms, self._plan.faults
        is_near = any(
            one.at_ms - FRESH_MS < now < one.at_ms + one.span_ms + FRESH_MS for one in faults
        )
        loses_disk = any(
            one.kind is FaultKind.MOVE and one.amount != Fate.RETURNS and now < one.at_ms + FRESH_MS
            for one in faults
        )
        return not (is_near and loses_disk)
