"""The scenario `starts`: all machines lose power, and the zone starts again on some of them.

A backend keeps hiding users. Before each blackout, a machine may fail or be cut off, and a pool may
grow. After it, folders may be empty or older, short of all that know better. The checks:

* No shard opens without a confirmed write, unless an operator has accepted that, or the running
  zone had already done without it.
* After a calm run, a start on most machines serves each shard of which it has enough files.
* Once all machines are back with their folders, every shard opens by itself, with every write.
"""

from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.actors.control.sizes import sized_for
from presence_actors.core.commands import Choose, ReadIntent
from presence_actors.core.effects import CommandResult
from presence_actors.core.ids import NodeName, ShardId, UserId, ZoneId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.shared.placement import members_of, shard_of
from presence_actors.core.values import INTENT_KEY
from presence_actors.core.vocabulary import Intent
from presence_actors.lab.sim.cluster.disks import File
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import RunPlan, is_gateway, plan_of
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.verdict import Violation

STARTS: Final = "starts"

_STEP_MS: Final = 100
_BLACKOUTS: Final = 3
#: A write that an open replica still lacks after this time has been done without.
_DONE_WITHOUT_MS: Final = 6_000
#: The other machines learn within this time that a file has grown, and so can tell an older one.
_NOTICED_MS: Final = 6_000
#: The time for a start, and for returned machines to get their nodes and hand over their files.
_START_MS: Final = 10_000
_RETURN_MS: Final = 120_000

_Folder = dict[NodeName, File]


def draw_starts(seed: int) -> RunPlan:
    """Return the zone of a seed. The scenario draws the rest as it goes."""
    random = Random(f"{seed}/starts/plan")
    nodes, spares = random.choice([(2, 0), (3, 0), (3, 0), (4, 0), (5, 0), (3, 2), (3, 2)])
    replicas = min(nodes, random.choice([1, 2, 2, 2, 2, 3]))
    plan = plan_of(seed, nodes=nodes, spares=spares)
    return replace(plan, shards=random.randint(2, 5), replicas=replicas)


class Restartable(Machines):
    """Machines of one zone, on any of which an operator can start it anew."""

    _present: Sequence[NodeName] = ()

    def start_on(self, present: Sequence[NodeName], *, shards: int) -> None:
        """Boot these machines while all are off, and start the zone there as `presence up` does."""
        self._present, self._next_place, self.ended = present, None, WallMs(0)
        self.off = [one for one in self.sites if one not in present]
        self.absent = self.off.copy()
        config = replace(self.config, shards=shards)
        self.replace_cluster(sized_for(config, len(present)) if self.is_pool else config)

    def sites_of(self, zone: str) -> list[NodeName]:
        """Return the machines, with one that was there at the start as the head."""
        return [*dict.fromkeys([*self._present[:1], *super().sites_of(zone)])]

    def home_of(self, name: NodeName) -> NodeName:
        """Return the machine on which a seat starts: each of those that are there in turn."""
        if not self._present:
            return super().home_of(name)
        return self._present[int(name.rpartition("/")[2][1:]) % len(self._present)]

    def _start(self, name: NodeName, *, first: bool) -> None:
        """Start a process, which also takes the files there that belong to no worker there."""
        machine, worker = self._next_place or self.home_of(name), self.seats(name)[-1]
        workers = (NodeName(f"a/w{index}") for index in range(self.config.workers * first))
        here = {worker, *(one for one in workers if self.home_of(one) == machine)}
        here.update(one.name for one in self._on(machine))
        files = self.disk_on[machine].files
        for found in [one for one in files if one.partition(".")[0] not in here]:
            files[NodeName(f"{worker}.{self.random.getrandbits(32)}")] = files.pop(found)
        super()._start(name, first=first)


class Starts(Run[Restartable]):
    """Plays the blackouts, and checks each start."""

    def __init__(self, plan: RunPlan) -> None:
        super().__init__(plan)
        self.world = Restartable(plan.config(), seed=plan.seed, spares=plan.spares, log=self.log)
        self._random = Random(f"{plan.seed}/starts")
        #: {hidden user: when that was confirmed}, unless an operator has given her up.
        self._confirmed: dict[UserId, int] = {}
        #: Those whom a shard of the current start must have before it opens.
        self._needed: list[UserId] = []
        self._checked: set[str] = set()
        self._writes, self._is_writing = 0, False
        self._cases: Counter[str] = Counter()
        self._found: Violation | None = None
        self.world.after(_STEP_MS, self._write)

    def steps(self) -> Iterator[int]:
        """Play the blackouts one after the other."""
        yield from self._until_open(_START_MS)
        self._is_writing = True
        yield from self._pass(3_000)
        for _ in range(_BLACKOUTS):
            for machine in self.world.absent.copy():
                self.world.join(machine)
            yield from self._until_settled()
            yield from self._blackout()

    def check_step(self) -> Violation | None:
        """Return a violation if a replica has just opened without a write."""
        for replica in self._open_replicas():
            if (key := f"{replica.node}/{replica.shard}") not in self._checked:
                self._checked.add(key)
                self._cases["opened replica"] += 1
                if lost := [one for one in self._needed if self._lacks(replica, one)]:
                    self._fail("shown user", f"{replica.node} opens without {', '.join(lost)}")
        return self._found

    def check_end(self) -> Violation | None:
        """Return a violation if the service has confirmed nothing."""
        if not self._cases["confirmed write"]:
            self._fail("no use", "no write was confirmed")
        return self._found

    def effects(self) -> list[str]:
        """Return the blackouts."""
        return ["power-off"] * self._cases["start"]

    def cases(self) -> dict[str, int]:
        """Return how often each check had something to evaluate."""
        return dict(self._cases)

    def _blackout(self) -> Iterator[int]:
        world, random = self.world, self._random
        self._is_writing = True
        yield from self._pass(random.randrange(3_000, 8_000))
        older = {one: self._copy_of(one) for one in world.sites}
        struck = yield from self._trouble()
        yield from self._pass(random.randrange(2_000, 2 * _NOTICED_MS))

        self._needed = [one for one in self._confirmed if not self._is_done_without(one)]
        known, layout = {*self._confirmed}, world.supervisors[ZoneId("a")].layout
        places = {one.name: world.place_of(one) for one in world.running}
        noticed = [one for one in self._needed if self._age_ms(one) > _NOTICED_MS]
        spread_ms = random.choice([0, 0, 0, 300, 2_500])
        for machine in random.sample(world.sites, len(world.sites)):
            if machine not in world.off:
                self.log(f"! {machine} loses power")
                world.power_off(machine)
                yield from self._pass(random.randint(0, spread_ms))
        self._is_writing = False
        self._needed += [one for one in self._confirmed if one not in known]
        yield from self._pass(random.randrange(1_000, 30_000))

        used = sorted({*places.values()})
        present = random.sample(world.sites, random.randint(1, len(world.sites)))
        informed = [one for one in used if one != struck]
        witness = random.choice([one for one in informed if one in present] or informed or used)
        present += [witness] * (witness not in present)
        # No other machine can know what one has saved behind a cut.
        spoiled = self._spoil([one for one in informed if one != witness], older)
        if any(world.disk_on[one].files for one in spoiled):
            self._needed = noticed
        shards = world.config.shards
        new_shards = random.randint(2, 5) if random.randrange(6) == 0 else shards
        self.log(f"! the zone starts on {', '.join(present)}, with {new_shards} shards")
        self._cases["start"] += 1
        world.start_on(present, shards=new_shards)
        yield from self._pass(_START_MS)

        sound = {*present} - {*spoiled}
        if (
            struck is None
            and not spread_ms
            and new_shards == shards
            and 2 * len(sound & {*used}) > len(used)
        ):
            for shard in map(ShardId, range(shards)):
                files = [places[name] in sound for name in members_of(shard, layout)]
                if any(files) and files.count(False) <= 1:
                    self._cases["shard of a partial start"] += 1
                    if shard not in self._open_shards():
                        self._fail("closed shard", f"shard {shard} is closed beside its files")
        yield from self._return(has_loss=bool(spoiled))

    def _trouble(self) -> Generator[int, None, NodeName | None]:
        """Begin a fault in half of the runs, and return the machine that it strikes."""
        world, random = self.world, self._random
        on = [one for one in world.sites_of("a") if one not in world.off]
        kind, span_ms = random.randrange(6), random.choice([0, 10_000, 70_000])
        if kind == 0:
            self.log(f"! {(machine := random.choice(on[1:]))} loses power early")
            world.power_off(machine)
        elif kind == 1:
            site = chr(ord("a") + world.sites.index(machine := random.choice(on)))
            self.log(f"! site {site} is cut off")
            world.impair(f"cut {site} for {(span_ms + 2 * _NOTICED_MS) // 1_000}s")
        elif kind == 2:  # noqa: PLR2004  # one of the kinds
            self.log(f"! the disk of {(machine := random.choice(on))} is full")
            world.disk_on[machine].full.update(world.processes)
        else:
            return None
        yield from self._pass(span_ms)
        return machine

    def _spoil(self, machines: list[NodeName], older: dict[NodeName, _Folder]) -> list[NodeName]:
        """Empty some of these folders or put older ones back, in a third of the blackouts."""
        random = self._random
        count = random.randint(0, len(machines)) if random.randrange(3) == 0 else 0
        spoiled = random.sample(machines, count)
        for machine in self.world.sites:
            self.world.disk_on[machine].full.clear()
        for machine in spoiled:
            folder = random.choice([{}, older[machine]])
            self.log(f"! the folder of {machine} is {'older' if folder else 'empty'}")
            self.world.disk_on[machine].files = folder
        return spoiled

    def _return(self, *, has_loss: bool) -> Iterator[int]:
        """Bring all machines back. Only after the loss of a folder may an operator be needed."""
        world = self.world
        for machine in self._random.sample(world.absent, len(world.absent)):
            self.log(f"! {machine} returns")
            world.join(machine)
            yield from self._pass(self._random.choice([0, 0, 5_000]))
        if has_loss:
            yield from self._until_open(_RETURN_MS, may_fail=True)
            if closed := {*range(world.config.shards)} - self._open_shards():
                self.log(f"! the operator gives up the records of {sorted(closed)}")
                self._cases["accepted loss"] += 1
                self._needed = [one for one in self._needed if self._shard_of(one) not in closed]
                world.open_shards()
        yield from self._until_open(_RETURN_MS)
        yield from self._until_settled()
        self._is_writing = False
        yield from self._read_all(must_have=self._needed if has_loss else [*self._confirmed])

    def _read_all(self, must_have: list[UserId]) -> Iterator[int]:
        found: set[UserId] = set()

        def take(user: UserId, result: CommandResult) -> None:
            found.update([user] * bool(result.intent and result.intent.status == "invisible"))

        if (gateway := self._any_gateway()) is not None:
            for user in self._confirmed:
                self.world.tap_command(gateway, ReadIntent(user), partial(take, user))
        yield from self._pass(2_000)
        self._cases["read write"] += len(must_have)
        if lost := [one for one in must_have if one not in found]:
            self._fail("lost write", ", ".join(lost))
        self._confirmed = {user: at for user, at in self._confirmed.items() if user in found}
        self._needed = [*self._confirmed]

    def _until_open(self, within_ms: int, *, may_fail: bool = False) -> Iterator[int]:
        for _ in range(within_ms // _STEP_MS):
            if len(self._open_shards()) == self.world.config.shards:
                return
            yield _STEP_MS
        if not may_fail:
            self._fail("closed shard", f"only {sorted(self._open_shards())} are open")
            yield 0

    def _until_settled(self) -> Iterator[int]:
        """Wait until each machine has one node, and its files are handed over."""
        world, calm_ms, places = self.world, 0, list[NodeName]()
        for _ in range(2 * _RETURN_MS // _STEP_MS):
            places = sorted(world.place_of(one) for one in world.running if is_gateway(one.name))
            is_calm = places == sorted(world.sites) and world.supervisors[ZoneId("a")].step is None
            if (calm_ms := calm_ms + _STEP_MS if is_calm else 0) >= _START_MS:
                return
            yield _STEP_MS
        self._fail("no recovery", f"the nodes stay on {', '.join(places)}")

    def _pass(self, span_ms: int) -> Iterator[int]:
        for begin in range(0, span_ms, _STEP_MS):
            yield min(_STEP_MS, span_ms - begin)

    def _write(self) -> None:
        def take(user: UserId, result: CommandResult) -> None:
            if result.refusal is None:
                self._confirmed[user] = self.world.elapsed_ms
                self._cases["confirmed write"] += 1

        if self._is_writing and (gateway := self._any_gateway()) is not None:
            self._writes += 1
            user = UserId(f"user{self._writes}")
            command = Choose(user, Intent(status="invisible"))
            self.world.tap_command(gateway, command, partial(take, user))
        self.world.after(self._random.randrange(50, 700), self._write)

    def _any_gateway(self) -> Process | None:
        gateways = (one for one in self.world.running if is_gateway(one.name))
        ready = [one for one in gateways if one.gateway.ready]
        return self._random.choice(ready) if ready else None

    def _open_replicas(self) -> list[ReplicaMachine]:
        workers = (one.worker for one in self.world.running if not is_gateway(one.name))
        shards = [*map(ShardId, range(self.world.config.shards))]
        replicas = (worker.replica(shard) for worker in workers for shard in shards)
        return [one for one in replicas if one is not None and one.is_ready]

    def _open_shards(self) -> set[int]:
        return {one.shard for one in self._open_replicas()}

    def _shard_of(self, user: UserId) -> ShardId:
        return shard_of(user_topic("default", user), shards=self.world.config.shards)

    def _lacks(self, replica: ReplicaMachine, user: UserId) -> bool:
        key = (user_topic("default", user), user, INTENT_KEY)
        return replica.shard == self._shard_of(user) and replica.maps()[DURABLE].get(key) is None

    def _is_done_without(self, user: UserId) -> bool:
        """Return whether a gateway that has clients has long been served without a write."""
        if self._age_ms(user) < _DONE_WITHOUT_MS:
            return False
        running = self.world.running
        serving = {one.ticker for one in running if is_gateway(one.name) and one.gateway.ready}
        workers = (
            one.worker for one in running if not is_gateway(one.name) and one.ticker in serving
        )
        replicas = filter(None, (one.replica(self._shard_of(user)) for one in workers))
        return any(one.is_ready and self._lacks(one, user) for one in replicas)

    def _age_ms(self, user: UserId) -> int:
        return self.world.elapsed_ms - self._confirmed[user]

    def _copy_of(self, machine: NodeName) -> _Folder:
        return {name: one.copy() for name, one in self.world.disk_on[machine].files.items()}

    def _fail(self, rule: str, what: str) -> None:
        at_ms = self.world.elapsed_ms
        self._found = self._found or Violation(invariant=rule, at_ms=at_ms, what=[what])
