"""The planner of changes, run against a model of a cluster that checks each step."""

from itertools import product

import pytest
from msgspec.structs import replace

from presence_actors.core.rollout import (
    Actor,
    Drain,
    Duty,
    Health,
    Intake,
    MoveShards,
    Placement,
    Rest,
    Running,
    Standing,
    Start,
    Stop,
    Undrain,
    Wait,
    next_step,
)

CLIENTS = 60
PLACED = Placement(frozenset(["a/w0", "a/w1"]), 2)


def nodes(count: int) -> list[Actor]:
    return [Actor(f"node-{n}", f"a/w{n}", f"a/g{n}") for n in range(count)]


def apart(workers: int, gateways: int) -> list[Actor]:
    return [Actor(f"worker-{n}", worker=f"a/w{n}") for n in range(workers)] + [
        Actor(f"gateway-{n}", gateway=f"a/g{n}") for n in range(gateways)
    ]


def workers_of(actors: list[Actor]) -> set[str]:
    return {actor.worker for actor in actors if actor.worker}


def gateways_of(actors: list[Actor]) -> list[str]:
    return [actor.gateway for actor in actors if actor.gateway]


class Model:
    """Carries out steps, each taking one more round, and fails on any that users would notice."""

    def __init__(self, actors: list[Actor], replicas: int, *, outdated: bool = False) -> None:
        standing = Standing.OUTDATED if outdated else Standing.CURRENT
        self.running = {actor: Running(actor, standing) for actor in actors}
        self.storing, self.replicas, self.is_moving = workers_of(actors), replicas, False
        gateways = gateways_of(actors)
        self.places = [gateways[n % len(gateways)] for n in range(CLIENTS)]
        self.moves = [0] * CLIENTS
        self.stopped: list[str] = []
        self.attached = workers_of(actors)
        self.target = workers_of(actors)
        self.later = []

    def run(self, wanted: list[Actor], replicas: int, *, steps: int = 200):
        """Return the step that the planner is stuck at, or None once it is done."""
        for _ in range(steps):
            placed = Placement(frozenset(self.target), self.replicas)
            step = next_step(wanted, replicas, [*map(self.report, self.running.values())], placed)
            due, self.later = self.later, []
            if step is None or (isinstance(step, Wait) and not due):
                return step
            self.carry_out(step)
            for action in due:
                action()
        return "unfinished"

    def report(self, one: Running) -> Running:
        is_released = one.duty is Duty.RESTING and one.actor.worker not in self.attached
        return replace(
            one,
            ailment="moving" if self.is_moving else one.ailment,
            health=Health.UP if one.ailment is None else Health.DOWN,
            clients=self.places.count(one.actor.gateway),
            has_shards=one.actor.worker in self.storing,
            duty=Duty.RELEASED if is_released else one.duty,
        )

    def update(self, actor: Actor, **fields) -> None:
        self.running[actor] = replace(self.running[actor], **fields)

    def carry_out(self, step) -> None:
        match step:
            case Start(actors):
                for actor in actors:
                    assert all({*actor.seats}.isdisjoint(one.seats) for one in self.running)
                    self.running[actor] = Running(actor, ailment="starting")
                    self.later.append(lambda actor=actor: self.update(actor, ailment=None))
            case MoveShards(to):
                self.target, self.replicas = to.workers, to.replicas
                assert self.target <= workers_of([*self.running])
                self.storing |= self.target
                self.is_moving = True
                self.later.append(self.finish_move)
            case Drain(actor, to):
                self.update(actor, intake=Intake.DRAINING)
                self.later.append(lambda: self.send_clients(actor.gateway, to))
            case Undrain(actor):
                self.update(actor, intake=Intake.OPEN)
            case Rest(actor):
                if self.running[actor].duty is Duty.RESTING:
                    self.attached.discard(actor.worker)
                self.update(actor, duty=Duty.RESTING)
            case Stop(actors):
                self.stop(actors)

    def finish_move(self) -> None:
        self.storing, self.attached, self.is_moving = {*self.target}, {*self.target}, False

    def send_clients(self, source: str, to: list[str]) -> None:
        assert all(
            one.intake is Intake.OPEN for actor, one in self.running.items() if actor.gateway in to
        )
        leaving = [n for n, place in enumerate(self.places) if place == source]
        for turn, client in enumerate(leaving):
            self.places[client] = to[turn % len(to)]
            self.moves[client] += 1

    def stop(self, actors: list[Actor]) -> None:
        assert not self.is_moving
        assert all(one.ailment is None for one in self.running.values())
        assert len(workers_of(actors) & self.storing) < self.replicas
        for actor in actors:
            assert actor.gateway not in self.places
            assert actor.worker not in self.attached
            del self.running[actor]
            self.stopped.append(actor.name)


FORMS = [*map(nodes, (1, 2, 3, 4)), *(apart(*n) for n in product((1, 2, 3), repeat=2))]
CLUSTERS = [(form, n) for form in FORMS for n in (1, 2, 3) if n <= len(workers_of(form))]


@pytest.mark.slow
@pytest.mark.parametrize("outdated", [False, True])
def test_any_change_ends_unnoticed_if_two_gateways_and_two_workers_run_before_or_after(outdated):
    for (before, had), (after, replicas) in product(CLUSTERS, repeat=2):
        if before[0] != after[0]:
            continue  # No cluster changes its form.
        model = Model(before, had, outdated=outdated)
        gateways = max(len(gateways_of(before)), len(gateways_of(after)))
        workers = max(len(workers_of(before)), len(workers_of(after)))
        is_possible = not outdated or min(gateways, workers) > 1
        assert (model.run(after, replicas) is None) == is_possible, (before, had, after, replicas)
        if is_possible:
            assert {*model.running} == {*after}
            assert (model.storing, model.replicas) == (workers_of(after), replicas)
            gone = [actor.name for actor in before if outdated or actor not in after]
            assert sorted(model.stopped) == sorted(gone)
            assert max(model.moves) <= (2 if outdated else 1)


def test_a_rolling_restart_leaves_the_clients_spread_over_all_gateways_but_the_last():
    model = Model(nodes(4), 2, outdated=True)
    assert model.run(nodes(4), 2) is None
    assert [model.places.count(f"a/g{n}") for n in range(4)] == [20, 20, 20, 0]


@pytest.mark.parametrize("steps", range(1, 25))
def test_a_change_can_be_taken_back_after_any_step(steps):
    model = Model(nodes(3), 2, outdated=True)
    model.run(nodes(2), 2, steps=steps)
    assert model.run(nodes(3), 2) is None
    assert {*model.running} == {*nodes(3)}
    assert all(one.intake is Intake.OPEN for one in model.running.values())


def test_an_actor_that_cannot_start_halts_the_change_and_is_named_as_the_cause():
    first, second = nodes(2)
    running = [
        Running(first, standing=Standing.OUTDATED, ailment="no link to a/w1"),
        Running(second, health=Health.BROKEN, ailment="port in use"),
    ]
    assert next_step(nodes(2), 2, running, PLACED) == Wait("port in use")
    running[1] = replace(running[1], standing=Standing.OUTDATED)
    assert next_step(nodes(2), 2, running, PLACED) == Stop([second])


def test_no_clients_are_sent_to_a_gateway_that_an_operator_has_drained():
    first, second = nodes(2)
    running = [Running(first, standing=Standing.OUTDATED), Running(second, intake=Intake.CLOSED)]
    step = next_step(nodes(2), 2, running, PLACED)
    assert step == Wait("no gateway other than a/g0 accepts clients")
    running[1] = replace(running[1], standing=Standing.OUTDATED)
    assert next_step(nodes(2), 2, running, PLACED) == Drain(second, ["a/g0"])
