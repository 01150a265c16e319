"""Limits on the age of records, and ephemeral users."""

import msgspec
import pytest

from presence_actors.config import AbuseLimits
from presence_actors.core.commands import Choose, Hide, Publish
from presence_actors.core.events import ActRequested, TokenRenewed
from presence_actors.core.messages import DURABLE, GossipDelta
from presence_actors.core.replica.records import retention
from presence_actors.core.vocabulary import Bye, Identity, Intent, StatusFrame, Sub
from presence_actors.lab.sim.cluster import world as world_module
from presence_actors.lab.sim.cluster.world import World
from tests.simulation import test_forgetting
from tests.simulation.short_knobs import ALL_OVER_MS, HORIZON_KNOBS
from tests.simulation.steering import G, W, arrive, asks, leaves, status_frames, watch
from tests.simulation.test_disks import SAVED_MS, choose, restart, shown, texts
from tests.simulation.test_forgetting import act, backup, restore, traces

pytestmark = pytest.mark.simulation

KEPT_MS = HORIZON_KNOBS.horizon_ms
UNLIMITED = msgspec.structs.replace(HORIZON_KNOBS, webhook_debounce_ms=100)
LIMITED = msgspec.structs.replace(UNLIMITED, last_seen_ms=KEPT_MS, ended_intent_ms=KEPT_MS)
#: The time in which a connected cluster removes an expired record from its files.
DROP_MS = LIMITED.lost_grace_ms + KEPT_MS // 4 + SAVED_MS
GONE_MS = KEPT_MS + LIMITED.unreachable_ms_max + DROP_MS


@pytest.fixture(autouse=True)
def guests_are_ephemeral(monkeypatch) -> None:
    monkeypatch.setattr(
        world_module,
        "Identity",
        lambda ns, user, **claims: Identity(ns, user, ephemeral="guest" in user, **claims),
    )


def started(knobs=LIMITED, **options) -> World:
    return test_forgetting.started(knobs=knobs, shards=1, **options)


def never_seen(user: str) -> StatusFrame:
    return StatusFrame(user=user, status="offline")


def pay_a_visit(world: World, user: str) -> None:
    client = arrive(world, user, [1])
    asks(world, client, Intent(status="dnd", text="lunch", until=world.now.wall + 500))
    asks(world, client, Bye(), within_ms=SAVED_MS)


@pytest.mark.slow
def test_expired_records_leave_all_zones_and_no_file_or_backup_brings_them_back() -> None:
    world = started(zones=("a", "b"))
    pay_a_visit(world, "alice")
    choose(world, ["bob"], "lasting")
    world.run(KEPT_MS - 2 * SAVED_MS)
    assert traces(world, "alice") == {"intent", "last_seen", "told"}
    old_file, old_backup, world.webhooks = world.disks.files[W[1]].copy(), backup(world), []
    world.run(GONE_MS - KEPT_MS)
    assert traces(world, "alice") == set()
    restore(world, old_backup)
    assert traces(world, "alice") == set()
    world.disks.replace(W[1], old_file)
    restart(world)
    assert shown(world, ["alice"])[0].last_seen is None
    world.run(DROP_MS)
    assert (traces(world, "alice"), texts(world, ["bob"])) == (set(), {"lasting"})
    assert world.webhooks == []


@pytest.mark.slow
def test_by_default_records_are_kept_and_a_later_limit_drops_them_in_steps(monkeypatch) -> None:
    monkeypatch.setattr(retention, "_STEP_ROWS", 1)
    world = started(UNLIMITED)
    pay_a_visit(world, "alice")
    world.stall(3_650 * 86_400_000)
    restart(world)
    world.run(DROP_MS)
    assert traces(world, "alice") == {"intent", "last_seen", "told"}
    restart(world, knobs=LIMITED, shards=1)
    records, sizes = world.worker(0).replica(0).maps()[DURABLE], set()
    assert world.run_until(lambda: sizes.add(len(records)) or not len(records), 2 * DROP_MS)
    assert sizes >= {2, 1, 0}


@pytest.mark.slow
def test_s_invis_last_seen_expires_alike_for_absent_invisible_and_blocking_users() -> None:
    world, users = started(), ["absent", "invisible", "blocking"]
    bob = watch(world, [0], name="bob", users=users, topics=[])
    absent, invisible, _ = (arrive(world, user, [1]) for user in users)
    absent.ask(Bye())
    invisible.ask(Intent(status="invisible"))
    act(world, Hide("blocking", ["bob"]))
    world.run(KEPT_MS - 200)
    assert all(bob.machine.statuses[user].last_seen for user in users)
    told = len(bob.told)
    for span_ms in (400, GONE_MS - KEPT_MS):
        world.run(span_ms)
        for user in users:
            assert [*status_frames(bob, user, after=told)] == [never_seen(user)]
    assert shown(world, users[:2]) == [*map(never_seen, users[:2])]


@pytest.mark.slow
@pytest.mark.parametrize("apart", [W[1], G[0]])
def test_a_server_that_was_cut_off_for_longer_than_the_limit_revives_no_intent(apart) -> None:
    world = started(workers=2, gateways=2)
    bob = watch(world, [0], users=["alice"], topics=[])
    choose(world, ["alice"], "old")
    world.cut([apart], [name for name in world.processes if name != apart])
    world.run(1_000)
    choose(world, ["alice"], "", status="", gateway=1)
    world.run(GONE_MS)
    world.heal()
    world.run(1_500)
    world.run(2 * world.config.knobs.unreachable_after_ms)  # The mark outlasts so long a cut.
    assert bob.machine.statuses["alice"] == never_seen("alice")
    bob.ask(Bye())
    world.run(DROP_MS)
    assert traces(world, "alice") == set()


@pytest.mark.slow
def test_an_ended_intent_is_kept_for_a_peer_that_is_in_contact_but_lacks_it(monkeypatch) -> None:
    world = started()
    choose(world, ["alice"], "old")
    send = world._send

    def lose_records(sender, to, messages) -> None:
        kept = [one for one in messages if not isinstance(one, GossipDelta) or one.map != DURABLE]
        send(sender, to, kept)

    monkeypatch.setattr(world, "_send", lose_records)
    world.act(G[0], Choose("alice", Intent()))
    world.run(GONE_MS)
    monkeypatch.setattr(world, "_send", send)
    world.run(2 * DROP_MS)
    assert traces(world, "alice") == set()


@pytest.mark.slow
def test_no_old_file_backup_or_device_revives_an_intent_or_reveals_a_user() -> None:
    world, users = started(), ["alice", "carol", "dave"]
    phone = arrive(world, "alice", [0])
    asks(world, phone, Intent(status="dnd", text="old"))
    choose(world, ["carol", "dave"], "old", status="invisible")
    choose(world, ["bob"], "lasting")
    world.run(SAVED_MS)
    old_file = world.disks.files[W[1]].copy()
    choose(world, ["alice"], "", status="")
    act(world, Choose("carol", Intent(status="dnd", text="secret", until=world.now.wall + 100)))
    world.run(GONE_MS)
    intents = {row.key[1]: row.value for row in backup(world) if row.key[2] == "intent"}
    assert (sorted(intents), b"secret" in intents["carol"]) == (["bob", "carol", "dave"], False)
    records, outdated = retention.records_to_restore(
        old_file.read(), world.now.wall, ended_intent_ms=KEPT_MS
    )
    assert ({r.key[1] for r in records if r.key[2] == "intent"}, outdated) == ({*users[1:]}, 2)
    arrive(world, "carol", [0]), arrive(world, "dave", [0])
    old_file.roll = world.disks.files[W[1]].roll  # Otherwise it would wait for an operator.
    world.disks.replace(W[1], old_file)
    for _ in range(2):
        restart(world)
        world.run(max(SAVED_MS, LIMITED.returns_ms(0)))
        assert [frame.status for frame in shown(world, users)] == ["online", "online", "offline"]
    for worker in map(world.worker, (0, 1)):
        kinds = [row.key[1:] for row in worker.replica(0).maps()[DURABLE].all_rows()]
        assert (("bob", "intent") in kinds, ("alice", "intent") in kinds) == (True, False)


@pytest.mark.slow
def test_a_webhook_record_stays_until_its_offline_is_accepted() -> None:
    world = started()
    alice, accept = arrive(world, "alice", [0]), world.notified
    world.run(500)
    world.notified = None
    asks(world, alice, Bye(), within_ms=KEPT_MS + DROP_MS)
    world.notified = accept
    assert world.run_until(lambda: ("alice", "offline") in world.webhooks, 30_000)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["left", "gateway_lost", "crash"])
def test_an_ephemeral_user_leaves_no_record(end: str) -> None:
    world = started(UNLIMITED)
    bob, guest = watch(world, [0], name="bob"), arrive(world, "guest", [1])
    assert asks(world, guest, Intent(status="dnd"), within_ms=SAVED_MS).code == "forbidden"
    assert traces(world, "guest") == {"told"}
    if end == "left":
        guest.ask(Bye())
    elif end == "gateway_lost":
        guest.freeze()
        world.kill(G[1], restart_after_ms=100)
    else:
        guest.freeze()
        restart(world)
    assert world.run_until(lambda: ("guest", "offline") in world.webhooks, ALL_OVER_MS)
    assert end == "crash" or leaves(bob) == [("guest", end)]
    assert (traces(world, "guest"), shown(world, ["guest"])) == ({"told"}, [never_seen("guest")])
    world.run(KEPT_MS + DROP_MS)
    assert traces(world, "guest") == set()
    assert [status for user, status in world.webhooks if user == "guest"] == ["online", "offline"]


@pytest.mark.slow
def test_s_invis_a_hidden_ephemeral_user_looks_like_one_that_left() -> None:
    world, users = started(UNLIMITED), ["guest0", "guest1", "guest2"]
    bob = watch(world, [0], name="bob", users=users)
    leaving, _, _ = (arrive(world, user, [1]) for user in users)
    leaving.ask(Bye())
    act(world, Hide("guest1", ["bob"]))
    choose(world, ["guest2"], "", status="invisible")
    assert [bob.machine.statuses[user] for user in users] == [*map(never_seen, users)]


@pytest.mark.slow
def test_the_newest_token_decides_whether_a_session_leaves_a_record() -> None:
    world = started(UNLIMITED, webhook="")
    guest = arrive(world, "guest", [1])
    world.tell(G[1], TokenRenewed(guest.link[1], Identity("default", "guest")))
    beat, token = (
        Publish("tv", "s", "online", "tv", {}, 500),
        Identity("default", "tv", ephemeral=True),
    )
    world.tell(G[1], ActRequested(0, "default", beat, identity=token))
    asks(world, guest, Bye())
    assert shown(world, ["tv"])[0].status == "online"
    world.run(SAVED_MS)
    assert (traces(world, "guest"), traces(world, "tv")) == ({"last_seen"}, set())


@pytest.mark.slow
def test_an_ephemeral_user_gets_no_new_quota_by_reconnecting() -> None:
    world = started(UNLIMITED, limits=AbuseLimits(user_watched=2))
    asks(world, watch(world, [0], name="guest", users=["a", "b"]), Bye())
    assert asks(world, arrive(world, "guest", [0]), Sub(users=["c"])).code == "too_many"
