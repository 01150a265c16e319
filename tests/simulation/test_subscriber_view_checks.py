"""Tests that checkers detect a wrong view at a watcher while the run is in progress.

Each test breaks one thing in a healthy run.
"""

from typing import Any

import msgspec
import pytest

from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.session import presence_state
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Intent, Patch, StatusFrame, Unset, UserStatus
from presence_actors.lab.sim.swarm.ground_truth import expected_status
from presence_actors.lab.sim.swarm.scenario import Swarm
from tests.simulation.healthy_run import healthy_run, pass_time, reported, room_member

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


@pytest.fixture
def swarm() -> Swarm:
    """Return a healthy run without violations."""
    swarm = healthy_run()
    assert pass_time(swarm, 8_000) == []
    return swarm


def test_i4_reports_a_change_that_is_never_published(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas store the change but send it to no gateway."""
    monkeypatch.setattr(AttachedGateway, "gather", lambda *_: None)
    device = room_member(swarm)
    room = device.client.machine.rooms[0]
    device.ask(Patch(topic=room, meta={"n": 77}), swarm.world.elapsed_ms)
    messages = pass_time(swarm, 15_000)
    assert reported(messages, "I4", f" of {device.name} in {room}, not {{'n': 77}}")


def test_i4_reports_a_leave_that_is_never_published(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas store the tombstone but send it to no gateway."""
    monkeypatch.setattr(AttachedGateway, "gather", lambda *_: None)
    device = room_member(swarm)
    room = device.client.machine.rooms[0]
    device.ask(Unset(topic=room), swarm.world.elapsed_ms)
    messages = pass_time(swarm, 15_000)
    assert reported(messages, "I4", f" sees {device.name} in {room}")


def test_i4_reports_a_status_that_ignores_the_intent(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The gateway reports every present user as online."""

    def cheerful(*given: Any, **others: Any) -> StatusFrame:
        frame = fold_user(*given, **others)
        busy = frame.status in (UserStatus.AWAY, UserStatus.DND)
        return msgspec.structs.replace(frame, status=UserStatus.ONLINE) if busy else frame

    monkeypatch.setattr("presence_actors.core.gateway.topics.statuses.fold_user", cheerful)
    device = room_member(swarm)
    device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
    messages = pass_time(swarm, 15_000)
    assert reported(messages, "I4", f" should see {device.persona.user} as dnd: ")


def test_idle_time_is_uncertain_if_the_gateway_read_a_request_late(swarm: Swarm) -> None:
    """The status is uncertain until both the send time and the read time imply `away`."""
    device = room_member(swarm)
    gateway = swarm.scene.gateway_of(device)
    assert gateway is not None
    used_ms, away_ms = swarm.world.elapsed_ms, swarm.plan.knobs.auto_away_ms

    def shown_at(at_ms: int) -> str | None:
        swarm.world.run(at_ms - swarm.world.elapsed_ms)
        swarm.scene.observe()
        return expected_status(swarm.scene, device.persona.user, at_ms - 1_000)

    swarm.world.pause(gateway)
    device.ask(Patch(topic=device.client.machine.rooms[0], meta={"n": 77}), used_ms)
    swarm.world.run(7_000)
    swarm.world.resume(gateway)
    shown_at(used_ms + 8_000)  # Collects the answer.
    assert shown_at(used_ms + 12_000) == "online"
    assert shown_at(used_ms + away_ms + 4_000) is None
    assert shown_at(used_ms + away_ms + 12_000) == "away"


def test_i10_reports_a_state_change_without_an_event(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The application relies on events, so it would keep the removed entry."""
    original = presence_state._removed
    monkeypatch.setattr(presence_state, "_removed", lambda *given: original(*given)[:0])
    device = room_member(swarm)
    device.ask(Unset(topic=device.client.machine.rooms[0]), swarm.world.elapsed_ms)
    messages = pass_time(swarm, 4_000)
    assert reported(messages, "I10", " events and local state differ in entries ")
