"""A backend that writes records, most of all just before a fault, and reads them at the end."""

from functools import partial
from random import Random
from typing import Final

from presence_actors.core.commands import (
    Choose,
    Command,
    Hide,
    ReadIntent,
    ReadPrivacy,
    ShareLastSeen,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.ids import UserId, zone_of
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import RunPlan, is_gateway
from presence_actors.lab.sim.promise.judge import Record, Write

#: By then the cluster has started.
_BEGIN_MS: Final = 9_000
_PAUSE_MS_MAX: Final = 30_000
#: How long before a fault the backend writes. A save takes up to 20 ms.
_LEADS_MS: Final = (150, 60, 30, 15, 5)
#: The repetitions of a fault that get such writes.
_AIMED_MAX: Final = 2
_WATCHER: Final = UserId("stranger")


class Writes:
    """Fills `Record.writes`. Each write is for a user of its own, and is never repeated."""

    def __init__(self, world: Machines, plan: RunPlan, record: Record) -> None:
        self._world, self._record = world, record
        self._zones = plan.zones
        self._random = Random(f"{world.seed}/writes")
        self._commands: dict[str, Choose | Hide | ShareLastSeen] = {}
        self._rests = False
        world.after(_BEGIN_MS, self._write_now_and_then)
        for line in plan.schedule:
            for begin, _ in line.spans[:_AIMED_MAX]:
                for at_ms in (begin - lead_ms for lead_ms in _LEADS_MS):
                    if at_ms > _BEGIN_MS:
                        world.after(at_ms, self._write)

    def rest(self) -> None:
        """Write nothing more."""
        self._rests = True

    def read_all(self) -> None:
        """Ask a gateway of each zone for each write. One that gives no answer has not kept it."""
        for zone in self._zones:
            gateway = self._any_gateway(zone)
            for write in self._record.writes:
                write.is_kept[zone], user = False, UserId(write.name)
                is_intent = isinstance(self._commands[write.name], Choose)
                read: Command = ReadIntent(user) if is_intent else ReadPrivacy(user)
                if gateway is not None:
                    self._world.tap_command(gateway, read, partial(_take_read, write, zone))

    def _write_now_and_then(self) -> None:
        if not self._rests:
            self._write()
            self._world.after(self._random.randrange(_PAUSE_MS_MAX), self._write_now_and_then)

    def _write(self) -> None:
        world, user = self._world, UserId(f"writer{len(self._commands)}")
        if (gateway := self._any_gateway(self._random.choice(self._zones))) is None:
            return
        commands = (
            Choose(user, Intent(status="invisible")),
            Hide(user, [_WATCHER]),
            ShareLastSeen(user, shared=False),
        )
        command = self._commands[user] = self._random.choice(commands)
        write = Write(user, zone_of(gateway.name), world.elapsed_ms)
        self._record.writes.append(write)
        world.tap_command(gateway, command, partial(self._take_answer, write))

    def _take_answer(self, write: Write, result: CommandResult) -> None:
        if result.refusal is None:
            write.confirmed = self._world.elapsed_ms

    def _any_gateway(self, zone: str) -> Process | None:
        """Return a gateway that a load balancer would choose."""
        gateways = (one for one in self._world.running if is_gateway(one.name))
        ready = [one for one in gateways if zone_of(one.name) == zone and one.gateway.ready]
        return self._random.choice(ready) if ready else None


def _take_read(write: Write, zone: str, result: CommandResult) -> None:
    intent, privacy = result.intent, result.privacy
    is_private = privacy is not None and (bool(privacy.hidden_from) or not privacy.shares_last_seen)
    write.is_kept[zone] = is_private or (intent is not None and intent.status == "invisible")
