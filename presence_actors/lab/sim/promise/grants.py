"""A backend that sets and cancels triggers, and gets their webhooks.

In every second plan it is slow for a while, just as a crowd of triggers falls due.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.core.commands import WhenGone
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import RequestId, UserId
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.plan import RunPlan, ends_ms
from presence_actors.lab.sim.promise.judge import ALL, FRESH_MS, NEVER, STATUS, Record, Trigger

#: The mean time between two grants.
_PACE_MS: Final = 5_000
_AFTER_MS: Final = (4_000, 5_000, 15_000)
#: The mean time between two triggers whose `after` may last beyond all faults.
_LONG_PACE_MS: Final = 4_000
_LONG_MS_MIN: Final = 20_000
#: How long an answer takes, and how long while the receiver is slow.
_QUICK_MS: Final = 20
_SLOW_MS: Final = (2_000, 8_000, 14_000)
#: How long the receiver is slow, and the triggers that are set as that begins.
_SLOW_SPAN_MS: Final = (20_000, 60_000)
_CROWD: Final = 120
#: The share of those triggers, and of the long ones, that are cancelled within this time.
_CANCELLED: Final = 0.15
_CANCEL_MS: Final = 30_000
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
        self._calm_ms = max(map(ends_ms, plan.schedule), default=0)
        self._slow, self._slow_ms = range(0), _QUICK_MS
        if seats:
            world.after(FRESH_MS, self._grant)
            world.after(FRESH_MS, partial(self._grant_for_long, Random(f"{plan.seed}/long")))
            self._plan_slowness(Random(f"{plan.seed}/slow"))

    @property
    def answer_ms(self) -> int:
        """How long the handler takes for a webhook of either kind that arrives now."""
        return self._slow_ms if self._world.elapsed_ms in self._slow else _QUICK_MS

    def take(self, notify: NotifyGone, answer: Callable[[NoticeAnswered], None]) -> None:
        """Record a webhook, and answer it."""
        trigger, now = self._triggers[notify.namespace, notify.trigger], self._world.elapsed_ms
        is_taken = bool(trigger.posts) or self._random.random() >= _SHARE
        trigger.posts.append(now)
        trigger.accepted = min(trigger.accepted, now if is_taken else NEVER)
        answered = NoticeAnswered(notify.shard, notify.id, is_taken)
        self._world.after(self.answer_ms, partial(answer, answered))

    def _grant(self) -> None:
        random = self._random
        self._set(random.choice(self._targets), random.choice(_AFTER_MS), random)
        self._world.after(random.randrange(2 * _PACE_MS), self._grant)

    def _grant_for_long(self, random: Random) -> None:
        """Set a trigger that falls due during a later fault, or soon after the last."""
        if (left_ms := self._calm_ms - self._world.elapsed_ms) > 0:
            after_ms = _LONG_MS_MIN + random.randrange(left_ms)
            self._set(random.choice(self._targets), after_ms, random, may_cancel=True)
            pause_ms = random.randrange(2 * _LONG_PACE_MS + self._world.elapsed_ms // 4)
            self._world.after(pause_ms, partial(self._grant_for_long, random))

    def _plan_slowness(self, random: Random) -> None:
        if random.randrange(2) or self._calm_ms <= _LONG_MS_MIN:
            return
        begin = random.randrange(_LONG_MS_MIN, self._calm_ms)
        self._slow = range(begin, min(begin + random.randrange(*_SLOW_SPAN_MS), self._calm_ms))
        self._slow_ms = random.choice(_SLOW_MS)
        self._record.slow.append((begin, self._slow.stop + self._slow_ms))

        def set_crowd() -> None:
            for target in random.choices(self._targets, k=_CROWD):
                self._set(target, _AFTER_MS[0], random, may_cancel=True)

        self._world.after(begin - _AFTER_MS[0], set_crowd)

    def _set(
        self, target: tuple[str, str], after_ms: int, random: Random, *, may_cancel: bool = False
    ) -> None:
        (topic, user), world = target, self._world
        command = WhenGone(
            f"seat-{len(self._triggers)}",
            None if user == ALL else UserId(user),
            None if topic == STATUS else topic,
            after_ms,
        )
        for namespace in (_OURS, _OTHER)[: 1 + (random.random() < _SHARE)]:
            place = topic if namespace == _OURS else f"{namespace}/{topic}"
            trigger = Trigger(place, user, after_ms, world.elapsed_ms)
            self._triggers[namespace, command.id] = trigger
            self._record.triggers.append(trigger)
            self._call(namespace, command)
            if may_cancel and random.random() < _CANCELLED:
                wait_ms = _PATIENCE_MS + 1 + random.randrange(_CANCEL_MS)
                world.after(wait_ms, partial(self._cancel, namespace, command))

    def _cancel(self, namespace: str, command: WhenGone) -> None:
        """Cancel a trigger, unless it took several calls, one of which could still arm it again."""
        trigger = self._triggers[namespace, command.id]
        if trigger.confirmed <= trigger.begin + _PATIENCE_MS and trigger.accepted == NEVER:
            trigger.unwanted = self._world.elapsed_ms
            self._call(namespace, replace(command, cancels=True))

    def _call(self, namespace: str, command: WhenGone, earlier: RequestId | None = None) -> None:
        """Make a call, unless the earlier one has been answered."""
        world, trigger = self._world, self._triggers[namespace, command.id]
        if earlier in world.acted and world.acted[earlier].refusal is None and self._is_kept():
            if command.cancels:
                trigger.cancelled = world.elapsed_ms
            else:
                trigger.confirmed = world.elapsed_ms
        elif trigger.accepted == NEVER:
            gateway = self._random.choice(self._plan.gateways)
            request = world.act(gateway, command, namespace)
            world.after(_PATIENCE_MS, partial(self._call, namespace, command, request))

    def _is_kept(self) -> bool:
        """Return whether a trigger that was just saved cannot be lost with its only disk."""
        now, faults = self._world.elapsed_ms, self._plan.schedule
        is_near = any(one.at_ms - FRESH_MS < now < ends_ms(one) + FRESH_MS for one in faults)
        loses_disk = any(one.loses_disk and now < one.at_ms + FRESH_MS for one in faults)
        return not (is_near and loses_disk)
