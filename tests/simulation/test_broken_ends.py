"""Tests that the final checkers detect errors that remain after the core has healed."""

from collections.abc import Collection, Iterable
from typing import Any

import msgspec
import pytest

from crdt import LWWMap, Row, Stamp
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.replica.gateways.attachments import AttachedGateways
from presence_actors.core.replica.reachability import Orphans, Reachability
from presence_actors.core.replica.records import user_records
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Bye, StatusFrame, Unsub
from presence_actors.lab.sim.history import Device, Gone
from presence_actors.lab.sim.plan import is_gateway
from presence_actors.lab.sim.swarm import end_checks, replica_checks
from presence_actors.lab.sim.swarm.replica_checks import ReplicaCheckState
from presence_actors.lab.sim.swarm.scenario import Swarm
from tests.simulation.healthy_run import healthy_run, pass_time, room_member

pytestmark = pytest.mark.simulation


@pytest.fixture
def swarm() -> Swarm:
    """Return a healthy run that passes all final checks."""
    swarm = healthy_run()
    assert pass_time(swarm, 8_000) == []
    assert swarm.checkers.end() is None
    return swarm


def say_goodbye(swarm: Swarm, device: Device) -> None:
    """Send `bye` and wait until the leave has propagated."""
    device.client.ask(Bye())
    device.go(Gone.BYE, swarm.world.elapsed_ms)
    swarm.world.run(4_000)
    swarm.scene.observe()


def watched(swarm: Swarm, device: Device) -> StatusFrame:
    """Return the status that a watcher sees for a device's user."""
    watcher = next(device for device in swarm.history.devices if device.persona.watches)
    return watcher.client.machine.statuses[device.persona.user]


@pytest.mark.slow
def test_i4_reports_a_status_field_that_differs_from_the_replicas(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The status itself is correct, so only a comparison of all fields detects this."""

    def forgetful(*given: Any, **others: Any) -> StatusFrame:
        return msgspec.structs.replace(fold_user(*given, **others), last_seen=None)

    device = room_member(swarm)
    monkeypatch.setattr("presence_actors.core.gateway.topics.statuses.fold_user", forgetful)
    say_goodbye(swarm, device)
    assert watched(swarm, device).last_seen is None
    wrong = list(end_checks.i4_statuses_match_replicas(swarm.scene))
    assert wrong
    assert all(f"user='{device.persona.user}'" in what and " holds " in what for what in wrong)


@pytest.mark.slow
def test_i8_reports_a_wrong_last_seen(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replicas record a time 20 s before the user left."""
    original = user_records.records_of_last_seen

    def early(held: LWWMap, ended: Iterable[tuple[Row, WallMs]], wall: WallMs) -> list[Row]:
        return original(held, [(row, WallMs(at - 20_000)) for row, at in ended], wall)

    device = room_member(swarm)
    monkeypatch.setattr("presence_actors.core.replica.records.durable.records_of_last_seen", early)
    say_goodbye(swarm, device)
    wrong = list(end_checks.i8_last_seen_matches_departure(swarm.scene))
    assert wrong
    assert all(f"user='{device.persona.user}'" in what for what in wrong)


@pytest.mark.slow
def test_i7_reports_a_departed_user_that_stays_unreachable(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session never expires, and all replicas report its gateway as unreachable."""
    original = Orphans.reach
    gateways = [swarm.world.processes[name].node for name in swarm.plan.hosts if is_gateway(name)]

    def doubtful(it: Orphans, now: Now, *, peers: Collection[NodeId], **others: Any) -> Reach:
        reach = original(it, now, peers=peers, **others)
        holders = dict.fromkeys(gateways, now.wall)
        return msgspec.structs.replace(reach, holders=holders)

    device = room_member(swarm)
    watchers = [device for device in swarm.history.devices if device.persona.watches]
    # A gateway never marks its own sessions as unreachable.
    far = [one for one in watchers if swarm.scene.gateway_of(one) != swarm.scene.gateway_of(device)]
    monkeypatch.setattr(
        SessionRegistry, "_grace_end", lambda *_: Instant(swarm.world.instant + 3_600_000)
    )
    monkeypatch.setattr(Orphans, "reach", doubtful)
    monkeypatch.setattr(Reachability, "is_calm", lambda *_: False)
    device.client.vanish()
    device.go(Gone.VANISHED, swarm.world.elapsed_ms)
    swarm.world.run(20_000)
    swarm.scene.observe()
    assert far
    assert far[0].client.machine.statuses[device.persona.user].status == "unreachable"
    wrong = list(end_checks.i7_watchers_see_present_devices(swarm.scene))
    assert any(
        what.startswith(f"{far[0].name} sees absent user {device.persona.user}: ") for what in wrong
    )


@pytest.mark.slow
def test_i14_reports_a_topic_without_subscribers(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway never releases a topic after its last subscriber leaves."""
    monkeypatch.setattr(Subscriptions, "settle", lambda *_: None)
    watcher = next(device for device in swarm.history.devices if device.persona.watches)
    gateway = swarm.scene.gateway_of(watcher)
    watcher.client.ask(Unsub(topics=list(watcher.persona.rooms)))
    say_goodbye(swarm, watcher)
    swarm.world.run(swarm.plan.knobs.interest_linger_ms + 5_000)
    wrong = list(replica_checks.i14_unused_state_is_released(swarm.scene))
    assert any(what.startswith(f"{gateway}: keeps ") for what in wrong)


@pytest.mark.slow
@pytest.mark.parametrize("leaks", [False, True])
def test_i14_reports_a_gateway_that_its_former_replica_never_drops(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch, *, leaks: bool
) -> None:
    """The replica is not told of the move, so it is right to keep the gateway for a while."""
    scene, knobs = swarm.scene, swarm.plan.knobs
    if leaks:
        monkeypatch.setattr(AttachedGateways, "remove", lambda *_: None)
    gateway = next(filter(is_gateway, scene.core))
    worker = min(scene.homes_of(gateway))
    swarm.world.cut([gateway], [worker])
    assert swarm.world.run_until(lambda: worker not in scene.homes_of(gateway), 10_000)
    scene.observe()
    assert list(replica_checks.i14_unused_state_is_released(scene)) == []
    swarm.world.run(knobs.gateway_lease_ms + knobs.grace_gateway_ms + 5_000)
    wrong = list(replica_checks.i14_unused_state_is_released(scene))
    assert bool(wrong) == leaks
    assert all(what.startswith(worker) and f"serves {gateway}/" in what for what in wrong)


@pytest.mark.slow
def test_two_updates_with_one_dot(swarm: Swarm) -> None:
    """The updates have different keys, so neither supersedes the other."""
    state = ReplicaCheckState()
    assert list(replica_checks.i3_a_stamp_names_one_value(swarm.scene, state)) == []
    assert list(replica_checks.i12_no_two_updates_share_a_dot(swarm.scene, state)) == []
    dot, row = next(iter(state.written.items()))
    state.written[dot] = row._replace(key=("default/room:x", "mallory", "s"), stamp=Stamp(dot[1]))
    state.read.clear()
    assert list(replica_checks.i3_a_stamp_names_one_value(swarm.scene, state)) == []
    wrong = list(replica_checks.i12_no_two_updates_share_a_dot(swarm.scene, state))
    assert wrong
    assert all("one dot for" in what and "mallory" in what for what in wrong)
