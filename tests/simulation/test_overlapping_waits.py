"""After a lost machine, the wait for a punctual client overlaps with the lease.

With the defaults, the machine is found dead after 22 s. A punctual client is given up 55 s later,
and a slow one 75 s later.
"""

import pytest
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.commands import Publish, http_session_id
from presence_actors.core.events import ClientSent, GuestConnected, SocketAnswered
from presence_actors.core.gateway.upstream.beats import Beats
from presence_actors.core.ids import ConnectionId
from presence_actors.core.session.connection import Handshake
from presence_actors.core.vocabulary import DORMANT_CAP, Identity, Ping, Set
from presence_actors.lab.sim.cluster.world import Client, World
from tests.simulation.steering import ROOM, in_room, leaves, status_frames
from tests.simulation.test_promise import KNOBS, USERS, cluster, cut_off, sign_in, watcher

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

TIMES = {
    "default": KNOBS,
    "tuned": Knobs(lease_ms=9_000, heartbeat_ms=15_000, client_lease_ms=35_000),
    "quick": Knobs.quick(),
}
all_times = pytest.mark.parametrize("knobs", TIMES.values(), ids=TIMES)
PUNCTUAL, SLOW = USERS[:2]


def notice_ms(knobs: Knobs) -> int:
    """Return by when docs/protocol.md asks a client to try another gateway."""
    return knobs.heartbeat_ms + 3 * min(5_000, knobs.client_lease_ms // 4)


def power_off(world: World) -> None:
    """Lose the first machine, without closing a connection."""
    world.processes["a/g0"].clients.clear()
    world.kill("a/w0", restart_after_ms=None)


def gone(alice: Client) -> set[str]:
    """Return who has ever been certainly offline after being online, or has left the room."""
    found = {user for user, _ in leaves(alice)}
    for user in USERS:
        frames = [*status_frames(alice, user)]
        if frames[0].status != "offline":
            found.update(user for one in frames if one.status == "offline" and one.certain)
    return found


def cut_then_lose(world: World, knobs: Knobs) -> None:
    """Cut the first machine off, and let it serve until just before its lease ends."""
    cut_off(world, "a/w0")
    world.run(knobs.lease_ms - 1_000)
    assert world.processes["a/g0"].clients
    power_off(world)


@all_times
def test_cut_then_lost_gives_up_nobody_who_takes_all_the_time_of_the_protocol(knobs) -> None:
    world = cluster(knobs=knobs)
    clients, alice = sign_in(world, [0]), watcher(world)
    cut_then_lose(world, knobs)
    for client in clients:
        client.freeze()
    world.run(notice_ms(knobs) + knobs.grace_connection_ms - 500)
    for client in clients:
        client.route = "a/g1"
        client.thaw()
        client.lose(client.link[1], 1006, "no pong")
    world.run(knobs.lost_grace_ms)
    assert (gone(alice), sorted(in_room(alice))) == (set(), sorted(USERS))


@all_times
def test_the_python_client_notices_and_returns_as_soon_as_the_protocol_asks(knobs) -> None:
    world = cluster(knobs=knobs)
    clients = sign_in(world, [0], [f"user{number}" for number in range(40)])
    for client in clients:
        client.ask(Set(topic=ROOM, meta={"last": "word"}))
    world.run(100)
    power_off(world)
    world.run(notice_ms(knobs) + 100)
    assert all(
        any(client in one.clients.values() for one in world.processes.values())
        for client in clients
    )


def stock_client(world: World, _: Client) -> None:
    """Phoenix and Supabase clients are the same to a gateway."""
    event = GuestConnected(ConnectionId(10**6), Identity("default", SLOW), "6d0f", "web", ROOM, {})
    world.tell("a/g0", event)
    world.tell("a/g0", ClientSent(event.connection, Set(topic=ROOM, meta={})))


def http_session(world: World, _: Client) -> None:
    world.act(
        "a/g0", Publish(SLOW, http_session_id("phone"), "online", "mobile", {ROOM: {}}, 60_000)
    )


def dormant_by_its_socket(world: World, phone: Client) -> None:
    world.tell("a/g0", SocketAnswered(phone.link[1]))


def dormant_by_its_word(world: World, phone: Client) -> None:
    world.tell("a/g0", ClientSent(phone.link[1], Ping(dormant=True)))


@pytest.fixture
def may_be_dormant(monkeypatch) -> None:
    """Give all clients the capability, as the JavaScript client has it."""
    hello = Handshake.hello

    def with_capability(*args, **kwargs):
        usual = hello(*args, **kwargs)
        return replace(usual, caps=[*usual.caps, DORMANT_CAP])

    monkeypatch.setattr(Handshake, "hello", with_capability)


@pytest.mark.usefixtures("may_be_dormant")
@pytest.mark.parametrize(
    "arrive", [stock_client, http_session, dormant_by_its_socket, dormant_by_its_word]
)
def test_a_slow_client_keeps_its_whole_wait_beside_a_punctual_one(arrive) -> None:
    world = cluster()
    is_native = arrive in (dormant_by_its_socket, dormant_by_its_word)
    clients = sign_in(world, [0], USERS[: 1 + is_native])
    arrive(world, clients[-1])
    world.run(1_000)
    alice = watcher(world)
    for client in clients:
        client.vanish()
    power_off(world)
    world.run(KNOBS.lost_grace_ms)
    assert gone(alice) == set()
    world.run(4_000)
    assert (gone(alice), alice.machine.statuses[PUNCTUAL].certain) == ({PUNCTUAL}, True)
    world.run(KNOBS.lease_ms - 4_000)
    assert (gone(alice), in_room(alice)) == ({PUNCTUAL}, [SLOW])
    world.run(4_000)
    assert gone(alice) == {PUNCTUAL, SLOW}


@pytest.mark.usefixtures("may_be_dormant")
def test_a_client_that_may_have_moved_to_the_lost_machine_waits_by_its_kind() -> None:
    world = cluster()
    clients, alice = sign_in(world, [2], [PUNCTUAL, SLOW]), watcher(world)
    world.tell("a/g2", SocketAnswered(clients[1].link[1]))
    for client in clients:
        world.drop(client)
        client.vanish()
    power_off(world)
    world.run(KNOBS.lost_grace_ms)
    assert gone(alice) == set()
    world.run(4_000)
    assert gone(alice) == {PUNCTUAL}
    world.run(KNOBS.lease_ms - 4_000)
    assert gone(alice) == {PUNCTUAL}
    world.run(4_000)
    assert gone(alice) == {PUNCTUAL, SLOW}


def test_all_clients_of_a_gateway_that_flags_no_slow_ones_keep_the_whole_wait(monkeypatch) -> None:
    """Such is one of release 0.5.0, during a rolling restart."""
    beat = Beats.beat
    monkeypatch.setattr(Beats, "beat", lambda *args: replace(beat(*args), flags_slow=False))
    world = cluster()
    clients, alice = sign_in(world, [0]), watcher(world)
    for client in clients:
        client.vanish()
    power_off(world)
    world.run(KNOBS.lease_ms + KNOBS.lost_grace_ms)
    assert gone(alice) == set()
    world.run(4_000)
    assert gone(alice) == set(USERS)
