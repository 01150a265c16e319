"""What a silence keeps: sessions at their holder, and entries at a client that has moved."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.commands import Hide, Publish, http_session_id
from presence_actors.core.gateway.sessions import registry
from presence_actors.core.limits import HTTP_SESSIONS_PER_USER_MAX
from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.replica.reachability import Reachability
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.vocabulary import Bye, Intent
from presence_actors.lab.sim.promise.judge import Look
from tests.simulation.steering import ROOM, in_room, leaves, statuses
from tests.simulation.test_lost_machines import webhooks
from tests.simulation.test_promise import KNOBS, USERS, cluster, cut_off, looks, sign_in, watcher
from tests.simulation.test_sick_machine import machines

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def unreachable(client) -> list[str]:
    refs, members = client.machine.view(ROOM).unreachable, client.machine.who(ROOM)
    return [user for user, entries in members.items() if any(one.ref in refs for one in entries)]


@pytest.mark.parametrize("away_ms", [0, KNOBS.grace_connection_ms - 700])
def test_a_phone_that_resumes_behind_a_cut_leaves_no_room(away_ms) -> None:
    """Not even if the cut comes too late in the grace period to be noticed by its end."""
    world = cluster(2)
    (phone,), alice = sign_in(world, [0], USERS[:1]), watcher(world, 0)
    phone.route = "a/g1"
    phone.freeze()
    world.drop(phone)
    world.run(away_ms)
    cut_off(world, "a/w1")
    phone.thaw()
    world.run(30_000)
    assert unreachable(alice) == USERS[:1]
    world.heal()
    world.run(20_000)
    assert (leaves(alice), statuses(alice, USERS[0])) == ([], ["online", "unreachable", "online"])


def test_a_vanished_device_leaves_with_the_silence_and_was_last_seen_before() -> None:
    world = cluster(2)
    clients, alice = sign_in(world, [0]), watcher(world, 0)
    cut_off(world, "a/w1")
    lost_at = world.now.wall
    for client in clients:
        client.vanish()
    world.run(30_000)
    assert looks(alice) == {Look.MAYBE_PRESENT}
    world.heal()
    assert world.run_until(lambda: looks(alice) == {Look.ABSENT}, 3_000)
    assert all(one.last_seen <= lost_at for one in alice.machine.statuses.values())


def test_a_setting_limits_how_long_a_silence_keeps_a_session() -> None:
    world = cluster(2, knobs=Knobs(grace_silence_ms=10_000))
    (phone,), alice = sign_in(world, [0], USERS[:1]), watcher(world, 0)
    cut_off(world, "a/w1")
    phone.vanish()
    assert not world.run_until(lambda: leaves(alice), 24_000)
    assert world.run_until(lambda: leaves(alice), 2_000)


def test_kept_sessions_neither_fill_a_gateway_nor_lock_their_user_out(monkeypatch) -> None:
    monkeypatch.setattr(registry, "KEPT_SESSIONS_MAX", 20)
    world = cluster(1, zones="ab")
    cut_off(world, "b/")
    for turn in "xy":
        names = [http_session_id(f"{turn}{one}") for one in range(HTTP_SESSIONS_PER_USER_MAX)]
        posts = [
            world.act("a/g0", Publish("ann", one, "online", "door", {}, 5_000)) for one in names
        ]
        world.run(7_000)
        assert not any(world.acted[one].refusal for one in posts)
        assert world.gateway(0).inspect().sessions == registry.KEPT_SESSIONS_PER_USER_MAX
    for client in sign_in(world, [0]):
        client.vanish()
    world.run(17_000)
    assert world.gateway(0).inspect().sessions == 20


def test_kept_sessions_hold_up_no_rolling_restart_and_outlast_it() -> None:
    world = cluster(2, zones="ab")
    (phone,), alice = sign_in(world, [0], USERS[:1]), watcher(world)
    cut_off(world, "b/")
    phone.vanish()
    world.rollout().restart()
    assert world.run_until(lambda: world.rollout().step is None, 90_000)
    assert unreachable(alice) == USERS[:1]


@pytest.mark.long
@pytest.mark.parametrize("dead", [["a/w2"], ["a/w1", "a/w2"]], ids=["a node", "a whole shard"])
def test_a_rolling_restart_does_not_begin_a_wait_again_that_is_running_out(dead) -> None:
    """The phone may be on its way back from a gateway that died just after it had vanished."""
    # Without the overlap, so that the wait lasts well into the restart.
    world = cluster(knobs=Knobs(grace_gateway_ms=KNOBS.lost_grace_ms))
    (phone,), alice = sign_in(world, [0], USERS[:1]), watcher(world, 3)
    world.drop(phone)
    phone.vanish()
    for name in dead:
        world.kill(name, restart_after_ms=5_000)
    world.run(60_000)
    assert statuses(alice, USERS[0])[-1] == "unreachable"
    world.rollout().restart()
    world.run(KNOBS.lost_grace_ms + 15_000 - 60_000)
    assert looks(alice) == {Look.ABSENT}
    assert world.run_until(lambda: world.rollout().step is None, 120_000)


@pytest.mark.long
def test_a_shard_that_moves_while_it_awaits_clients_marks_no_user_of_another() -> None:
    world = cluster()
    alice = watcher(world, 3)
    for name in ("a/w1", "a/w2"):
        world.kill(name, restart_after_ms=5_000)
    world.run(60_000)
    world.rollout().restart()
    assert not world.run_until(lambda: alice.machine.status(USERS[0]).as_of is not None, 30_000)


def test_a_watcher_that_crosses_a_cut_doubts_the_entries_that_its_new_gateway_lacks() -> None:
    world = cluster(2)
    alice = watcher(world, 0)
    sign_in(world, [1], USERS[:1])
    cut_off(world, "a/w1")
    world.run(5_000)
    _, leaving = sign_in(world, [0], USERS[1:3])
    alice.route = "a/g1"
    world.drop(alice)
    world.run(3_000)
    leaving.ask(Bye())
    assert (in_room(alice), unreachable(alice)) == (USERS[:3], USERS[1:3])
    world.heal()
    world.run(6_000)
    assert (in_room(alice), alice.machine.view(ROOM).quality) == (USERS[:2], "complete")


def test_a_starting_room_shows_who_is_back_and_doubts_the_rest() -> None:
    world = cluster(2)
    (gone, *_), alice = sign_in(world, [0], USERS[:3]), watcher(world)
    for name in ("a/w0", "a/w1"):
        world.kill(name, restart_after_ms=3_000)
    gone.vanish()
    world.run(25_000)
    sign_in(world, [0], USERS[3:4])
    assert alice.machine.view(ROOM).quality == "starting"
    assert (in_room(alice), unreachable(alice)) == (USERS[:4], USERS[:1])
    world.act("a/g0", Hide(USERS[1], ["alice"]))
    world.run(1_000)
    assert leaves(alice) == [(USERS[1], "left")]
    assert world.run_until(lambda: alice.machine.view(ROOM).quality == "complete", 60_000)
    assert in_room(alice) == USERS[2:4]


def test_a_watcher_of_a_starting_room_is_not_set_back_by_a_gateway_that_lags() -> None:
    world = cluster(2)
    (page,) = sign_in(world, [0], USERS[:1])
    for name in ("a/w0", "a/w1"):
        world.kill(name, restart_after_ms=3_000)
    page.route = "a/g0"
    world.run(25_000)
    alice = watcher(world, 0)
    cut_off(world, "a/w1")
    page.ask(Bye())
    world.run(300)
    alice.route = "a/g1"
    world.drop(alice)
    world.run(2_500)
    assert (alice.link[0], alice.machine.view(ROOM).quality) == ("a/g1", "starting")
    assert (leaves(alice), in_room(alice)) == ([(USERS[0], "left")], [])


@pytest.mark.parametrize("returns", [True, False])
def test_after_a_restart_one_device_s_goodbye_waits_for_the_other_device(returns) -> None:
    world = machines(2)
    hooks, (page, phone) = webhooks(world), sign_in(world, [0], USERS[:1] * 2)
    world.run(10_000)
    phone.freeze()
    for name in ("a/w0", "a/w1"):
        world.kill(name, restart_after_ms=3_000)
    world.run(20_000)
    for request in (Intent(status="dnd"), Bye()):
        page.ask(request)
        world.run(10_000)
    if returns:
        phone.thaw()
    world.run(50_000)
    assert [status for _, status, _ in hooks] == ["online", "dnd", *["offline"] * (not returns)]


def test_a_goodbye_outlasts_replicas_that_took_it_but_never_sent_it_back(monkeypatch) -> None:
    world = cluster(3)
    shard = shard_of(f"default/{ROOM}", shards=4)
    (index,) = (one for one in range(3) if world.worker(one).replica(shard) is None)
    clients, alice = sign_in(world, [index]), watcher(world, index)
    with monkeypatch.context() as patch:
        patch.setattr(AttachedGateway, "may_send", False)
        for client in clients:
            client.ask(Bye())
        world.run(800)
        for other in sorted({0, 1, 2} - {index}):
            world.kill(f"a/w{other}", restart_after_ms=2_000)
    world.run(15_000)
    assert in_room(alice) == []


def test_clients_that_gave_up_on_a_starved_zone_get_time_for_their_backoff() -> None:
    world = cluster(3)
    (slow, gone), alice = sign_in(world, [0], USERS[:2]), watcher(world)
    slow.freeze()
    world.drop(slow)
    gone.vanish()
    for _ in range(10):
        world.stall(2_000)
        world.run(100)
    world.run(50_000)
    slow.thaw()
    world.run(30_000)
    assert leaves(alice) == [(USERS[1], "timeout")]


def test_a_replica_that_got_rows_but_no_reports_vouches_for_no_silent_gateway(monkeypatch) -> None:
    world = cluster(3)
    shard = shard_of(f"default/{ROOM}", shards=4)
    (lost,) = (one for one in range(3) if world.worker(one).replica(shard) is None)
    index = (lost + 1) % 3
    sign_in(world, [lost])
    cut_off(world, f"a/w{lost}")
    world.run(6_000)
    world.kill(f"a/w{index}", restart_after_ms=100)
    monkeypatch.setattr(Reachability, "note_promise", lambda *_: None)
    world.run(600)
    context = world.worker(index).replica(shard)._context
    assert world.run_until(lambda: context.reach.ready, 5_000)
    assert f"a/g{lost}" in context.reach.hiding


def test_a_phone_that_moved_behind_a_cut_gets_time_to_notice_that_its_gateway_has_died() -> None:
    """A page that has said goodbye does not, so that an app can act on it soon."""
    world = cluster(3)
    (phone, page), alice = sign_in(world, [1], USERS[:2]), watcher(world)
    cut_off(world, "a/w2")
    phone.route = "a/g2"
    world.drop(phone)
    world.say(page, '{"type":"bye","linger_ms":15000}', bye=False)
    world.after(50, page.vanish)
    world.run(15_000)
    phone.freeze()
    phone.route = None
    world.kill("a/w2", restart_after_ms=None)
    world.run(30_000)
    assert alice.machine.status(USERS[1]).certain
    phone.thaw()
    world.run(15_000)
    assert (leaves(alice), unreachable(alice)) == ([(USERS[1], "left")], [])
