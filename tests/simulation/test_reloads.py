"""A page that is left: its session lingers, and the next page may resume it at any gateway."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import ClientTurnedAway
from presence_actors.core.vocabulary import Bye, Set
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.native import encode_client
from tests.simulation.steering import ROOM, G, arrive, in_room, leaves, small_world, watch
from tests.simulation.test_notifications import WebhookWorld
from tests.simulation.test_users import webhooks  # noqa: F401  # a fixture

pytestmark = pytest.mark.simulation

#: A session ends once all servers have been heard since its grace period.
NEWS_MS = 1_500
GRACE_MS = Knobs().grace_connection_ms
LINGER_MS = 1_800
#: What a page says: by default, with `roomLingerMs`, and with the client of 0.2.0.
PLAIN = Bye(linger_ms=GRACE_MS)
HURRIED = Bye(linger_ms=GRACE_MS, rooms_ms=LINGER_MS)
RELEASED = Bye(linger_ms=LINGER_MS)


@pytest.fixture
def scene() -> tuple[World, Client, Client]:
    world = small_world(knobs=Knobs())
    world.run(3_000)
    return world, arrive(world, "ann", [0]), watch(world, [1], users=["ann"])


def leave(world: World, page: Client, bye: Bye) -> None:
    world.say(page, encode_client(bye), bye=True)
    page.closed = True


def reload(
    world: World, page: Client, gateway: int, bye: Bye = HURRIED, takes_ms: int = LINGER_MS - 200
) -> Client:
    leave(world, page, bye)
    world.run(takes_ms)
    fresh = world.client("ann", gateways=[gateway])
    old, new = page.machine._handshake, fresh.machine._handshake
    new.session, new.resume = old.session, old.resume + 1
    return fresh


def statuses(watcher: Client) -> set[str]:
    return {event.status.status for _, event in watcher.told if hasattr(event, "status")}


@pytest.mark.parametrize(
    ("bye", "stays_ms"),
    [
        (PLAIN, GRACE_MS),
        (HURRIED, LINGER_MS),
        (RELEASED, LINGER_MS),
        (Bye(linger_ms=10**9), GRACE_MS),
    ],
)
def test_a_closed_tab_leaves_its_rooms_when_it_has_lingered(scene, bye, stays_ms):
    world, page, watcher = scene
    leave(world, page, bye)
    world.run(stays_ms - 10)
    assert in_room(watcher) == ["ann"]
    world.run(NEWS_MS if stays_ms == GRACE_MS else 200)
    assert in_room(watcher) == []


@pytest.mark.slow
@pytest.mark.parametrize("bye", [PLAIN, RELEASED, Bye(linger_ms=GRACE_MS, rooms_ms=0)])
def test_the_user_of_a_closed_tab_is_offline_only_after_the_grace_period(scene, bye):
    world, page, watcher = scene
    closed_at = world.now_at(G[0]).wall
    leave(world, page, bye)
    world.run(GRACE_MS - 10)
    assert statuses(watcher) == {"online"}
    world.run(NEWS_MS)
    status = watcher.machine.status("ann")
    assert (status.status, status.reason) == ("offline", "left")
    assert abs(status.last_seen - closed_at) < 100


@pytest.mark.slow
@pytest.mark.parametrize("bye", [PLAIN, HURRIED, RELEASED])
def test_slow_reloads_cause_no_offline_and_no_webhook(webhooks: WebhookWorld, bye):  # noqa: F811
    page, watcher = arrive(webhooks, "ann", [0]), watch(webhooks, [1], users=["ann"])
    for gateway, takes_ms in [(0, 1_000), (0, 4_000), (1, 10_000)]:
        page = reload(webhooks, page, gateway, bye, takes_ms)
        page.ask(Set(topic=ROOM))
        webhooks.run(3_000)
    webhooks.run(GRACE_MS)
    sent = [one.status for _, one in webhooks.receiver.accepted if one.user == "ann"]
    assert (sent, statuses(watcher), in_room(watcher)) == (["online"], {"online"}, ["ann"])
    assert bool(leaves(watcher)) == (bye is not PLAIN)


@pytest.mark.slow
def test_reloads_at_any_gateway_stay_one_device_with_its_whole_grace_period(scene):
    world, page, watcher = scene
    for gateway in (0, 0, 1, 1, 0, 1, 0, 0):
        page = reload(world, page, gateway)
        page.ask(Set(topic=ROOM))
        world.run(300)
        assert len(watcher.machine.entries(ROOM)) == 1
    world.hang_up(page)
    page.closed = True
    world.run(14_000)
    assert (leaves(watcher), statuses(watcher)) == ([], {"online"})


@pytest.mark.parametrize("gateway", [0, 1])
def test_the_next_page_leaves_the_rooms_that_it_does_not_join(scene, gateway):
    world, page, watcher = scene
    reload(world, page, gateway)
    world.run(LINGER_MS + 400)
    assert (in_room(watcher), statuses(watcher)) == ([], {"online"})


@pytest.mark.slow
def test_a_page_that_may_have_been_turned_away_is_unreachable_and_not_offline(scene):
    world, page, watcher = scene
    leave(world, page, PLAIN)
    world.tell(G[1], ClientTurnedAway(0))
    world.run(GRACE_MS + 1_000)
    assert statuses(watcher) == {"online", "unreachable"}
