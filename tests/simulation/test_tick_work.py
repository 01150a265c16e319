"""No event makes a machine visit all its topics. The work is counted in lines of Python."""

import sys
from collections import Counter

import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.events import ClientConnected, ClientSent
from presence_actors.core.vocabulary import Hello, Identity, Intent, Set, Sub
from presence_actors.lab.sim.cluster.world import World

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
    """Records the longest call of some methods, and the functions in which it spent its lines."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self.longest = []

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

        self._monkeypatch.setattr(machine, name, traced)

    def check(self, step):
        lines, functions = len(self.longest), Counter(one.co_qualname for one in self.longest)
        assert 0 < lines < LINES_MAX, f"{step}: {functions.most_common(5)}"
        self.longest = []


@pytest.mark.slow
def test_no_event_visits_all_topics(monkeypatch):
    for name, module in list(sys.modules.items()):
        for limit in LIMITS.keys() & vars(module) if name.startswith("presence_actors.") else ():
            monkeypatch.setattr(module, limit, LIMITS[limit])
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
