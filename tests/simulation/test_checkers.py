"""Tests that each checker passes in a healthy world and reports a broken one."""

import msgspec
import pytest

from crdt import LWWMap, Origin, Rows, Stamp, VersionVector
from crdt.columnar_map import ColumnarMap
from crdt.table.merging import Had
from presence_actors.core.entries import entry_ref
from presence_actors.core.ids import NodeName, UserId, name_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import PRESENCE, GossipDelta, PeerMessage
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.peers import repair
from presence_actors.core.session.interface import UpdateHappened, ViewHappened, WelcomeHappened
from presence_actors.core.values import decode_entry
from presence_actors.core.vocabulary import Bye, Entry, Intent, Patch, Quality
from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.plan import is_gateway, is_worker
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.swarm import end_checks, replica_checks, watcher_checks
from presence_actors.lab.sim.swarm.replica_checks import ReplicaCheckState
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.swarm.scene import Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState
from tests.simulation.healthy_run import healthy_run, room_member

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


@pytest.fixture
def swarm() -> Swarm:
    return healthy_run()


def calm_since_the_beginning(swarm: Swarm) -> None:
    """Make the whole run count as one calm period."""
    swarm.scene.periods.calm_since_ms = 0
    swarm.scene.steps = 0


# Events.


def test_i6_allows_an_older_change_marked_unreachable(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the mark it is a violation, unless a zombie worker is running."""
    watcher = next(iter(swarm.scene.watchers()))
    at_ms = swarm.scene.now_ms

    def change(number: int) -> UpdateHappened:
        entry = Entry(
            ref="e1",
            key=UserId("alice"),
            status="online",
            device="desktop",
            since=WallMs(1),
            meta={"n": number},
        )
        return UpdateHappened("room:a", entry, entry)

    def messages(*unreachable: str) -> list[str]:
        state = EventCheckState()
        view = ViewHappened("room:a", Quality.PARTIAL, ["a/w0"], WallMs(1), list(unreachable))
        events = (change(7), WelcomeHappened("a/g0", resumed=True), view, change(3))
        state.events = [(watcher, at_ms, event) for event in events]
        return list(watcher_checks.i6_readers_never_go_back(swarm.scene, state))

    assert messages("e1") == []
    assert [wrong.partition(" saw ")[2] for wrong in messages("e2")] == [
        f"change 7 of alice in room:a, and at {at_ms} change 3"
    ]
    monkeypatch.setattr(Scene, "last_zombie_ms", at_ms)
    assert messages("e2") == []


def test_i6_lets_an_older_change_pass_where_the_replica_of_the_newer_one_is_silent(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The device moved to another gateway, which a reader behind a partition cannot know.

    If the row has been rewritten since, the origin of the newer change is unknown.
    """
    watcher = next(iter(swarm.scene.watchers()))
    row = next(
        row
        for _, replica in swarm.scene.replicas()
        for row in replica.maps()[PRESENCE].all_rows()
        if row.live and "n" in decode_entry(row.value).meta
    )
    value, room = decode_entry(row.value), row.key[0].partition("/")[2]

    def change(number: int) -> UpdateHappened:
        ref, user = entry_ref(row.key), UserId(row.key[1])
        entry = Entry(
            ref=ref, key=user, status="online", device="web", since=WallMs(1), meta={"n": number}
        )
        return UpdateHappened(room, entry, entry)

    def messages(silent: str, at_ms: int, *, is_lost: bool = False) -> list[str]:
        state, newest = EventCheckState(), value.meta["n"]
        assert isinstance(newest, int)
        view = ViewHappened(room, Quality.PARTIAL, [silent], None, [])
        state.events = [(watcher, at_ms, change(newest))]
        assert list(watcher_checks.i6_readers_never_go_back(swarm.scene, state)) == []
        state.events = [(watcher, at_ms, event) for event in (view, change(newest - 1))]
        with monkeypatch.context() as patch:
            if is_lost:
                patch.setattr(type(swarm.scene), "replicas", lambda _: ())
            return list(watcher_checks.i6_readers_never_go_back(swarm.scene, state))

    now_ms = swarm.scene.now_ms
    assert messages(name_of(row.origin), now_ms) == []
    assert messages("a/w9", now_ms) != []
    assert messages("a/w9", 1) == []
    assert messages(name_of(row.origin), now_ms, is_lost=True) == []
    assert messages("a/w9", now_ms, is_lost=True) != []


def test_i6_allows_an_older_change_if_the_newer_one_died_with_an_isolated_node(
    swarm: Swarm,
) -> None:
    """Apart from its worker, a gateway survives and announces the newer change again."""
    entry = Entry(
        ref="e1", key=UserId("alice"), status="online", device="web", since=WallMs(1), meta={}
    )
    for nodes, death_ms, is_allowed in ((True, 9, True), (True, -1, False), (False, 9, False)):
        swarm.scene.plan = msgspec.structs.replace(swarm.plan, nodes=nodes)
        swarm.scene.periods.isolated_death_ms = death_ms
        assert watcher_checks._died_with_its_node(swarm.scene, entry, 7) == is_allowed


# Retained state.


def test_i14_reports_a_tombstone_that_is_never_dropped(swarm: Swarm) -> None:
    """Time advances without waking any machine, so the tombstone is never dropped."""
    room_member(swarm).client.ask(Bye())
    swarm.world.run(500)
    calm_since_the_beginning(swarm)
    assert list(replica_checks.i14_tombstones_are_dropped(swarm.scene)) == []
    swarm.world.instant = Instant(swarm.world.instant + 10 * swarm.plan.knobs.horizon.retention_ms)
    wrong = list(replica_checks.i14_tombstones_are_dropped(swarm.scene))
    assert wrong
    assert "keeps a tombstone for" in wrong[0]
    swarm.scene.steps = 1
    assert list(replica_checks.i14_tombstones_are_dropped(swarm.scene)) == []


def test_i14_reports_a_session_without_a_connection(swarm: Swarm) -> None:
    """The session is kept during the grace period and released after it."""
    assert list(replica_checks.i14_unused_state_is_released(swarm.scene)) == []
    device = room_member(swarm)
    device.client.vanish()
    swarm.world.run(100)
    (wrong,) = replica_checks.i14_unused_state_is_released(swarm.scene)
    assert ", 1 in their grace period" in wrong
    swarm.world.run(2 * swarm.plan.knobs.grace_connection_ms)
    assert list(replica_checks.i14_unused_state_is_released(swarm.scene)) == []


# Traffic.


@pytest.mark.long
def test_i17_reports_repairs_that_send_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replica that ignores its peer's vector and sends all rows is correct but wasteful."""
    plan = draw_plan(1, Options(scenario="calm", people=12, span_ms=120_000))
    original = ColumnarMap.missing

    def everything(
        self: ColumnarMap, seen: VersionVector, *, after: int, limit: int, known: int, had: Had
    ) -> object:
        del seen, after, had
        return original(self, VersionVector(), limit=limit, known=known)

    assert Run(Swarm(plan)).execute().violation is None
    monkeypatch.setattr(ColumnarMap, "missing", everything)
    monkeypatch.setattr(repair, "GOSSIP_LISTED_MAX", 0)
    violation = Run(Swarm(plan)).execute().violation
    assert violation is not None
    assert violation.invariant == "I17"
    assert "were needed" in violation.what[0]


def test_i17_counts_rows_of_lapsed_origins_as_needed(swarm: Swarm) -> None:
    """Beyond the horizon, all rows of an origin must be sent again."""
    meter = TrafficMeter(frozenset(swarm.plan.core))
    sent: list[tuple[Instant, NodeName, NodeName, list[PeerMessage]]] = []

    class Recorder(TrafficMeter):
        def note(
            self, now: Instant, sender: NodeName, to: NodeName, messages: list[PeerMessage]
        ) -> None:
            sent.append((now, sender, to, messages))

    swarm.world.network.meter = Recorder(meter.members)
    room_member(swarm).client.ask(Bye())
    swarm.world.run(500)
    meter.note_stored(swarm.scene.replicas())
    one, message = next(
        (one, message)
        for one in sent
        for message in one[3]
        if isinstance(message, GossipDelta) and message.rows
    )
    group = (int(message.shard), message.map)
    meter.note(*one)
    assert meter.needed_bytes.get(group, 0) == 0
    meter.lapsed[(message.receiver, *group)] = {row.origin for row in message.rows}
    meter.note(*one)
    assert meter.sent_bytes[group] == 2 * meter.needed_bytes[group] > 0


def test_i17_counts_uncovered_rows_as_needed(swarm: Swarm) -> None:
    """A gateway forwarded the row, so peers cannot know that the replica has it."""
    name, replica = next(iter(swarm.scene.replicas()))
    row = next(iter(replica.maps()[PRESENCE].live_rows()))
    forwarded = row._replace(origin=Origin("a/w9/01"), stamp=Stamp(row.stamp + 1))
    replica._store.merge_forwarded(PRESENCE, Rows.of([forwarded]), swarm.world.now_at(name))
    assert replica.maps()[PRESENCE].get(row.key) == forwarded
    meter = TrafficMeter(frozenset(swarm.plan.core))
    meter.note_stored(swarm.scene.replicas())
    covered = meter.covered[(replica.node, int(replica.shard), PRESENCE)]
    assert covered
    dot = (forwarded.origin, forwarded.stamp)
    assert dot not in covered
    assert dot in meter.uncovered[(replica.node, int(replica.shard), PRESENCE)]


def test_i21_reports_gateways_that_keep_attaching(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Restarted workers ignore attachments, so gateways retry forever."""
    meter = swarm.world.network.meter
    assert meter is not None
    assert list(replica_checks.i21_the_cluster_settles(swarm.scene, meter)) == []
    monkeypatch.setattr(ReplicaMachine, "_on_attach", lambda *_: None)
    for worker in filter(is_worker, swarm.plan.hosts):
        swarm.world.kill(worker, restart_after_ms=200)
    swarm.world.run(8_000)
    wrong = list(replica_checks.i21_the_cluster_settles(swarm.scene, meter))
    assert any("sends Attach" in what for what in wrong)


def test_i21_reports_a_client_that_reconnects_long_after_the_heal(swarm: Swarm) -> None:
    """Without faults, no client should need to reconnect."""
    meter = swarm.world.network.meter
    assert meter is not None
    device = room_member(swarm)
    swarm.world.drop(device.client)
    swarm.world.run(replica_checks.SETTLED_MS - 1_000)
    swarm.history.settle(swarm.world.elapsed_ms)
    wrong = list(replica_checks.i21_the_cluster_settles(swarm.scene, meter))
    assert any(f"{device.name} connected" in what for what in wrong)


# Replica state.


def test_i1_i2_i9_report_a_row_that_one_replica_has_lost(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The replica's vector still covers the lost row."""
    # Idle replicas send promises at their own pace, so real vectors are only sometimes equal.
    monkeypatch.setattr(LWWMap, "vector", property(lambda _: VersionVector()))
    swarm.scene.healed_ms = swarm.world.elapsed_ms
    state = ReplicaCheckState()
    assert list(replica_checks.i1_equal_vectors_mean_equal_rows(swarm.scene, state)) == []
    assert list(end_checks.i2_the_core_agrees(swarm.scene)) == []
    assert list(end_checks.i9_present_devices_have_entries(swarm.scene)) == []
    presence = next(
        replica.maps()[PRESENCE]
        for _, replica in swarm.scene.replicas()
        if len(replica.maps()[PRESENCE])
    )
    origin = next(row.origin for row in presence.all_rows() if row.live)
    presence.drop_origin(origin, limit=1_000)
    assert any("differ" in what for what in end_checks.i2_the_core_agrees(swarm.scene))
    assert list(end_checks.i9_present_devices_have_entries(swarm.scene))
    wrong = list(replica_checks.i1_equal_vectors_mean_equal_rows(swarm.scene, state))
    assert any("have equal vectors" in what for what in wrong)


def test_i2_ignores_writes_in_flight(swarm: Swarm) -> None:
    """An idle device can become away at any time, including the last moment of a run."""
    workers = list(filter(is_worker, swarm.plan.hosts))
    swarm.world.cut(workers, workers)
    device = room_member(swarm)
    device.client.ask(Patch(topic=device.client.machine.rooms[0], meta={"n": 77}))
    swarm.world.run(200)
    assert list(end_checks.i2_the_core_agrees(swarm.scene)) == []
    knobs = swarm.plan.knobs
    swarm.world.run(2 * (knobs.gossip_idle_ms + knobs.resend_ms))
    assert any("differ" in what for what in end_checks.i2_the_core_agrees(swarm.scene))


def test_i16_exempts_devices_at_a_permanently_partitioned_gateway(swarm: Swarm) -> None:
    """The core must answer requests from all gateways except permanently partitioned ones."""
    device = room_member(swarm)
    gateway = swarm.scene.gateway_of(device)
    assert gateway is not None
    swarm.world.cut(list(filter(is_worker, swarm.plan.hosts)), [gateway])
    # Use an intent, which needs a replica. The gateway answers other requests itself.
    device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
    swarm.world.run(10_000)
    swarm.history.settle(swarm.world.elapsed_ms)
    calm_since_the_beginning(swarm)
    swarm.scene.healed_ms = swarm.world.elapsed_ms
    wrong = list(watcher_checks.i16_operations_are_answered_in_time(swarm.scene, EventCheckState()))
    assert any(what.startswith(f"{device.name} has waited") for what in wrong)
    swarm.scene.plan = msgspec.structs.replace(swarm.plan, lost=[gateway])
    assert (
        list(watcher_checks.i16_operations_are_answered_in_time(swarm.scene, EventCheckState()))
        == []
    )


def test_i3_reports_two_writes_with_one_stamp(swarm: Swarm) -> None:
    """Rows read earlier are compared with rows read later."""
    state = ReplicaCheckState()
    assert list(replica_checks.i3_a_stamp_names_one_value(swarm.scene, state)) == []
    dot = next(iter(state.written))
    state.written[dot] = state.written[dot]._replace(value=b"something else")
    state.read.clear()
    assert any(
        "one stamp for" in what
        for what in replica_checks.i3_a_stamp_names_one_value(swarm.scene, state)
    )


def test_i11_reports_a_stamp_from_too_far_ahead_and_a_step_back(swarm: Swarm) -> None:
    """A clock set back without the nemesis makes all accepted stamps look too far ahead."""
    state = ReplicaCheckState()
    assert list(replica_checks.i11_no_stamp_beyond_the_bound(swarm.scene, state)) == []
    name, replica = next(swarm.scene.replicas())
    swarm.world.run(2_000)
    swarm.world.set_clock(name, ahead_ms=-3_600_000)
    wrong = list(replica_checks.i11_no_stamp_beyond_the_bound(swarm.scene, state))
    assert any(what.startswith(f"{name} accepted a stamp") for what in wrong)
    place = (replica.node, int(replica.shard))
    mine = Origin(replica.node)
    state.vectors[place] = VersionVector({mine: Stamp(replica.maps()[PRESENCE].vector[mine] + 1)})
    wrong = list(replica_checks.i11_no_stamp_beyond_the_bound(swarm.scene, state))
    assert f"{name}: its own vector component decreased" in wrong


def test_i23_reports_a_process_that_is_not_there(swarm: Swarm) -> None:
    """Every process of the core must be alive."""
    assert list(end_checks.i23_the_core_serves(swarm.scene)) == []
    gateway = next(filter(is_gateway, swarm.plan.hosts))
    swarm.world.kill(gateway, restart_after_ms=None)
    assert f"{gateway} is not alive" in list(end_checks.i23_the_core_serves(swarm.scene))
    swarm.scene.plan = msgspec.structs.replace(swarm.plan, dead=[gateway])
    assert f"{gateway} is not alive" not in list(end_checks.i23_the_core_serves(swarm.scene))
