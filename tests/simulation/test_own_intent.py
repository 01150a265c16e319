"""A user's devices read the intent, and change its text without ever ending `invisible`."""

from itertools import product
from random import Random

import pytest
from msgspec.structs import replace

from presence_actors.core.contract import DeadlineReached
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import Amend, Intent, Ok, OwnIntent, Set
from presence_actors.lab.sim.cluster.network import Clog
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    asks,
    frames_to,
    in_room,
    place,
    small_world,
    watch,
)

pytestmark = pytest.mark.simulation

LUNCH = Amend(text="lunch")
TEXT = Intent(text="lunch")
HIDE = Intent(status="invisible")


def device(world: World, gateway: int) -> Client:
    """Start a device of alice that follows her intent."""
    urls = [world.url_of(G[gateway])]
    machine = SessionMachine(
        urls, "dev:alice", device="web", knobs=KNOBS, rng=Random(1), follows_intent=True
    )
    client = Client(world, "alice", machine)
    world.clients.append(client)
    client.post(DeadlineReached())
    client.ask(Set(topic=ROOM))
    return client


def owns(frames: list[str]) -> list[str]:
    return [frame for frame in frames if '"own"' in frame.partition(",")[0]]


def test_a_second_device_reads_the_intent_and_its_changes_until_it_expires() -> None:
    world = small_world()
    phone, until = arrive(world, "alice", [0]), world.now.wall + 2_000
    unasked = frames_to(world, phone)
    asks(world, phone, Intent(status="invisible", emoji="x", until=until))
    laptop = device(world, 1)
    frames = frames_to(world, laptop)
    world.run(200)
    hidden = OwnIntent(status="invisible", emoji="x", until=until)
    assert laptop.machine.intent == hidden
    assert isinstance(asks(world, laptop, LUNCH), Ok)
    assert laptop.machine.intent == replace(hidden, text="lunch")
    world.run(2_000)
    assert laptop.machine.intent == OwnIntent()
    assert (len(owns(frames)), owns(unasked)) == (3, [])


def test_an_update_waits_for_an_unknown_intent_and_watchers_get_no_frame() -> None:
    world = small_world()
    asks(world, arrive(world, "alice", [0]), HIDE)
    frames = frames_to(world, watch(world, [0], users=["alice"]))
    world.cut([G[1]], W[:2])
    laptop = device(world, 1)
    request = laptop.ask(LUNCH)
    world.run(KNOBS.snapshot_wait_ms + 200)
    assert laptop.machine.session is not None
    assert (laptop.machine.intent, laptop.answers.get(request)) == (None, None)
    world.heal()
    world.run(2_000)
    assert isinstance(laptop.answers[request], Ok)
    assert laptop.machine.intent == OwnIntent(status="invisible", text="lunch")
    assert not [frame for frame in frames if "lunch" in frame or "online" in frame]


def test_a_text_alone_keeps_invisible_even_when_it_expires_and_replaces_any_other_status() -> None:
    world = small_world()
    laptop, bob = device(world, 0), watch(world, [1], users=["alice"])
    asks(world, laptop, HIDE)
    frames = frames_to(world, bob)
    asks(world, laptop, Intent(text="lunch", until=world.now.wall + 2_000))
    assert laptop.machine.intent == OwnIntent(status="invisible", text="lunch")
    asks(world, laptop, Amend(emoji="x"))
    world.run(2_000)
    assert laptop.machine.intent == OwnIntent(status="invisible")
    assert not [frame for frame in frames if "lunch" in frame or "online" in frame]
    asks(world, laptop, Intent(status="dnd", emoji="x"))
    asks(world, laptop, Intent(text="lunch", until=(until := world.now.wall + 2_000)))
    assert laptop.machine.intent == OwnIntent(text="lunch", until=until)


@pytest.mark.parametrize("then", [None, Intent(status="dnd")], ids=["alone", "overtaken"])
def test_a_text_alone_waits_at_a_gateway_that_has_not_loaded_the_intent(then) -> None:
    world = small_world()
    asks(world, arrive(world, "alice", [0]), HIDE)
    world.cut([G[1]], W[:2])
    laptop = device(world, 1)
    world.run(KNOBS.snapshot_wait_ms + 200)
    requests = [laptop.ask(one) for one in (Intent(text="tea"), TEXT, then) if one]
    world.run(100)
    world.heal()
    world.run(2_000)
    assert [type(laptop.answers[request]) for request in requests] == [Ok] * len(requests)
    hidden = OwnIntent(status="invisible", text="lunch")
    assert laptop.machine.intent == (OwnIntent(status="dnd") if then else hidden)


@pytest.mark.parametrize("update", [LUNCH, TEXT], ids=["update", "text"])
@pytest.mark.parametrize("before", [None, Intent(status="dnd")], ids=["first", "later"])
@pytest.mark.parametrize("unaware", ["device", "gateway", "replica", "cluster"])
def test_an_update_that_is_unaware_of_invisible_does_not_end_it(unaware, before, update) -> None:
    world = small_world()
    place(world, {0: 0, 1: 1})
    phone, laptop, bob = arrive(world, "alice", [0]), device(world, 1), watch(world, [1])
    if before is not None:
        asks(world, laptop, before)
    line = Clog()
    if unaware in ("gateway", "replica"):
        world.network.impair(line, [(W[1], G[1]) if unaware == "gateway" else (W[0], W[1])])
    else:
        (laptop if unaware == "device" else phone).unplug()
    if unaware == "cluster":
        phone.tear()
    # Beyond twice the drift, `invisible` no longer wins as a concurrent intent.
    asks(world, phone, HIDE, within_ms=100 + 2 * KNOBS.drift_ms_max * (unaware == "cluster"))
    assert laptop.machine.intent.status != "invisible"
    request = laptop.ask(update)
    world.run(100)
    world.network.repair(line)
    for resume in (*line.held, phone.plug_in, laptop.plug_in):
        resume()
    world.run(KNOBS.reconnect_ms_max + 1_000)
    assert isinstance(laptop.answers[request], Ok)
    assert (laptop.machine.intent.status, in_room(bob)) == ("invisible", [])
    assert agree(world)


def test_an_update_does_not_end_an_older_invisible_that_has_just_won_at_a_heal() -> None:
    world = small_world()
    place(world, {0: 0, 1: 1})
    phone, laptop = arrive(world, "alice", [0]), device(world, 1)
    gossip, changes = Clog(), Clog()
    world.network.impair(gossip, [*product(W[:2], W[:2])])
    asks(world, phone, HIDE, within_ms=100)
    asks(world, laptop, Intent(status="dnd"), within_ms=100)
    world.network.impair(changes, [(W[1], G[1])])
    for line, request in ((gossip, LUNCH), (changes, Amend())):
        world.network.repair(line)
        for arrive_late in line.held:
            arrive_late()
        world.run(50)
        asks(world, laptop, request, within_ms=100)
    world.run(1_000)
    assert laptop.machine.intent == OwnIntent(status="invisible")


def test_updates_follow_each_other_and_an_intent_without_waiting_for_answers() -> None:
    world = small_world()
    laptop, other, bob = device(world, 0), device(world, 1), watch(world, [1], users=["alice"])
    steps = [
        ([LUNCH, Amend(emoji="x")], OwnIntent(text="lunch", emoji="x")),
        ([Amend(text="", emoji="")], OwnIntent()),
        ([LUNCH], OwnIntent(text="lunch")),
        ([HIDE, Amend(text="hush")], OwnIntent(status="invisible", text="hush")),
        ([Intent(status="dnd"), Amend(text="busy")], OwnIntent(status="dnd", text="busy")),
    ]
    for requests, intent in steps:
        for request in requests:
            laptop.ask(request)
        world.run(300)
        assert laptop.machine.intent == other.machine.intent == intent
        assert bob.machine.status("alice").text == intent.text.replace("hush", "lunch")
