"""Users who keep changing their intents during faults, or are kicked, and the checks of both.

The judge of the promise knows only whether a user is shown. These rules are not part of it:

* Of the intents that a device makes, the last one wins, whichever gateway reads which one when.
* Outside faults, a kick ends its session within 5 s, even by the ref of an entry that has just
  ended. No session ends without a kick.
"""

from functools import partial
from random import Random
from typing import Final

from presence_actors.core.commands import Kick, ReadIntent
from presence_actors.core.effects import CommandResult
from presence_actors.core.entries import entry_ref
from presence_actors.core.ids import RequestId, UserId
from presence_actors.core.session import Phase
from presence_actors.core.vocabulary import Intent, Ok, OwnIntent, Set, Unset
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import WARM_UP_MS, RunPlan, ends_ms, is_gateway
from presence_actors.lab.sim.promise.judge import FRESH_MS, Breach, Record
from presence_actors.lab.sim.promise.workload import gateway_of

_ROOM: Final = "room:regulars"
_PAUSE_MS: Final = (500, 6_000)
#: A backend learns of a leave later than this.
_STALE_MS: Final = 50


class Regular:
    """One device. Every second one chooses intents, and the others are kicked."""

    def __init__(self, world: Machines, plan: RunPlan, record: Record, index: int) -> None:
        self._world, self._plan, self._record = world, plan, record
        self._user, self._random = UserId(f"regular{index}"), Random(f"{plan.seed}/regular{index}")
        #: The last intent is made as some fault ends, when older ones may still be on their way.
        self._until_ms = self._random.choice([*map(ends_ms, plan.schedule)] or [WARM_UP_MS])
        self._last: tuple[RequestId, Intent] | None = None
        self._stored: OwnIntent | None = None
        self._was_kicked = False
        self._breaches: list[Breach] = []
        self._sign_in()
        world.after(FRESH_MS, self._be_kicked if index % 2 else self._choose)

    def read_intent(self) -> None:
        """Ask a gateway for the stored intent, which `breaches` needs."""

        def take(result: CommandResult) -> None:
            self._stored = result.intent

        gateways = (seat for seat in self._world.running if is_gateway(seat.name))
        if gateway := next((seat for seat in gateways if seat.gateway.ready), None):
            self._world.tap_command(gateway, ReadIntent(self._user), take)

    def breaches(self) -> list[Breach]:
        """Return what has gone wrong. A lost disk or a wrong clock excuses a lost intent."""
        found, now = [*self._breaches], self._world.elapsed_ms
        if self._client.machine.phase is Phase.ENDED and not self._was_kicked:
            found.append(Breach(now, "ended without a kick", self._user))
        if self._last is not None and not (self._record.lost_disks or self._plan.has_wrong_clock):
            request, intent = self._last
            is_kept = self._stored is not None and self._stored.text == intent.text
            if isinstance(self._client.answers.get(request), Ok) and not is_kept:
                text = f"{self._user} has chosen {intent}, and the record is {self._stored}"
                found.append(Breach(now, "older intent wins", text))
        return found

    def _sign_in(self) -> None:
        gateways = self._random.sample(self._plan.gateways, len(self._plan.gateways))
        self._client = self._world.newcomer(self._user, gateways=gateways, device="web")
        self._client.ask(Set(topic=_ROOM, meta={}))
        self._was_kicked = False

    def _choose(self) -> None:
        world, random = self._world, self._random
        if world.elapsed_ms < self._until_ms:
            intent = Intent(status=random.choice(["away", "dnd"]), text=f"{world.elapsed_ms} ms")
            self._last = self._client.ask(intent), intent
            if random.randrange(4) == 0:
                world.after(random.randrange(1, 500), partial(world.drop, self._client))
            world.after(random.randrange(*_PAUSE_MS), self._choose)

    def _is_calm(self) -> bool:
        """Return whether no line of the schedule is near, and no fault has yet to settle."""
        now = self._world.elapsed_ms
        faults = [(line.at_ms, ends_ms(line)) for line in self._plan.schedule]
        spans = (*faults, *self._record.faults, *self._record.upgrades)
        return not any(begin - 2 * FRESH_MS < now < end + 2 * FRESH_MS for begin, end in spans)

    def _be_kicked(self) -> None:
        world, client = self._world, self._client
        if client.machine.phase is Phase.ENDED and self._was_kicked:
            self._sign_in()
        elif self._is_calm() and (gateway := gateway_of(world, client)) is not None:
            ref = entry_ref((f"default/{_ROOM}", self._user, str(client.machine.session)))
            if self._random.randrange(2):
                client.ask(Unset(topic=_ROOM))
            self._was_kicked = True
            world.after(_STALE_MS, partial(self._kick, gateway, ref))
        world.after(FRESH_MS + self._random.randrange(*_PAUSE_MS), self._be_kicked)

    def _kick(self, gateway: Process, ref: str) -> None:
        def check(result: CommandResult) -> None:
            if result.refusal is None and client.machine.phase is not Phase.ENDED:
                self._breaches.append(Breach(world.elapsed_ms, "kick without effect", self._user))

        world, client = self._world, self._client
        world.tap_command(
            gateway, Kick(self._user, ref), lambda got: world.after(FRESH_MS, partial(check, got))
        )
