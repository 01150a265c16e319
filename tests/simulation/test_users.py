"""One user on many devices: choices, posts, kicks and webhooks where two things cross.

All of these were found on 2026-12-21, by a second reader with small random worlds.
"""

from __future__ import annotations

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
from presence_actors.sim.network import Network
from presence_actors.sim.world import World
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
from tests.simulation.test_notifications import NoticeWorld

pytestmark = pytest.mark.simulation


@pytest.fixture
def world() -> World:
    """With the times of a real cluster."""
    world = small_world(knobs=Knobs())
    world.run(3_000)
    return world


@pytest.fixture
def notices(monkeypatch: pytest.MonkeyPatch) -> NoticeWorld:
    """The same with an app server that hears of people."""
    monkeypatch.setattr(test_notifications, "KNOBS", Knobs())
    monkeypatch.setattr(test_notifications, "DEBOUNCE_MS", 2_000)
    world = NoticeWorld()
    world.run(5_000)
    return world


def post(*rooms: str, user: UserId = ALICE) -> Publish:
    """A device without a socket says that it is in these rooms, for an hour."""
    return Publish(user, DOOR, "online", "door", {room: {} for room in rooms}, 3_600_000)


# Choices.


def test_who_became_invisible_while_an_older_choice_waited_here_is_seen_nowhere(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gateway heard of it while its own was pending, which replicas then refused."""
    honest = Network.arrivals
    monkeypatch.setattr(Network, "arrivals", lambda *given: [at + 4 for at in honest(*given)])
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


def test_a_choice_that_was_made_without_a_network_yields_to_a_later_one(world: World) -> None:
    """It comes last, and says how old it is."""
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


def test_the_reason_of_an_end_says_nothing_of_a_visit_that_was_hidden(world: World) -> None:
    """Nor of a kick that found nobody."""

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


def test_who_kicks_one_tab_ends_no_other_one_that_moves_later() -> None:
    """The slot of the kicked one stays free."""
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


def test_a_kicked_device_does_not_post_again_though_its_gateway_died(world: World) -> None:
    """The replica ends it in the holder's place, and keeps the reason."""
    done(world, 0, post(ROOM))
    world.run(1_000)
    world.kill(G[0], restart_after_ms=5_000)
    done(world, 1, Kick(ALICE))
    world.run(40_000)
    acted = answered(world, 1, post(ROOM))
    assert acted is not None
    assert acted.refusal is not None
    assert acted.refusal.code == "kicked"


# Devices that post.


def test_a_room_that_is_posted_again_is_kept(world: World) -> None:
    """It was posted here, then another one elsewhere, then this one here."""
    watcher = watch(world, [1])
    for gateway, room in ((0, ROOM), (1, "room:yard"), (0, ROOM)):
        done(world, gateway, post(room))
        world.run(2_000)
    world.run(60_000)
    assert in_room(watcher) == ["alice"]


def test_of_two_posts_at_once_one_holds() -> None:
    """In all shards the same, though a worker has restarted and attachments differ."""
    knobs = Knobs()
    world = World(ClusterConfig(workers=3, gateways=2, shards=8, knobs=knobs), seed=2)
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


def test_a_goodbye_at_a_gateway_that_has_not_heard_of_the_device_is_heard(world: World) -> None:
    """It came a moment ago, elsewhere."""
    place(world, {0: 0, 1: 1})
    world.run(5_000)
    watcher = watch(world, [0])
    done(world, 1, post(ROOM))
    done(world, 0, Withdraw(ALICE, DOOR))
    world.run(10_000)
    assert in_room(watcher) == []


def test_a_post_after_a_goodbye_elsewhere_holds(world: World) -> None:
    """Though the goodbye arrives after it."""
    watcher = watch(world, [0])
    done(world, 0, post(ROOM))
    world.run(5_000)
    done(world, 1, Withdraw(ALICE, DOOR))
    done(world, 0, post(ROOM))
    world.run(10_000)
    assert in_room(watcher) == ["alice"]


# Webhooks.


def test_a_page_that_is_loaded_again_is_no_news_for_an_app_server(notices: NoticeWorld) -> None:
    """Whatever its user did just before."""
    alice = arrive(notices, "alice", [0])
    notices.run(10_000)
    alice.ask(Set(status="away"))
    notices.run(100)
    alice.ask(Set(status="online"))
    notices.run(1_600)
    alice.ask(Bye())
    notices.run(600)
    arrive(notices, "alice", [1])
    notices.run(10_000)
    assert [notice.status for _, notice in notices.receiver.heard] == ["online"]


def test_an_app_server_hears_of_somebody_who_never_rests(notices: NoticeWorld) -> None:
    """After a while, of whatever is shown then."""
    alice = arrive(notices, "alice", [0])
    for number in range(60):
        alice.ask(Set(status=("away", "online")[number % 2]))
        notices.run(500)
    assert notices.receiver.heard


def test_what_was_told_is_noted_though_the_clock_was_set_back(notices: NoticeWorld) -> None:
    """Else the app server would believe it for good."""
    alice = arrive(notices, "alice", [1])
    notices.run_until(lambda: bool(notices.receiver.heard), 10_000)
    notices.set_clock(W[0], ahead_ms=-10_000)
    notices.run(5_000)
    notices.set_clock(W[0], ahead_ms=0)
    notices.run(20_000)
    alice.ask(Bye())
    notices.run(60_000)
    assert notices.receiver.believes() == {"alice": "offline"}


# Zones, last seen, idleness, gateways that go.


def test_a_zone_that_is_retired_in_one_other_only_does_not_come_and_go() -> None:
    """It lives, and is heard by way of the third."""
    world = World(ClusterConfig(shards=1, knobs=Knobs()), zones=("a", "b", "c"), seed=1)
    world.run(1_000)
    world.relink(*world.processes)
    world.run(5_000)
    watcher = world.client("watcher", gateways=[1])
    watcher.ask(Sub(topics=[ROOM]))
    world.client("bert", gateways=[0], zone="b").ask(Set(topic=ROOM, meta={}))
    world.run(2_000)
    for name in [name for name in world.processes if name.startswith("a/")]:
        cluster = world._cluster(ZoneId("a"))
        retired = msgspec.structs.replace(cluster, retired=[ZoneId("b")])
        world._post(world.processes[name], retired)
    world.run(20_000)
    assert (joins(watcher), leaves(watcher)) == (["bert"], [])


def test_who_was_at_a_zone_that_is_retired_was_last_seen_when_that_was_heard() -> None:
    """And not when an operator got round to it; nor does that undo a later goodbye."""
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


def test_who_does_something_while_a_gateway_greets_is_not_away(world: World) -> None:
    """The hello said that nobody had used the device for long."""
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


@pytest.mark.parametrize(
    "wish",
    [Unset(topic=ROOM), Set(status="online"), Intent(text="on my way")],
    ids=["leave", "status", "choice"],
)
def test_what_was_wished_without_a_network_long_ago_is_no_use_now(
    world: World, wish: ClientMessage
) -> None:
    """The telephone lay in a drawer since, and tells it when it is back in a network."""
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


def test_who_comes_to_a_gateway_that_has_just_lost_its_home_is_known_when_it_has_another() -> None:
    """Until then nobody else can know of the device, and the user may be offline (seed 2535)."""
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


def test_who_is_sent_away_twice_finds_the_third_gateway() -> None:
    """Each of the two names the others, among them the one that is going, too."""
    world = small_world(gateways=3, knobs=Knobs())
    world.run(5_000)
    watcher = watch(world, [2])
    arrive(world, "alice", [0])
    world.run(8_000)
    world.drain(G[0])
    world.drain(G[1])
    world.run(40_000)
    assert (in_room(watcher), leaves(watcher)) == (["alice"], [])
