"""Scripted scenarios for the commands of app servers: kicks, intents and HTTP sessions.

Timelines read from left to right; `X` marks a loss or a failure.
"""

import pytest

from presence_actors.core.commands import (
    Choose,
    Command,
    Forget,
    Hide,
    Kick,
    Publish,
    Withdraw,
    http_session_id,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.entries import Meta, entry_ref
from presence_actors.core.events import DrainRequested
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import HTTP_LEASE_MS_MIN
from presence_actors.core.session.interface import SessionEnded
from presence_actors.core.views import HttpSessionsView
from presence_actors.core.vocabulary import Bye, ErrorCode, Intent, Unset, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.phoenix_clients import Guest, GuestWorld
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    in_room,
    joins,
    leaves,
    place,
    small_world,
    statuses,
    watch,
)

ALICE = UserId("alice")
DOOR = http_session_id("door")
LEASE_MS = HTTP_LEASE_MS_MIN


def answered(world: World, gateway: int, command: Command) -> CommandResult | None:
    """Send a command and return its result, or None if none arrives within two seconds."""
    request = world.act(G[gateway], command)
    world.run_until(lambda: request in world.acted, 2_000)
    return world.acted.get(request)


def done(world: World, gateway: int, command: Command) -> WallMs:
    """Send a command, assert that it succeeds, and return the time in its result."""
    acted = answered(world, gateway, command)
    assert acted is not None
    assert acted.refusal is None
    assert acted.at is not None
    return acted.at


def ended(client: Client) -> list[tuple[int, str]]:
    """Return the code and reason of each `SessionEnded` event of a client."""
    return [
        (event.code, event.reason) for _, event in client.told if isinstance(event, SessionEnded)
    ]


def posted(
    meta: Meta | None = None, *, room: str = ROOM, status: str = "online", lease_ms: int = LEASE_MS
) -> Publish:
    """Return a post of alice's HTTP session, a device named "door"."""
    return Publish(ALICE, DOOR, status, "door", {room: meta or {}}, lease_ms)


def test_a_kick_reaches_every_session_of_the_user_behind_whatever_gateway() -> None:
    """The kick goes to one gateway while alice's devices are at two others. Bob is unaffected.

    ```
    app server --kick alice--> g0        alice (desktop) at g1, alice (telephone) at g2
    ```
    """
    world = small_world(gateways=3)
    watcher = watch(world, [0], users=["alice"])
    devices = [arrive(world, "alice", [1]), arrive(world, "alice", [2], device="mobile")]
    bob = arrive(world, "bob", [1])
    done(world, 0, Kick(ALICE, text="take a break"))
    world.run(200)
    assert [ended(device) for device in devices] == [[(4403, "take a break")]] * 2
    assert leaves(watcher) == [("alice", "kicked")] * 2
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE
    assert ended(bob) == []
    assert in_room(watcher) == ["bob"]
    # A kick is not a ban: the user may start a new session.
    arrive(world, "alice", [1])
    assert in_room(watcher) == ["alice", "bob"]
    assert agree(world)


def test_a_kick_crosses_a_healed_partition_and_spares_later_sessions() -> None:
    """The kick is acknowledged on its own side, and the remote holder applies it after the heal.

    Guarantee G10.

    ```
    g0 w0  --kick alice--> ok        heal -- the old session ends
      X    (cut)                     |
    g1 w1  alice has an old session; her phone connects during the partition, and stays
    ```
    """
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [1])
    old = arrive(world, "alice", [1])
    world.run(200)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(100)
    done(world, 0, Kick(ALICE))
    world.run(500)
    new = arrive(world, "alice", [1], device="mobile")
    assert in_room(watcher) == ["alice", "alice"]
    assert ended(old) == []
    world.heal()
    world.run(1_000)
    assert [code for code, _ in ended(old)] == [4403]
    assert ended(new) == []
    assert in_room(watcher) == ["alice"]
    assert leaves(watcher) == [("alice", "kicked")]
    assert agree(world)


def test_a_kick_of_one_session_by_its_ref_leaves_the_others() -> None:
    """The ref names an entry in a room, which is all that an app server can see of a session."""
    world = small_world()
    watcher = watch(world, [0])
    desk = arrive(world, "alice", [0])
    phone = arrive(world, "alice", [1], device="mobile")
    (ref,) = [
        entry.ref for entry in watcher.machine.entries(ROOM).values() if entry.device == "mobile"
    ]
    done(world, 0, Kick(ALICE, ref=ref))
    done(world, 0, Kick(ALICE, ref="0123456789abcdef"))
    world.run(200)
    assert ended(desk) == []
    assert [code for code, _ in ended(phone)] == [4403]
    assert in_room(watcher) == ["alice"]


@pytest.mark.slow
def test_a_kick_by_the_ref_of_a_room_follows_a_session_that_has_left_it_and_moved() -> None:
    world = small_world()
    place(world, {0: 0, 1: 1})
    alice, other = arrive(world, "alice", [1]), arrive(world, "alice", [0], device="mobile")
    world.run(200)
    world.cut([W[0], G[0]], [W[1], G[1]])
    done(world, 0, Kick(ALICE, ref=entry_ref((f"default/{ROOM}", ALICE, alice.machine.session))))
    alice.ask(Unset(topic=ROOM))
    world.run(200)
    alice.route = G[0]
    world.drop(alice)
    world.run(2_000)
    assert world.gateway(0).inspect().connections == 2
    world.heal()
    world.run(1_000)
    assert ([code for code, _ in ended(alice)], ended(other)) == ([4403], [])


@pytest.mark.slow
def test_a_kick_ends_a_session_that_a_fast_clock_dated_in_the_future() -> None:
    """The clock of alice's gateway is ahead of the kicking gateway's, within the drift bound."""
    world = small_world()
    world.set_clock(G[1], ahead_ms=KNOBS.drift_ms_max - 100)
    watcher = watch(world, [0])
    alice = arrive(world, "alice", [1])
    until = done(world, 0, Kick(ALICE))
    world.run(200)
    assert until > world.now_at(G[0]).wall
    assert [code for code, _ in ended(alice)] == [4403]
    assert in_room(watcher) == []


def test_a_kick_survives_the_death_of_the_replica_that_took_it() -> None:
    """The holder is partitioned from that replica, and gets the kick from another one.

    ```
    kick --> g0 --> w0 --gossip--> w1      w0 dies     g1 (attached to w0, cut off) turns to w1
    ```
    """
    world = small_world(workers=3)
    place(world, {0: 0, 1: 0})
    alice = arrive(world, "alice", [1])
    world.cut([G[1]], [W[0]])
    done(world, 0, Kick(ALICE))
    world.run(100)
    assert ended(alice) == []
    world.kill(W[0], restart_after_ms=None)
    world.run(KNOBS.peer_silence_ms + 1_000)
    assert [code for code, _ in ended(alice)] == [4403]


@pytest.mark.slow
@pytest.mark.parametrize("by_ref", [False, True])
def test_a_session_that_was_kicked_does_not_come_back_at_another_gateway(*, by_ref: bool) -> None:
    """The gateway dies before it can deliver the kick, and the client resumes elsewhere.

    A kick by the ref of a room entry matches as soon as the session rejoins that room.
    """
    world = small_world()
    watcher = watch(world, [1])
    alice = arrive(world, "alice", [0, 1])
    (ref,) = [entry.ref for entry in watcher.machine.entries(ROOM).values()]
    world.kill(G[0], restart_after_ms=None)
    done(world, 1, Kick(ALICE, ref=ref if by_ref else None))
    world.run(KNOBS.grace_gateway_ms)
    assert [code for code, _ in ended(alice)] == [4403]
    world.run(ALL_OVER_MS)
    assert in_room(watcher) == []


def test_without_any_replica_nothing_is_acknowledged_and_nothing_is_lost() -> None:
    """The gateway queues the kick and sends it once a replica is reachable."""
    world = small_world()
    alice = arrive(world, "alice", [1])
    world.cut([G[0]], [W[0], W[1]])
    world.run(KNOBS.peer_silence_ms)
    assert answered(world, 0, Kick(ALICE)) is None
    assert ended(alice) == []
    world.heal()
    world.run(3_000)
    assert [code for code, _ in ended(alice)] == [4403]
    assert [acted.refusal for acted in world.acted.values()] == [None]


def test_a_kick_closes_the_channels_of_a_phoenix_client() -> None:
    """`phx_close` keeps a stock client from rejoining automatically."""
    world = GuestWorld()
    alice, bob = Guest(world, "alice", [0]), Guest(world, "bob", [1])
    world.run(300)
    assert bob.there() == {"alice": 1, "bob": 1}
    done(world, 1, Kick(ALICE))
    world.run(300)
    assert alice.closed == [4403]
    assert bob.there() == {"bob": 1}
    assert alice.closed_channels == [ROOM]


@pytest.mark.slow
def test_a_kick_reaches_a_phoenix_client_at_its_next_gateway() -> None:
    """The first gateway dies before it can deliver the kick, and the client rejoins elsewhere."""
    world = GuestWorld()
    alice, bob = Guest(world, "alice", [0, 1]), Guest(world, "bob", [1])
    world.run(300)
    alice.back_ms = 200
    world.kill(G[0], restart_after_ms=None)
    done(world, 1, Kick(ALICE))
    world.run(1_000)
    assert alice.closed_channels == [ROOM]
    assert alice.closed == [4403]
    world.run(ALL_OVER_MS)
    assert bob.there() == {"bob": 1}


def test_an_app_server_sets_the_intent_of_a_user() -> None:
    """Like a user's own intent, it applies to all devices until it expires or is cleared."""
    world = small_world()
    watcher = watch(world, [0], users=["alice"])
    arrive(world, "alice", [1])
    done(world, 0, Choose(ALICE, Intent(status="dnd", text="in class")))
    world.run(200)
    assert statuses(watcher, "alice")[-1] == UserStatus.DND
    done(world, 1, Choose(ALICE, Intent(status="invisible", until=world.now.wall + 1_000)))
    world.run(200)
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE
    assert in_room(watcher) == []
    world.run(1_500)
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    done(world, 0, Choose(ALICE, Intent(status="away")))
    done(world, 0, Choose(ALICE, Intent()))
    world.run(200)
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE


@pytest.mark.slow
def test_posts_keep_a_user_online_until_the_lease_expires() -> None:
    """Posts that change nothing cause no events.

    ```
    door   post -- post -- post -------------------- (no more)
    alice  online ................................... offline, timeout
                           |<-------- lease -------->|
    ```
    """
    world = small_world()
    watcher = watch(world, [0], users=["alice"])
    since = done(world, 1, posted({"open": True}))
    for _ in range(4):
        world.run(LEASE_MS // 2)
        assert done(world, 1, posted({"open": True})) == since
    assert joins(watcher) == ["alice"]
    assert statuses(watcher, "alice")[1:] == [UserStatus.ONLINE]
    world.run(LEASE_MS - 500)
    assert in_room(watcher) == ["alice"]
    world.run(1_000)
    assert leaves(watcher) == [("alice", "timeout")]
    assert statuses(watcher, "alice")[-1] == UserStatus.OFFLINE


def test_a_post_replaces_the_whole_state_of_its_session() -> None:
    """The session leaves rooms that the post omits, and its status and meta are replaced."""
    world = small_world()
    watcher = watch(world, [0], users=["alice"], topics=[ROOM, "room:yard"])
    done(world, 1, posted({"open": True}))
    world.run(200)
    done(world, 1, posted({"open": False}, room="room:yard", status="dnd"))
    world.run(200)
    assert in_room(watcher) == []
    (entry,) = watcher.machine.entries("room:yard").values()
    assert (entry.status, entry.meta, entry.device) == ("dnd", {"open": False}, "door")
    assert leaves(watcher) == [("alice", "left")]


@pytest.mark.slow
def test_posting_to_a_different_gateway_each_time_causes_no_event() -> None:
    """As behind a load balancer: the session moves with each post and keeps its start time."""
    world = small_world(gateways=3)
    watcher = watch(world, [0], users=["alice"])
    since = done(world, 0, posted())
    for turn in range(1, 9):
        world.run(LEASE_MS // 2)
        assert done(world, turn % 3, posted()) == since
    world.run(KNOBS.grace_connection_ms + 200)
    assert joins(watcher) == ["alice"]
    assert leaves(watcher) == []
    held = sum(len(world.gateway(index)._gateway.sessions) for index in range(3))
    assert held == 2  # With the watcher.
    world.run(LEASE_MS)
    assert leaves(watcher) == [("alice", "timeout")]


def test_two_posts_at_the_same_moment_at_two_gateways_do_not_fight() -> None:
    """One gateway yields, the next post decides the holder, and the device appears once."""
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher = watch(world, [0])
    world.cut([W[0], G[0]], [W[1], G[1]])
    done(world, 0, posted())
    done(world, 1, posted())
    world.heal()
    world.run(2_000)
    frames = world.frames_carried
    world.run(500)
    assert world.frames_carried - frames < 100, "the gateways keep refuting each other"
    done(world, 1, posted())
    world.run(500)
    assert in_room(watcher) == ["alice"]
    assert agree(world)


@pytest.mark.slow
def test_a_device_says_goodbye_at_another_gateway_than_it_posted_to() -> None:
    """The holder ends the session, and a repeated withdrawal has no effect."""
    world = small_world()
    watcher = watch(world, [0])
    done(world, 0, posted())
    world.run(200)
    done(world, 1, Withdraw(ALICE, DOOR))
    world.run(300)
    assert leaves(watcher) == [("alice", "left")]
    done(world, 1, Withdraw(ALICE, DOOR))
    done(world, 0, Withdraw(ALICE, http_session_id("never seen")))
    world.run(300)
    done(world, 1, posted())
    world.run(300)
    assert in_room(watcher) == ["alice"]
    done(world, 1, Withdraw(ALICE, DOOR))
    world.run(300)
    assert leaves(watcher) == [("alice", "left")] * 2
    assert agree(world)


@pytest.mark.slow
def test_an_http_session_survives_its_gateway_without_a_leave() -> None:
    """The device posts to another gateway within `grace_gateway_ms`."""
    world = small_world()
    watcher = watch(world, [1], users=["alice"])
    since = done(world, 0, posted())
    world.kill(G[0], restart_after_ms=None)
    world.run(KNOBS.grace_gateway_ms // 2)
    assert done(world, 1, posted()) == since
    world.run(KNOBS.grace_gateway_ms + 1_000)
    assert joins(watcher) == ["alice"]
    assert leaves(watcher) == []
    assert statuses(watcher, "alice")[1:] == ["online", "unreachable", "online"]


@pytest.mark.slow
def test_a_draining_gateway_names_the_longest_lease_until_its_session_moves() -> None:
    world = small_world()

    def awaited() -> HttpSessionsView | None:
        return world.gateway(0).awaited_sessions(world.now_at(G[0]))

    done(world, 0, Publish(ALICE, http_session_id("window"), "online", "window", {}, LEASE_MS))
    since = done(world, 0, posted(lease_ms=3_600_000))
    assert awaited() is None
    world.tell(G[0], DrainRequested("a restart"))
    world.run(100)
    assert awaited() == HttpSessionsView(2, "default", "alice", "door", since + 3_600_000)
    done(world, 1, posted())
    world.run(LEASE_MS + KNOBS.peer_silence_ms)
    assert awaited() is None


def test_every_gateway_refuses_the_posts_of_a_kicked_session() -> None:
    """The device can continue only under another session name."""
    world = small_world()
    watcher = watch(world, [0])
    done(world, 1, posted())
    done(world, 0, Kick(ALICE))
    world.run(300)
    assert leaves(watcher) == [("alice", "kicked")]
    for gateway in (0, 1):
        refused = answered(world, gateway, posted())
        assert refused is not None
        assert refused.refusal is not None
        assert refused.refusal.code is ErrorCode.KICKED
    assert in_room(watcher) == []
    done(
        world, 1, Publish(ALICE, http_session_id("window"), "online", "door", {ROOM: {}}, LEASE_MS)
    )
    world.run(300)
    assert in_room(watcher) == ["alice"]


def test_a_device_without_a_socket_and_one_with_are_two_devices_of_one_user() -> None:
    """The two sessions end independently."""
    world = small_world()
    watcher = watch(world, [0], users=["alice"])
    done(world, 1, posted(status="away"))
    alice = arrive(world, "alice", [1])
    assert statuses(watcher, "alice")[-1] == UserStatus.ONLINE
    alice.ask(Bye())
    world.run(300)
    assert statuses(watcher, "alice")[-1] == UserStatus.AWAY
    assert in_room(watcher) == ["alice"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("abandoned", "later"),
    [
        (Kick(ALICE, revoke=True), posted(lease_ms=60_000)),
        (Withdraw(ALICE, DOOR), posted(lease_ms=60_000)),
        (Forget(ALICE), posted(lease_ms=60_000)),
        (Choose(ALICE, Intent(status="dnd")), Choose(ALICE, Intent(status="invisible"))),
        (Hide(ALICE, [UserId("bob")], hidden=False), Hide(ALICE, [UserId("bob")])),
        (posted(), Withdraw(ALICE, DOOR)),
    ],
    ids=lambda command: type(command).__name__,
)
def test_a_command_that_waited_out_a_stall_undoes_no_later_one(abandoned, later) -> None:
    world = small_world()
    bob = watch(world, [1], users=["alice"], name="bob")
    done(world, 1, posted(lease_ms=60_000))
    world.pause(G[0])
    request = world.act(G[0], abandoned)
    for command in (abandoned, later):
        world.run(2_500)
        done(world, 1, command)
    world.run(500)
    seen = statuses(bob, "alice")[-1]
    world.resume(G[0])
    world.run(3_000)
    assert statuses(bob, "alice")[-1] == seen
    assert world.acted[request].refusal.code is ErrorCode.UNAVAILABLE
    done(world, 0, later)
