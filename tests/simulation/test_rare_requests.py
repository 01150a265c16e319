"""Requests that the random workload never makes: counts, ranges, polls, ill-timed goodbyes."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.effects import TopicAnswer
from presence_actors.core.events import QueryReceived
from presence_actors.core.ids import Namespace, RequestId
from presence_actors.core.limits import REQUESTS_PER_SECOND_MAX
from presence_actors.core.session.interface import CountHappened, InterruptionHappened
from presence_actors.core.vocabulary import (
    Bye,
    KeyRange,
    Patch,
    Quality,
    ServerMessage,
    Set,
    Snap,
    Sub,
    Unset,
    Unsub,
)
from presence_actors.lab.sim.cluster.client import Client
from presence_actors.lab.sim.cluster.world import World
from tests.simulation.phoenix_clients import Guest, GuestWorld
from tests.simulation.steering import ROOM, G, W, arrive, home, in_room, leaves, small_world, watch
from tests.simulation.test_slow_readers import _beat, _read, _stall

pytestmark = pytest.mark.simulation


@pytest.fixture
def world() -> World:
    """Return a world with the default timeouts."""
    world = small_world(seed=3, knobs=Knobs())
    world.run(3_000)
    return world


def poll(world: World, request: int, cursor: str | None = None, *, wait_ms: int = 0) -> TopicAnswer:
    """Poll gateway 0 for the room as an HTTP client does, waiting up to `wait_ms` for changes."""
    event = QueryReceived(
        RequestId(request), Namespace("default"), [ROOM], [], cursor=cursor, wait_ms=wait_ms
    )
    world._post(world.processes[G[0]], event)
    world.run_until(lambda: RequestId(request) in world.answers, 60_000)
    (room,) = world.answers[RequestId(request)].topics
    return room


def test_polling_a_room_while_its_worker_dies_returns_its_users_later(world: World) -> None:
    """The first answer is empty, so its cursor must not cover any entry."""
    arrive(world, "bob", [1])
    arrive(world, "eve", [0], "room:other")
    world.run(500)
    worker = home(world, 0)
    assert worker is not None
    world.kill(worker, restart_after_ms=3_000)
    first = poll(world, 901)
    assert (first.quality, first.entries) == (Quality.STARTING, [])
    found = first
    for request in range(902, 908):
        found = poll(world, request, found.cursor, wait_ms=2_000)
        if found.entries:
            break
    assert [entry.key for entry in found.entries] == ["bob"]


def test_a_count_that_returns_to_an_earlier_value_reaches_a_new_subscriber(world: World) -> None:
    """One subscriber to counts unsubscribes, and another subscribes while the count differs."""
    one, other = (watch(world, [0], name=name, topics=[]) for name in ("one", "other"))
    one.ask(Sub(topics=[ROOM], counts=True))
    world.run(100)
    arrive(world, "ann", [1])
    world.run(3_000)
    one.ask(Unsub(topics=[ROOM]))
    dan = arrive(world, "dan", [1])
    world.run(3_000)
    other.ask(Sub(topics=[ROOM], counts=True))
    world.run(3_000)
    dan.ask(Unset(topic=ROOM))
    world.run(10_000)
    assert [event.users for _, event in other.told if isinstance(event, CountHappened)] == [2, 1]


@pytest.mark.parametrize("keys", [None, KeyRange(end="b")])
def test_after_a_restart_a_count_rises_at_once_and_falls_only_when_that_is_certain(
    world: World, keys: KeyRange | None
) -> None:
    """Of three users, two return. Ten others log in, and then leave again."""
    ann, _, gone = (arrive(world, name, [0, 1]) for name in ("ann", "bob", "cho"))
    ann.ask(Sub(topics=[ROOM], counts=True, keys=keys))
    world.run(2_000)
    gone.vanish()
    for name in list(world.processes):
        world.kill(name, restart_after_ms=100)
    world.run(15_000)
    newcomers = [arrive(world, f"new{index}", [1]) for index in range(10)]
    world.run(1_500)
    assert (ann.machine.count(ROOM).users, ann.machine.view(ROOM).quality) == (12, "starting")
    for one in newcomers:
        one.ask(Bye())
    world.run(3_000)
    assert min(event.users for _, event in ann.told if isinstance(event, CountHappened)) == 3
    assert ann.machine.count(ROOM).users == 3
    world.run(70_000)
    assert (ann.machine.count(ROOM).users, ann.machine.view(ROOM).quality) == (2, "complete")
    assert [event.users for _, event in ann.told if isinstance(event, CountHappened)][-1] == 2


@pytest.mark.slow
def test_a_rate_limited_client_can_still_leave_a_room(world: World) -> None:
    """Otherwise the room would keep showing a user that has closed it."""
    watcher = watch(world, [1])
    bob = arrive(world, "bob", [0])
    world.run(2_000)
    for number in range(REQUESTS_PER_SECOND_MAX):
        bob.ask(Patch(topic=ROOM, meta={"n": number}))
    bob.ask(Unset(topic=ROOM))
    world.run(5_000)
    assert in_room(watcher) == []


@pytest.mark.slow
def test_a_rate_limited_client_gets_the_last_range_that_it_requested(world: World) -> None:
    """The refusal is temporary, and the client retries."""
    for name in ("ann", "bob", "zoe"):
        arrive(world, name, [1])
    watcher = watch(world, [0])
    for _ in range(REQUESTS_PER_SECOND_MAX):
        watcher.ask(Sub(topics=[ROOM], keys=KeyRange(start="b", end="c")))
    watcher.ask(Sub(topics=[ROOM], keys=KeyRange(start="z")))
    world.run(5_000)
    assert in_room(watcher) == ["zoe"]


@pytest.mark.parametrize("has_welcome", [True, False])
def test_a_goodbye_right_after_changing_gateways_takes_effect_at_once(
    world: World, has_welcome: bool
) -> None:
    """Watchers still show the entries of the previous gateway, which never gets the goodbye."""
    watcher = watch(world, [1])
    bob = arrive(world, "bob", [0, 1])
    world.run(2_000)
    if has_welcome:
        world.kill(G[0], restart_after_ms=None)
    else:
        world.drop(bob)
    phases = ("STANDING",) if has_welcome else ("GREETING", "STANDING")
    world.run_until(
        lambda: bob.machine.phase.name in phases and bob.link is not None and bob.link[0] == G[1],
        60_000,
    )
    assert in_room(watcher) == ["bob"]
    bob.ask(Bye())
    world.run(2_000)
    assert in_room(watcher) == []
    assert leaves(watcher) == [("bob", "left")]


@pytest.mark.parametrize("counts", [True, False])
def test_slow_readers_and_count_subscribers_get_a_complete_view_after_a_heal(
    world: World, counts: bool
) -> None:
    """The subscriber received the partial view, and receives no diffs when the partition heals."""
    watcher = watch(world, [0], topics=[])
    watcher.ask(Sub(topics=[ROOM], counts=counts))
    world.run(500)
    world.cut([W[0]], [W[1]])
    world.run(5_000)
    assert watcher.machine.view(ROOM).quality == Quality.PARTIAL
    if not counts:
        _stall(world, watcher)
    world.heal()
    world.run(3_000)
    if not counts:
        _read(world, watcher)
    world.run(3_000)
    assert watcher.machine.view(ROOM).quality == Quality.COMPLETE


@pytest.mark.slow
def test_a_tab_that_moves_on_takes_no_rooms_of_another_tab_along() -> None:
    """The tab adopted the other tab's session, but never joined that session's second room."""
    world = GuestWorld()
    watcher = watch(world, [1], topics=["room:b"])
    one = Guest(world, "paul", [0], rooms=[ROOM, "room:b"])
    world.run(2_000)
    one.lost(come_back=False)
    world.run(100)
    two = Guest(world, "paul", [0], rooms=[ROOM])
    world.run(300)
    three = Guest(world, "paul", [1], rooms=[ROOM])
    for _ in range(5):
        _beat(world, two)
        _beat(world, three)
        world.run(20_000)
    assert in_room(watcher, "room:b") == []


@pytest.mark.slow
def test_a_new_range_shows_no_user_of_the_previous_range(world: World) -> None:
    """Entries of the previous range may be in flight when the subscription changes."""
    for name in ("ann", "bob", "zoe"):
        arrive(world, name, [1])
    for after_ms in range(40):
        watcher = world.client(f"watcher {after_ms}", gateways=[0])
        world.run(300)
        watcher.ask(Sub(topics=[ROOM], keys=KeyRange(end="c")))
        world.run(after_ms)
        request = watcher.ask(Sub(topics=[ROOM], keys=KeyRange(start="z")))
        while request not in watcher.answers or not watcher.machine.is_synced(ROOM):
            world.run(1)
        assert in_room(watcher) == ["zoe"]


def test_resubscribing_between_the_parts_of_a_snapshot_keeps_the_connection(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The remaining parts belong to the previous subscription."""
    monkeypatch.setattr("presence_actors.core.gateway.topics.rooms.ENTRIES_PER_PART_MAX", 1)
    for name in ("ann", "bob", "zoe"):
        arrive(world, name, [1])
    watcher = world.client("watcher", gateways=[0, 1])
    world.run(300)
    original = World._deliver_frame

    def between(
        world: World, client: Client, attempt: int, frame: str, message: ServerMessage
    ) -> None:
        original(world, client, attempt, frame, message)
        if client is watcher and isinstance(message, Snap):
            monkeypatch.setattr(World, "_deliver_frame", original)
            watcher.ask(Unsub(topics=[ROOM]))
            watcher.ask(Sub(topics=[ROOM]))

    monkeypatch.setattr(World, "_deliver_frame", between)
    watcher.ask(Sub(topics=[ROOM]))
    world.run(3_000)
    assert not any(isinstance(event, InterruptionHappened) for _, event in watcher.told)
    assert in_room(watcher) == ["ann", "bob", "zoe"]


@pytest.mark.slow
def test_swapping_a_room_while_disconnected_stays_within_the_room_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The client leaves the old room first."""
    world = small_world(gateways=1)
    monkeypatch.setattr("presence_actors.core.gateway.sessions.session.ROOMS_PER_SESSION_MAX", 2)
    monkeypatch.setattr("presence_actors.core.gateway.sessions.registry.ROOMS_PER_SESSION_MAX", 2)
    monkeypatch.setattr("presence_actors.core.gateway.clients.requests.ROOMS_PER_SESSION_MAX", 2)
    bob = arrive(world, "bob", [0], "room:a", "room:b")
    world.drop(bob)
    bob.ask(Unset(topic="room:a"))
    bob.ask(Set(topic="room:c"))
    world.run(20_000)
    assert bob.machine.rooms == ["room:b", "room:c"]
    assert in_room(watch(world, [0], topics=["room:c"]), "room:c") == ["bob"]
