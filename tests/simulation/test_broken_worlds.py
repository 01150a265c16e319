"""Violates invariants on purpose, and tests that the right checker reports what, where and when.

In each test one machine misbehaves while the run continues with all checkers active.
`test_checkers.py` covers the replica checks and the cost checks.
"""

from typing import Any

import pytest

from crdt import Origin, Row, Stamp, pack_epoch
from crdt.hlc import pack_stamp
from presence_actors.core.entries import EntryStatus
from presence_actors.core.gateway.sessions import intents
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.topics.invisible import InvisibleUsers
from presence_actors.core.gateway.topics.schedule import PublishSchedule
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PRESENCE, Memory, Reach
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.replica.peers.gossip import Gossip
from presence_actors.core.replica.reachability import Orphans, Reachability
from presence_actors.core.session import presence_state
from presence_actors.core.session.interface import JoinHappened
from presence_actors.core.shared import user_status
from presence_actors.core.shared.returns import ShardMemory
from presence_actors.core.vocabulary import Bye, Intent, Patch, Sub
from presence_actors.lab.sim.history import CallOutcome, Device, Gone
from presence_actors.lab.sim.plan import is_worker
from presence_actors.lab.sim.plan_generator import draw_plan
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.swarm import end_checks, watcher_checks
from presence_actors.lab.sim.swarm.ground_truth import settled_intent
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.verdict import Outcome, Violation
from tests.simulation.healthy_run import (
    CALM,
    healthy_run,
    pass_time,
    reported,
    room_member,
    run_checker,
)

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


@pytest.fixture
def swarm() -> Swarm:
    """Return a healthy run without violations."""
    swarm = healthy_run()
    assert pass_time(swarm, 3_000) == []
    return swarm


def workers(swarm: Swarm) -> list[NodeName]:
    """Return the names of all workers."""
    return list(filter(is_worker, swarm.plan.hosts))


def choose(swarm: Swarm, device: Device, status: str) -> None:
    """Set an intent and wait for the acknowledgement."""
    device.ask(Intent(status=status), swarm.world.elapsed_ms)
    swarm.world.run(500)
    swarm.scene.observe()
    (op,) = device.intents[-1:]
    assert op.outcome is CallOutcome.OK


def row_of(replica: ReplicaMachine, device: Device) -> Row | None:
    """Return a replica's row for a device in its user topic."""
    user = device.persona.user
    return replica.maps()[PRESENCE].get((f"default/user:{user}", user, str(device.session)))


def bring_back(swarm: Swarm, replica: ReplicaMachine, row: Row) -> None:
    """Revive a session on one replica, with an unknown gateway as its holder."""
    presence = replica.maps()[PRESENCE]
    wall = swarm.world.now.wall
    delta = presence.put(
        keys=[row.key],
        epochs=[pack_epoch(9, 0)],
        statuses=[row.status],
        holders=["a/g9/0/0"],
        values=[row.value],
        origin=Origin(replica.node),
        stamps=[Stamp(pack_stamp(wall, 99))],
    )
    presence.apply(delta, wall_ms=wall)


# Invariants.


def test_i4_reports_a_change_that_no_replica_has(swarm: Swarm) -> None:
    """The device's meta differs from its entry until the gateway's partition heals."""
    assert list(end_checks.i4_nothing_acknowledged_is_lost(swarm.scene)) == []
    device = room_member(swarm)
    gateway, room = swarm.scene.gateway_of(device), device.client.machine.rooms[0]
    assert gateway is not None
    swarm.world.cut(workers(swarm), [gateway])
    device.client.ask(Patch(topic=room, meta={"n": 77}))
    swarm.world.run(200)
    wrong = list(end_checks.i4_nothing_acknowledged_is_lost(swarm.scene))
    assert wrong
    assert all(f"{device.name} shows {{'n': 77}} in {room}, but its row" in what for what in wrong)
    assert {what.partition(":")[0] for what in wrong} <= set(workers(swarm))
    swarm.world.heal()
    swarm.world.run(3_000)
    assert list(end_checks.i4_nothing_acknowledged_is_lost(swarm.scene)) == []


def test_i4_reports_an_intent_that_was_acknowledged_and_lost(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway writes a different intent than the requested one."""
    device = room_member(swarm)
    choose(swarm, device, "dnd")
    swarm.world.run(3_000)
    assert list(end_checks.i4_nothing_acknowledged_is_lost(swarm.scene)) == []
    original = intents.intent_row
    monkeypatch.setattr(
        "presence_actors.core.gateway.sessions.intents.intent_row",
        lambda key, _, made, restated: original(
            key, Intent(status="away"), made, restated=restated
        ),
    )
    choose(swarm, device, "")
    swarm.world.run(3_000)
    wrong = list(end_checks.i4_nothing_acknowledged_is_lost(swarm.scene))
    user = device.persona.user
    assert wrong
    assert all(f"{user} chose nothing at " in what and "'away'" in what for what in wrong)


def test_i5_reports_a_session_that_is_back_after_a_goodbye(swarm: Swarm) -> None:
    """One replica stores the tombstone and then revives the session."""
    device = room_member(swarm)
    name, replica = next(
        (name, replica) for name, replica in swarm.scene.replicas() if row_of(replica, device)
    )
    before = row_of(replica, device)
    assert before is not None
    device.client.ask(Bye())
    device.go(Gone.BYE, swarm.world.elapsed_ms)
    assert pass_time(swarm, 2_000) == []
    assert list(end_checks.i5_no_entry_after_leaving(swarm.scene)) == []
    bring_back(swarm, replica, before)
    swarm.scene.observe()
    violation = swarm.checkers.step()
    assert violation is not None
    assert violation.invariant == "I5"
    assert violation.at_ms == swarm.world.elapsed_ms
    assert violation.what[0].startswith(f"{name}: {device.persona.user} said goodbye and is back")
    (wrong,) = end_checks.i5_no_entry_after_leaving(swarm.scene)
    assert wrong.startswith(f"{name}: {device.name} is absent but has an entry")


def test_i6_reports_a_reader_that_goes_back_in_time(swarm: Swarm) -> None:
    """Only the device can change its entry, so the test makes it send an older number."""
    device = room_member(swarm)
    room = device.client.machine.rooms[0]
    device.client.ask(Patch(topic=room, meta={"n": 77}))
    assert pass_time(swarm, 1_000) == []
    device.client.ask(Patch(topic=room, meta={"n": 3}))
    messages = pass_time(swarm, 1_000)
    user = device.persona.user
    assert reported(messages, "I6", f"saw change 77 of {user} in {room}, and at ")


def test_i8_reports_a_user_visible_long_after_vanishing(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway keeps sessions for an hour, so the final check also finds a stale entry."""
    monkeypatch.setattr(
        SessionRegistry, "_grace_end", lambda *_: Instant(swarm.world.instant + 3_600_000)
    )
    device = room_member(swarm)
    device.client.vanish()
    device.go(Gone.VANISHED, swarm.world.elapsed_ms)
    knobs = swarm.plan.knobs
    assert pass_time(swarm, knobs.grace_connection_ms) == []
    messages = pass_time(swarm, 2 * (knobs.client_lease_ms + knobs.grace_connection_ms))
    assert reported(messages, "I8", f"sees {device.persona.user} long after the user left")
    wrong = list(end_checks.i8_no_ghost_is_left(swarm.scene))
    assert wrong
    assert all(f"{device.name} is absent but has an entry" in what for what in wrong)
    wrong = run_checker(swarm, 8_000, watcher_checks.i8_expired_sessions_leave_rooms)
    assert wrong
    assert all(f" sees {device.name} in " in what for what in wrong)


def test_i10_reports_a_duplicate_join(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client emits a join for every update."""
    monkeypatch.setattr(
        presence_state,
        "_upserted",
        lambda topic, _, entry: [JoinHappened(topic=topic, entry=entry)],
    )
    device = room_member(swarm)
    device.client.ask(Patch(topic=device.client.machine.rooms[0], meta={"n": 77}))
    messages = pass_time(swarm, 1_000)
    assert reported(messages, "I10", f"that {device.persona.user} joined twice")


def test_i10_reports_a_duplicate_leave(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client emits every leave twice."""
    original = presence_state._removed

    def twice(*arguments: object) -> list[object]:
        return [*original(*arguments)] * 2  # type: ignore[arg-type]

    monkeypatch.setattr(presence_state, "_removed", twice)
    device = room_member(swarm)
    device.client.ask(Bye())
    device.go(Gone.BYE, swarm.world.elapsed_ms)
    messages = pass_time(swarm, 1_000)
    assert reported(messages, "I10", f"that {device.persona.user} left twice")


def test_i2_reports_replicas_that_do_not_agree_soon(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas stop gossiping for several seconds of a calm period."""
    for method in ("deltas", "promises"):
        monkeypatch.setattr(Gossip, method, lambda *_, **__: [])
    device = room_member(swarm)
    device.client.ask(Patch(topic=device.client.machine.rooms[0], meta={"n": 77}))
    swarm.world.run(500)
    swarm.scene.periods.calm_since_ms = swarm.world.elapsed_ms
    messages = pass_time(swarm, 10_000)
    assert reported(messages, "I2", "differ")


def test_i7_reports_leaves_of_present_users(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    """A replica gives up a live gateway. The immediate return of its users is no excuse.

    Neither is a device's early arrival, or an earlier downtime.
    """
    original = GatewayLiveness.sweep

    def hasty(liveness: GatewayLiveness, *arguments: Any) -> list[NodeId]:
        return [*original(liveness, *arguments), *(one.gateway for one in liveness.reports())]

    assert pass_time(swarm, 10_000) == []
    monkeypatch.setattr(GatewayLiveness, "sweep", hasty)
    monkeypatch.setattr(Reachability, "is_calm", lambda *_: False)
    # Otherwise the gateway's refutation would arrive before a leave is published.
    monkeypatch.setattr(
        PublishSchedule, "add_all", lambda own, views: [own.hurry(one.topic) for one in views]
    )
    messages = pass_time(swarm, 2_000)
    assert reported(messages, "I7", "(gateway_lost), but it has been up since ")


def test_i7_reports_a_session_that_ends_before_its_grace(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The device reconnects within the grace period, but gets a new session."""
    device = room_member(swarm)
    assert pass_time(swarm, 10_000) == []
    monkeypatch.setattr(SessionRegistry, "_grace_end", lambda *_: Instant(swarm.world.instant))
    monkeypatch.setattr(SessionRegistry, "_has_had_chance", lambda *_: True)
    swarm.world.drop(device.client)
    messages = pass_time(swarm, 3_000)
    assert reported(messages, "I7", f"that {device.name} left ")


def test_i7_reports_an_unmarked_offline_during_a_cut(swarm: Swarm, monkeypatch) -> None:
    """The replicas give up a gateway soon after it is cut off, and report no silence."""
    all_heard = Reach(ready=True, origins={}, holders={}, zones={})
    monkeypatch.setattr(Orphans, "reach", lambda *_, **__: all_heard)
    gateway = swarm.world.processes[swarm.scene.gateway_of(room_member(swarm))]
    swarm.world.cut(workers(swarm), [gateway.name])
    assert pass_time(swarm, 5_000) == []
    monkeypatch.setattr(GatewayLiveness, "sweep", lambda *_: [gateway.node])
    wrong = run_checker(swarm, 3_000, watcher_checks.i7_leaves_are_justified)
    assert any(" is offline: " in what and "as_of=None" in what for what in wrong)


def test_a_checker_counts_only_if_it_evaluated_a_case() -> None:
    """Before any device arrives, most invariants have no case to evaluate."""
    swarm = Swarm(draw_plan(2, CALM))
    swarm.scene.observe()
    assert swarm.checkers.step() is None
    assert set(swarm.checkers.by_invariant) <= {"I1", "I3", "I11"}


def test_i13_reports_offline_from_an_unsynced_replica(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restarted replica is partitioned from its peers but reports that it is synced.

    ```
    w0  --X--(new incarnation, empty) -- "synced" --> g0 --> watcher: the other user is offline
    ```
    """
    original = Orphans.reach
    monkeypatch.setattr(
        ShardMemory, "update", lambda one, *_, **__: setattr(one, "verdict", Memory.WHOLE)
    )
    monkeypatch.setattr(
        Orphans, "reach", lambda *given, **others: original(*given, **{**others, "ready": True})
    )
    watcher, other = [device for device in swarm.history.devices if device.persona.watches]
    gateway = swarm.scene.gateway_of(watcher)
    assert gateway is not None
    home = workers(swarm)[0]
    swarm.world.cut(
        [home, gateway], [name for name in swarm.plan.hosts if name not in (home, gateway)]
    )
    swarm.world.kill(home, restart_after_ms=100)
    swarm.world.run(2_000)
    watcher.client.ask(Sub(users=[other.persona.user]))
    messages = run_checker(swarm, 20_000, watcher_checks.i13_no_offline_from_unsynced_replicas)
    assert any(
        what.startswith(f"{watcher.name} saw at ")
        and f"that {other.persona.user} is offline, from {home}/" in what
        for what in messages
    )


def test_i18_reports_an_event_for_an_invisible_user(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Gateways store the intent but keep publishing the user's entries."""
    monkeypatch.setattr(SessionRegistry, "apply_intent", lambda *_: None)
    monkeypatch.setattr(InvisibleUsers, "merge", lambda *_: None)
    device = room_member(swarm)
    user, room = device.persona.user, device.client.machine.rooms[0]
    choose(swarm, device, "invisible")
    assert pass_time(swarm, 6_000) == []
    device.client.ask(Patch(topic=room, meta={"n": 77}))
    messages = pass_time(swarm, 1_000)
    assert reported(messages, "I18", f"for {user}, invisible since ")
    wrong = list(end_checks.i18_invisible_users_look_offline(swarm.scene))
    assert any(f"sees invisible user {user} in {room}" in what for what in wrong)
    assert any(f"{user} is invisible, and has " in what for what in wrong)


def test_i18_reports_the_status_of_an_invisible_user(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway computes a user's status without the intent."""
    device = room_member(swarm)
    user = device.persona.user
    original = user_status.fold_user
    monkeypatch.setattr(
        "presence_actors.core.gateway.topics.statuses.fold_user",
        lambda name, entries, _, **others: original(
            name,
            [row._replace(status=min(row.status, EntryStatus.ONLINE)) for row in entries],
            [],
            **others,
        ),
    )
    choose(swarm, device, "invisible")
    swarm.world.run(3_000)
    wrong = list(end_checks.i18_invisible_users_look_offline(swarm.scene))
    assert any(f"sees invisible user {user}:" in what for what in wrong)


def test_i16_reports_an_operation_that_is_never_answered(swarm: Swarm) -> None:
    """At the end nothing may be pending."""
    device = room_member(swarm)
    gateway = swarm.scene.gateway_of(device)
    assert gateway is not None
    assert list(end_checks.i16_nothing_waits(swarm.scene)) == []
    swarm.world.cut(workers(swarm), [gateway])
    device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
    swarm.world.run(1_000)
    assert f"{device.name} waits for 1 answers" in list(end_checks.i16_nothing_waits(swarm.scene))


def test_a_violation_names_the_invariant_the_time_and_the_error(swarm: Swarm) -> None:
    """The violation is also the last line of the time line."""
    violation = Violation(invariant="I6", at_ms=1_500, what=["one thing", "another"])
    assert str(violation) == "I6 at 1500 ms: one thing\n    another"
    swarm.steps, swarm.check_end = list, lambda: violation
    verdict = Run(swarm).execute()
    assert verdict.outcome is Outcome.INVALID
    assert swarm.history.lines[-1].endswith("* I6 at 1500 ms: one thing\n    another")


def test_i4_allows_an_invisible_intent_to_win_over_a_concurrent_one(swarm: Swarm) -> None:
    """Of two intents on opposite sides of a partition, the invisible one wins even if older."""
    device = room_member(swarm)
    choose(swarm, device, "invisible")
    swarm.scene.periods.calm_since_ms = swarm.world.elapsed_ms
    for choice in device.intents:
        choice.answered_ms = choice.invoked_ms
    swarm.world.run(2_500)
    choose(swarm, device, "dnd")
    assert settled_intent(swarm.scene, device.persona.user) is None
    assert watcher_checks.was_invisible(swarm.scene, device.persona.user, swarm.scene.now_ms + 1)
    swarm.world.run(3_500)
    choose(swarm, device, "away")
    settled = settled_intent(swarm.scene, device.persona.user)
    assert settled is device.intents[-1]
