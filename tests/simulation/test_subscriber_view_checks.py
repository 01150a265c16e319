"""Tests that checkers detect a wrong view at a watcher while the run is in progress.

Each test breaks one thing in a healthy run.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Reach
from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.replica.reachability import Orphans
from presence_actors.core.session import presence_state
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Intent, Patch, StatusFrame, Unset, UserStatus
from presence_actors.lab.sim.history import Gone
from presence_actors.lab.sim.swarm import command_checks, watcher_checks
from presence_actors.lab.sim.swarm.ground_truth import expected_status
from presence_actors.lab.sim.swarm.scenario import Swarm
from tests.simulation.healthy_run import healthy_run, pass_time, reported, room_member, run_checker
from tests.simulation.test_command_checks import app, kick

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


def test_a_session_that_outlives_its_device_in_a_room(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check is per session, so another device of the user cannot mask the error."""
    monkeypatch.setattr(
        SessionRegistry, "_grace_end", lambda *_: Instant(swarm.world.instant + 3_600_000)
    )
    device = room_member(swarm)
    device.client.vanish()
    device.go(Gone.VANISHED, swarm.world.elapsed_ms)
    knobs = swarm.plan.knobs
    span_ms = knobs.client_lease_ms + knobs.grace_connection_ms + 10_000
    wrong = run_checker(swarm, span_ms, watcher_checks.i8_expired_sessions_leave_rooms)
    assert wrong
    assert all(f" sees {device.name} in " in what for what in wrong)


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


def test_i8_reports_an_undetected_partition(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both sides keep reporting full reachability."""
    monkeypatch.setattr(
        Orphans, "reach", lambda *_, **__: Reach(ready=True, origins={}, holders={}, zones={})
    )
    watcher = next(device for device in swarm.history.devices if device.persona.watches)
    gateway = swarm.scene.gateway_of(watcher)
    assert gateway is not None
    near = {gateway, *swarm.scene.homes_of(gateway)}
    swarm.world.cut(list(near), [name for name in swarm.plan.hosts if name not in near])
    messages = pass_time(swarm, 25_000)
    assert reported(messages, "I8", " as complete; blocked: ") or reported(
        messages, "I8", "no path exists"
    )


def test_a_kick_that_is_acknowledged_and_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """It must be detected during the run, because most devices have left by the end anyway."""
    swarm = healthy_run(app=app())
    monkeypatch.setattr(SessionRegistry, "apply_end_requests", lambda *_: [])
    device = room_member(swarm)
    kick(swarm, device)
    messages = pass_time(swarm, 10_000)
    assert reported(messages, "I5", f"{device.name} was kicked at ")


def test_a_webhook_with_the_wrong_status_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The user is present either way, but the status should be `dnd`."""
    swarm = healthy_run(app=app())
    device = room_member(swarm)
    original = swarm.app.status_of
    monkeypatch.setattr(
        type(swarm.app),
        "status_of",
        lambda _, user: UserStatus.ONLINE if user == device.persona.user else original(user),
    )
    device.ask(Intent(status="dnd"), swarm.world.elapsed_ms)
    swarm.app.up_since_ms = -1_000_000
    pass_time(swarm, 20_000)
    swarm.scene.steps = 0
    wrong = list(command_checks.webhooks_match_status(swarm.scene))
    assert wrong == [f"the app server has {device.persona.user} as online, expected dnd"]
