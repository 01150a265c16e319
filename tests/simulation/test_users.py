"""One user on many devices: races between intents, posts, kicks and webhooks."""

import msgspec
import pytest

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.commands import Choose, Kick, Publish, Withdraw
from presence_actors.core.ids import UserId, ZoneId
from presence_actors.core.vocabulary import (
    Bye,
    ClientMessage,
    Intent,
    Patch,
    Set,
    Sub,
    Unset,
)
from presence_actors.lab.sim.cluster.network import Network
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.shape import SimConfig
from tests.long_runs import variants
from tests.simulation import test_notifications
from tests.simulation.phoenix_clients import Guest, GuestWorld
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    arrive,
    in_room,
    joins,
    leaves,
    place,
    small_world,
    statuses,
    watch,
)
from tests.simulation.test_commands import ALICE, DOOR, answered, done
from tests.simulation.test_notifications import WebhookWorld

pytestmark = pytest.mark.simulation


@pytest.fixture
def world() -> World:
    """Return a world with the default timeouts."""
    world = small_world(knobs=Knobs())
    world.run(3_000)
    return world


@pytest.fixture
def webhooks(monkeypatch: pytest.MonkeyPatch) -> WebhookWorld:
    """Return a world with the default timeouts and an app server that receives webhooks."""
    monkeypatch.setattr(test_notifications, "KNOBS", Knobs())
    monkeypatch.setattr(test_notifications, "DEBOUNCE_MS", 2_000)
    world = WebhookWorld()
    world.run(5_000)
    return world


def post(*rooms: str, user: UserId = ALICE) -> Publish:
    """Return a post that puts an HTTP session in `rooms` for an hour."""
    return Publish(user, DOOR, "online", "door", {room: {} for room in rooms}, 3_600_000)


# Intents.


@pytest.mark.slow
def test_invisible_applies_at_a_gateway_with_an_older_pending_intent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gateway receives `invisible` while its own intent, which replicas refuse, is pending."""
    original = Network.arrivals
    monkeypatch.setattr(Network, "arrivals", lambda *given: [at + 4 for at in original(*given)])
    world = small_world(knobs=Knobs())
    world.run(3_000)
    watcher = watch(world, [1], users=["alice"])
    desk = arrive(world, "alice", [0])
    phone = arrive(world, "alice", [1], device="mobile")
    world.cut([G[0]], W[:2])
    world.run(500)
    desk.ask(Intent(status="dnd"))
    world.run(5_000)
    phone.ask(Intent(status="invisible"))
    world.run(300)
    world.heal()
    world.run(30_000)
    assert (statuses(watcher, "alice")[-1], in_room(watcher)) == ("offline", [])


@pytest.mark.slow
def test_an_intent_set_without_a_network_yields_to_a_later_one(world: World) -> None:
    """The older intent arrives last, but carries its age."""
    watcher = watch(world, [1], users=["alice"])
    desk = arrive(world, "alice", [1])
    phone = arrive(world, "alice", [0], device="mobile")
    phone.reachable = False
    world.drop(phone)
    world.run(100)
    phone.ask(Intent(status="dnd"))
    world.run(60_000)
    desk.ask(Intent(status="invisible"))
    world.run(10_000)
    phone.reachable = True
    world.run(120_000)
    assert (statuses(watcher, "alice")[-1], in_room(watcher)) == ("offline", [])


@pytest.mark.slow
def test_the_offline_reason_does_not_reveal_an_invisible_visit(world: World) -> None:
    """A kick that matches no session does not change the reason either."""

    def reason() -> str | None:
        answer = world.query(1, topics=[], users=["alice"])
        assert answer is not None
        return answer.users[0].reason

    arrive(world, "alice", [0]).vanish()
    world.run(90_000)
    assert reason() == "timeout"
    done(world, 1, Choose(ALICE, Intent(status="invisible")))
    alice = arrive(world, "alice", [0])
    world.run(5_000)
    alice.ask(Bye())
    world.run(1_000)
    done(world, 1, Choose(ALICE, Intent()))
    done(world, 1, Kick(ALICE))
    world.run(1_000)
    assert reason() == "timeout"


# Kicks.


@pytest.mark.slow
def test_kicking_one_tab_does_not_end_another_that_moves_later() -> None:
    """The slot of the kicked tab stays free."""
    world = GuestWorld()
    watcher = watch(world, [1])
    first, _ = (Guest(world, "paul", [0], meta={"tab": tab}) for tab in "AB")
    world.run(1_000)
    entries = watcher.machine.entries(ROOM).values()
    (ref,) = [entry.ref for entry in entries if entry.meta == {"tab": "B"}]
    done(world, 1, Kick(UserId("paul"), ref=ref))
    world.run(5_000)
    third = Guest(world, "paul", [1], meta={"tab": "C"})
    world.run(2_000)
    third.lost(come_back=False, goodbye=True)
    world.run(1_000)
    assert (first.closed, first.closed_channels) == ([], [])


@pytest.mark.slow
def test_a_kicked_device_does_not_post_again_though_its_gateway_died(world: World) -> None:
    """The replica ends the session on the holder's behalf, and keeps the reason."""
    done(world, 0, post(ROOM))
    world.run(1_000)
    world.kill(G[0], restart_after_ms=5_000)
    done(world, 1, Kick(ALICE))
    world.run(40_000)
    acted = answered(world, 1, post(ROOM))
    assert acted is not None
    assert acted.refusal is not None
    assert acted.refusal.code == "kicked"


# HTTP sessions.


@pytest.mark.slow
def test_a_room_that_is_posted_again_is_kept(world: World) -> None:
    """The device posts the room at g0, another room at g1, and the first room at g0 again."""
    watcher = watch(world, [1])
    for gateway, room in ((0, ROOM), (1, "room:yard"), (0, ROOM)):
        done(world, gateway, post(room))
        world.run(2_000)
    world.run(60_000)
    assert in_room(watcher) == ["alice"]


@pytest.mark.slow
def test_of_two_posts_at_once_one_holds() -> None:
    """The same post wins in all shards, although a worker has restarted and attachments differ."""
    knobs = Knobs()
    world = World(SimConfig(workers=3, gateways=2, shards=8, knobs=knobs), seed=2)
    world.run(3_000)
    world.kill(W[2], restart_after_ms=500)
    world.run(8_000)
    users = [UserId(f"u{number}") for number in range(10)]
    for user in users:
        for gateway in (1, 0):
            world.act(G[gateway], post("room:a", "room:b", user=user))
            world.run(2)
        world.run(1_000)
    world.run(20_000)
    answer = world.query(0, topics=[], users=list(map(str, users)))
    assert answer is not None
    assert {frame.status for frame in answer.users} == {"online"}


def test_a_withdrawal_works_at_a_gateway_that_has_not_received_the_session(world: World) -> None:
    """The session began a moment earlier at another gateway."""
    place(world, {0: 0, 1: 1})
    world.run(5_000)
    watcher = watch(world, [0])
    done(world, 1, post(ROOM))
    done(world, 0, Withdraw(ALICE, DOOR))
    world.run(10_000)
    assert in_room(watcher) == []


def test_a_post_after_a_goodbye_elsewhere_holds(world: World) -> None:
    """The goodbye reaches the holder after the post."""
    watcher = watch(world, [0])
    done(world, 0, post(ROOM))
    world.run(5_000)
    done(world, 1, Withdraw(ALICE, DOOR))
    done(world, 0, post(ROOM))
    world.run(10_000)
    assert in_room(watcher) == ["alice"]


# Webhooks.


@pytest.mark.slow
def test_a_page_reload_causes_no_notification(webhooks: WebhookWorld) -> None:
    """This holds even if the user's status changed just before."""
    alice = arrive(webhooks, "alice", [0])
    webhooks.run(10_000)
    alice.ask(Set(status="away"))
    webhooks.run(100)
    alice.ask(Set(status="online"))
    webhooks.run(1_600)
    alice.ask(Bye())
    webhooks.run(600)
    arrive(webhooks, "alice", [1])
    webhooks.run(10_000)
    assert [notify.status for _, notify in webhooks.receiver.accepted] == ["online"]


@pytest.mark.slow
def test_a_status_that_keeps_changing_is_eventually_notified(webhooks: WebhookWorld) -> None:
    """Debouncing is bounded: after a while the current status is sent."""
    alice = arrive(webhooks, "alice", [0])
    for number in range(60):
        alice.ask(Set(status=("away", "online")[number % 2]))
        webhooks.run(500)
    assert webhooks.receiver.accepted


@pytest.mark.slow
def test_a_notification_is_recorded_although_the_clock_was_set_back(webhooks: WebhookWorld) -> None:
    """Otherwise the app server would keep that status forever."""
    alice = arrive(webhooks, "alice", [1])
    webhooks.run_until(lambda: bool(webhooks.receiver.accepted), 10_000)
    webhooks.set_clock(W[0], ahead_ms=-10_000)
    webhooks.run(5_000)
    webhooks.set_clock(W[0], ahead_ms=0)
    webhooks.run(20_000)
    alice.ask(Bye())
    webhooks.run(60_000)
    assert webhooks.receiver.statuses() == {"alice": "offline"}


# Zones, last seen, idleness and drained gateways.


@pytest.mark.slow
def test_a_zone_retired_in_only_one_other_zone_does_not_flap() -> None:
    """The zone is alive, and its rows arrive through the third zone."""
    world = World(ClusterConfig(shards=1, knobs=Knobs()), zones=("a", "b", "c"), seed=1)
    world.run(1_000)
    world.relink(*world.processes)
    world.run(5_000)
    watcher = world.client("watcher", gateways=[1])
    watcher.ask(Sub(topics=[ROOM]))
    world.client("bert", gateways=[0], zone="b").ask(Set(topic=ROOM, meta={}))
    world.run(2_000)
    for name in [name for name in world.processes if name.startswith("a/")]:
        cluster = world.directory(ZoneId("a"))
        retired = msgspec.structs.replace(cluster, retired=[ZoneId("b")])
        world._post(world.processes[name], retired)
    world.run(20_000)
    assert (joins(watcher), leaves(watcher)) == (["bert"], [])


@pytest.mark.long
def test_users_of_a_retired_zone_were_last_seen_at_its_last_contact() -> None:
    """The time of the retirement is not used, and does not override a later goodbye."""
    world = World(ClusterConfig(shards=1, knobs=Knobs()), zones=("a", "b"), seed=1, check_every=500)
    world.run(6_000)
    phone = world.client("bert", gateways=[0], zone="b")
    desk = world.client("bert", gateways=[0])
    world.run(2_000)
    for name in [name for name in world.processes if name.startswith("b/")]:
        world.kill(name, restart_after_ms=None)
    phone.vanish()
    world.run(60_000)
    desk.ask(Bye())
    went = world.now.wall
    world.run(600_000)
    world.retire("b")
    world.run(5_000)
    answer = world.query(0, topics=[], users=["bert"])
    assert answer is not None
    (frame,) = answer.users
    assert frame.last_seen is not None
    assert abs(frame.last_seen - went) < 1_000


@pytest.mark.slow
def test_activity_during_the_handshake_clears_away(world: World) -> None:
    """The hello, sent before the activity, reported a long idle time."""
    watcher = watch(world, [0], users=["alice"])
    alice = arrive(world, "alice", [1])
    world.run(610_000)
    assert statuses(watcher, "alice")[-1] == "away"
    world.pause(G[1])
    world.pause(G[0])
    world.drop(alice)
    world.run_until(lambda: alice.machine.phase == "greeting", 20_000)
    world.run(50)
    alice.ask(Patch(topic=ROOM, meta={"typing": True}))
    world.run(50)
    world.resume(G[0])
    world.resume(G[1])
    world.run(30_000)
    assert statuses(watcher, "alice")[-1] == "online"


@pytest.mark.slow
@pytest.mark.parametrize(
    "wish",
    variants(Unset(topic=ROOM), Set(status="online"), Intent(text="on my way")),
    ids=["leave", "status", "intent"],
)
def test_a_request_queued_long_ago_does_not_count_as_recent_activity(
    world: World, wish: ClientMessage
) -> None:
    """The phone has been idle since, and sends the request when its network returns."""
    watcher = watch(world, [0], users=["alice"])
    alice = arrive(world, "alice", [1])
    arrive(world, "alice", [0], device="desktop")
    world.run(20_000)
    alice.reachable = False
    world.drop(alice)
    world.run(1_000)
    alice.ask(wish)
    world.run(700_000)
    assert statuses(watcher, "alice")[-1] == "away"
    alice.reachable = True
    assert world.run_until(lambda: alice.machine.phase == "standing", 120_000)
    world.run(5_000)
    assert statuses(watcher, "alice")[-1] == "away"


def test_a_device_at_a_gateway_without_a_worker_appears_once_the_gateway_reattaches() -> None:
    """Until then no other process has the device's entry, and the user may appear offline."""
    world = small_world(workers=2, gateways=2, knobs=Knobs())
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0], users=["alice"])
    desk = arrive(world, "alice", [0])
    world.run(1_000)
    world.kill(W[1], restart_after_ms=None)
    arrive(world, "alice", [1], device="mobile")
    desk.ask(Bye())
    world.run(100)
    assert statuses(watcher, "alice")[-1] == "offline"
    world.run(4_000)
    assert statuses(watcher, "alice")[-2:] == ["offline", "online"]


@pytest.mark.slow
def test_a_client_of_two_draining_gateways_finds_the_third() -> None:
    """Each draining gateway suggests all the others, including the second draining one."""
    world = small_world(gateways=3, knobs=Knobs())
    world.run(5_000)
    watcher = watch(world, [2])
    arrive(world, "alice", [0])
    world.run(8_000)
    world.drain(G[0])
    world.drain(G[1])
    world.run(40_000)
    assert (in_room(watcher), leaves(watcher)) == (["alice"], [])
