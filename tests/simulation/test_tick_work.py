"""No event visits all topics, or a user's records once for each. Work is counted in lines."""

import sys
from collections import Counter

import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import ClearActivity, Hide, Revoke
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.vocabulary import Bye, Hello, Identity, Intent, Set, Sub
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig

pytestmark = pytest.mark.simulation

CLIENTS, FRIENDS = 200, 60
TOPICS = CLIENTS * FRIENDS
#: A `for` statement takes at least two lines for each item.
LINES_MAX = 2 * TOPICS
#: Small slices, so that a small cluster has many.
LIMITS = {
    "WORK_PER_TICK": 150,
    "TOPICS_PER_SEGMENT_MAX": 25,
    "ROWS_PER_SEGMENT_MAX": 5,
    "ITEMS_UNACKNOWLEDGED_MAX": 20,
    "DUE_AT_ONCE": 4,
}


class Meter:
    """Counts the lines of some methods, and records in which functions the longest call ran."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self.longest = []
        self.total = 0

    def watch(self, machine, name):
        method = getattr(machine, name)

        def traced(*arguments):
            lines, before = [], sys.gettrace()

            def trace(frame, _event, _argument):
                lines.append(frame.f_code)
                return trace

            sys.settrace(trace)
            try:
                return method(*arguments)
            finally:
                sys.settrace(before)
                self.longest = max(self.longest, lines, key=len)
                self.total += len(lines)

        self._monkeypatch.setattr(machine, name, traced)

    def check(self, step):
        lines, functions = len(self.longest), Counter(one.co_qualname for one in self.longest)
        assert 0 < lines < LINES_MAX, f"{step}: {functions.most_common(5)}"
        self.longest = []


def set_limits(monkeypatch, limits):
    for name, module in list(sys.modules.items()):
        for limit in limits.keys() & vars(module) if name.startswith("presence_actors.") else ():
            monkeypatch.setattr(module, limit, limits[limit])


@pytest.mark.long
def test_no_event_visits_all_topics(monkeypatch):
    set_limits(monkeypatch, LIMITS)
    config = ClusterConfig(nodes=4, knobs=Knobs(interest_linger_ms=500, grace_connection_ms=2_000))
    world = World(config, check_every=10**9)
    world.run(1_000)
    gateway, meter = world.gateway(0), Meter(monkeypatch)
    for method in ("handle", "inspect", "measure"):
        meter.watch(gateway, method)
    meter.watch(world.worker(0), "handle")

    for number in range(CLIENTS):
        room, friends = f"room:{number // 4}", [f"u{n}" for n in range(number, TOPICS, CLIENTS)]
        world.tell("a/g0", ClientConnected(number, Identity("default", f"u{number}")))
        for message in (Hello(), Set(topic=room), Sub(topics=[room], users=friends)):
            world.tell("a/g0", ClientSent(number, message))
    world.run(2_000)
    assert gateway.inspect().topics > TOPICS
    assert (gateway.backlog, gateway.measure().users) == (0, CLIENTS)
    meter.check("all connect at once")

    world.tell("a/g0", ClientSent(0, Intent(status="invisible")))
    world.run(300)
    meter.check("a user hides")

    world.kill("a/w1", restart_after_ms=None)
    world.run(5_000)
    assert world.query(0, topics=[], users=["nobody"]).users[0].as_of
    meter.check("a node dies")

    for lost in ("a/w2", "a/w3"):
        world.pause(lost)
    world.run(5_500)
    assert not gateway.ready
    meter.check("shards lose all replicas")

    for lost in ("a/w2", "a/w3"):
        world.resume(lost)
    world.start("a/w1")
    world.run(4_000)
    assert world.query(0, topics=[], users=["nobody"]).users[0].certain
    meter.check("all return")

    world.drain("a/g0")
    world.run(5_500)
    assert (gateway.inspect().topics, gateway.inspect().subscriptions) == (0, 0)
    meter.check("all are sent away at once")


ANN = "ann"
#: For each kind of record that a user can have thousands of, the command that stores one more.
RECORDS = {
    "she blocks": lambda other: Hide(ANN, [other]),
    "she is blocked": lambda other: Hide(other, [ANN]),
    "revocations": lambda other: Revoke(ANN, watched=[other]),
    "activities": lambda other: ClearActivity(ANN, other),
}


def work_of_a_visit(store, count, monkeypatch):
    """Return the lines that all servers run while Ann signs in and off, and the others watch."""
    config = SimConfig(workers=2, gateways=2, shards=1)
    world, others = World(config, check_every=10**9), [f"u{number}" for number in range(count)]
    world.run(1_000)
    for other in others:
        world.act("a/g0", store(other))
    for number, other in enumerate(others):
        world.tell("a/g0", ClientConnected(number, Identity("default", other)))
        for message in (Hello(), Sub(users=[ANN])):
            world.tell("a/g0", ClientSent(number, message))
    world.run(1_000)
    assert [one.refusal for one in world.acted.values()] == [None] * count

    meter = Meter(monkeypatch)
    for index in range(2):
        meter.watch(world.gateway(index), "handle")
        meter.watch(world.worker(index), "handle")
    world.tell("a/g1", ClientConnected(count, Identity("default", ANN)))
    for message in (Hello(), Intent(status="dnd"), Bye()):
        world.tell("a/g1", ClientSent(count, message))
        world.run(300)
    lines = meter.total
    assert world.query(0, topics=[], users=[ANN]).users[0].reason == "left"
    return lines


@pytest.mark.slow
@pytest.mark.parametrize("kind", RECORDS)
def test_the_work_for_a_user_is_linear_in_her_records(kind, monkeypatch):
    set_limits(monkeypatch, {"ROWS_PER_SEGMENT_MAX": 5})
    few, some, many = (work_of_a_visit(RECORDS[kind], n, monkeypatch) for n in (10, 60, 110))
    assert many - some < 1.1 * (some - few), (few, some, many)
