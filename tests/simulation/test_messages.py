"""Messages, typing and counts between our own clients, in a cluster of two zones."""

import pytest

from presence_actors.config import ClusterConfig
from presence_actors.core.commands import Hide
from presence_actors.core.ids import NodeName, RequestId, UserId
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session.interface import (
    AppAsked,
    CountHappened,
    MessageCame,
    TypingHappened,
)
from presence_actors.core.session.typists import typing_message
from presence_actors.core.vocabulary import Bye, Intent, Listen, Ok, Set, Speak, Sub
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import KNOBS

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

ROOM = "room:lobby"
KEY = typing_message(ROOM, is_typing=True)


def start(*zones: str) -> World:
    config = SimConfig(workers=2, gateways=2, shards=2, knobs=KNOBS)
    world = World(config, seed=1, zones=zones or ("a", "b"))
    world.run(2_000)
    return world


def enter(world: World, user: str, *gateways: str, counts: bool = False) -> Client:
    """Connect a client that is in the room, watches it and listens."""
    client = world.newcomer(user, gateways=[*map(NodeName, gateways)], device="web")
    for message in (Set(topic=ROOM), Sub(topics=[ROOM], counts=counts), Listen(topic=ROOM)):
        client.ask(message)
    world.run(400)
    return client


def say(client: Client, text: str) -> RequestId:
    return client.ask(Speak(topic=ROOM, event="line", payload=text))


def told(client: Client, kind: type) -> list:
    return [event for _, event in client.told if isinstance(event, kind)]


def heard(client: Client) -> list[tuple[str | None, object]]:
    return [(event.frame.user, event.frame.payload) for event in told(client, MessageCame)]


def test_a_minute_of_cursors_changes_no_row_in_any_replica() -> None:
    world = start("a")
    ann, bob = enter(world, "ann", "a/g0"), enter(world, "bob", "a/g1")

    def replicas() -> list[object]:
        machines = [process.machine for process in world.processes.values()]
        workers = [one.inspect() for one in machines if isinstance(one, WorkerMachine)]
        return [(one.shard, one.digest, one.rows) for view in workers for one in view.replicas]

    before = replicas()
    for x in range(3_000):
        ann.post(AppAsked(RequestId(0), Speak(topic=ROOM, event="cursor", payload=x), 50))
        ann.ask(KEY)
        world.run(20)
    world.run(200)
    assert replicas() == before
    positions = [payload for _, payload in heard(bob)]
    assert (len(positions), positions[-1]) == (1 + 60_000 // 50, 2_999)
    assert [event.users for event in told(bob, TypingHappened)] == [["ann"]]
    ann.ask(Set(topic=ROOM, meta={"x": 1}))
    world.run(200)
    assert replicas() != before


def test_a_killed_typist_vanishes_within_five_seconds() -> None:
    """Ann has not joined, so no leave helps."""
    world = start()
    ann, bob = world.client("ann", gateways=[0]), enter(world, "bob", "b/g1")
    ann.ask(KEY)
    assert world.run_until(lambda: bob.machine.typists(ROOM) == ["ann"], 500)
    ann.vanish()
    world.run(4_900)
    assert bob.machine.typists(ROOM) == ["ann"]
    world.run(100)
    assert bob.machine.typists(ROOM) == []


def test_a_listener_hears_again_after_its_gateway_dies_and_nothing_twice() -> None:
    world = start("a")
    ann, bob = enter(world, "ann", "a/g0"), enter(world, "bob", "a/g1", "a/g0")
    for number in range(60):
        say(ann, f"{number:02}")
        world.run(50)
        if number == 10:
            world.kill(NodeName("a/g1"), restart_after_ms=None)
    lines = [line for _, line in heard(bob)]
    assert lines == sorted(set(lines))
    assert (lines[0], lines[-1]) == ("00", "59")


def test_s_invis_an_invisible_user_gives_nothing_away_by_messages_typing_or_counts() -> None:
    """Ann hides on her phone. Her laptop in the other zone goes on, and a tablet joins in."""

    def observed(*, hides: bool) -> list[object]:
        world = start()
        phone, laptop = enter(world, "ann", "a/g0"), enter(world, "ann", "b/g0")
        watchers = [enter(world, "bob", "b/g0"), enter(world, "eve", "a/g1", counts=True)]
        say(laptop, "before")
        laptop.ask(KEY)
        world.run(1_500)
        for device in [phone] if hides else [phone, laptop]:
            device.ask(Intent(status="invisible") if hides else Bye())
        world.run(400)
        if hides:
            tablet = world.newcomer("ann", gateways=[NodeName("b/g1")], device="web")
            tablet.ask(Set(topic=ROOM))
            while tablet.machine.session is None:
                world.run(1)  # Its first message is sent before the gateway can have the intent.
            for _ in range(120):
                requests = [(one, say(one, "secret")) for one in (phone, laptop, tablet)]
                for device in (phone, laptop, tablet):
                    device.ask(KEY)
                world.run(50)
            world.run(100)
            assert all(isinstance(device.answers[one], Ok) for device, one in requests)
        else:
            world.run(6_100)
        assert all(heard(watcher) == [("ann", "before")] for watcher in watchers)
        # Two goodbyes arrive one after the other, so only the counts after both are compared.
        counts = [one for one in told(watchers[1], CountHappened) if one.users == 2]
        assert told(watchers[1], CountHappened)[-1:] == counts
        return [counts, *(told(one, TypingHappened) for one in watchers)]

    assert observed(hides=True) == observed(hides=False)


def test_s_invis_a_hidden_user_is_neither_heard_nor_counted_but_still_hears() -> None:
    world = start()
    ann, eve = enter(world, "ann", "a/g0"), enter(world, "eve", "a/g1")
    bobs = [enter(world, "bob", "a/g0"), enter(world, "bob", "b/g1", counts=True)]
    world.act(NodeName("a/g1"), Hide(UserId("ann"), [UserId("bob")]))
    world.run(1_500)
    say(ann, "from ann")
    ann.ask(KEY)
    say(bobs[1], "from bob")
    bobs[1].ask(KEY)
    world.run(500)
    assert (heard(bobs[0]), heard(bobs[1])) == ([("bob", "from bob")], [])
    assert [(told(bob, TypingHappened), bob.machine.count(ROOM).users) for bob in bobs] == [
        ([], 2),
        ([], 2),
    ]
    assert (heard(ann), ann.machine.typists(ROOM)) == ([("bob", "from bob")], ["bob"])
    assert (len(heard(eve)), sorted(eve.machine.typists(ROOM))) == (2, ["ann", "bob"])


def test_a_message_names_the_entry_of_the_device_that_sent_it() -> None:
    world = start()
    tabs, bob = [enter(world, "ann", one) for one in ("a/g0", "b/g0")], enter(world, "bob", "b/g1")
    for name, tab in zip(("first", "second"), tabs, strict=True):
        tab.ask(Set(topic=ROOM, meta={"tab": name}))
        say(tab, name)
    world.run(1_000)
    entries, frames = bob.machine.entries(ROOM), [one.frame for one in told(bob, MessageCame)]
    senders = {frame.payload: entries[frame.ref].meta["tab"] for frame in frames}
    assert senders == {"first": "first", "second": "second"}


def busy_nodes() -> tuple[World, Client, Client, list[Client]]:
    world = World(ClusterConfig(nodes=2, shards=2), seed=1)
    world.input_ms = 1
    world.run(3_000)
    others = [enter(world, f"u{at}", f"a/g{at % 2}") for at in range(20)]
    return world, enter(world, "ann", "a/g0"), enter(world, "bob", "a/g1"), others


def delays(world: World, ann: Client, bob: Client, meanwhile) -> list[int]:
    """Return how long Ann's messages took, after a second in which the load sets in."""
    bob.told.clear()
    for step in range(2_000):
        meanwhile(step)
        if step >= 1_000 and step % 37 == 0:
            say(ann, str(world.instant))
        world.run(1)
    world.run(100)
    came = [(at, one.frame) for at, one in bob.told if isinstance(one, MessageCame)]
    return [at - int(frame.payload) for at, frame in came if frame.user == "ann"]


def test_a_message_is_as_quick_among_batched_changes_as_on_an_idle_node() -> None:
    world, ann, bob, others = busy_nodes()
    idle = delays(world, ann, bob, lambda _step: None)

    def change(step: int) -> None:
        if step % 3 == 0:
            others[step % 20].ask(Set(topic=ROOM, meta={"x": step}))
        waiting.append(len(world.processes["a/g0"].ticker.schedule.frames))

    waiting: list[int] = []
    busy = delays(world, ann, bob, change)
    assert max(waiting) >= 4
    assert len(busy) == len(idle) == 27
    assert max(busy) <= max(idle)


def test_a_flood_of_messages_goes_in_batches_until_it_ends_and_causes_no_mark() -> None:
    world, ann, bob, others = busy_nodes()
    idle = delays(world, ann, bob, lambda _step: None)
    flooded = delays(world, ann, bob, lambda step: say(others[2 * step % 20], "x"))
    assert len(flooded) == 27
    assert max(idle) + 20 <= max(flooded) <= max(idle) + 40
    assert {type(event) for _, event in bob.told} == {MessageCame}
    assert max(delays(world, ann, bob, lambda _step: None)) <= max(idle)


def test_a_message_does_not_overtake_the_wish_to_be_invisible() -> None:
    world, ann, bob, others = busy_nodes()
    for step in range(300):
        others[step % 20].ask(Set(topic=ROOM, meta={"x": step}))
        world.run(3)
    say(ann, "before")
    ann.ask(Intent(status="invisible"))
    say(ann, "after")
    world.run(500)
    assert heard(bob) == [("ann", "before")]
