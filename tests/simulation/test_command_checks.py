"""Tests the checkers of kicks, HTTP devices and webhooks by violating each invariant once."""

from random import Random

import msgspec
import pytest

from presence_actors.core.commands import Kick
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.ids import NodeId, UserId
from presence_actors.core.replica.webhooks.notifications import Notifications
from presence_actors.core.session.interface import SessionEnded
from presence_actors.core.shared import end_requests
from presence_actors.core.vocabulary import Bye, CloseCode, Intent, UserStatus
from presence_actors.lab.sim.history import CallOutcome, Device, Gone
from presence_actors.lab.sim.plan import AppServerPlan
from presence_actors.lab.sim.plan_generator import Options
from presence_actors.lab.sim.run import run_seed
from presence_actors.lab.sim.swarm import command_checks
from presence_actors.lab.sim.swarm.command_checks import CommandCheckState
from presence_actors.lab.sim.swarm.ground_truth import PRESENT_STATUSES
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.swarm.workload import ROOMS
from tests.simulation.healthy_run import healthy_run, pass_time, reported, room_member

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

LEASE_MS = 6_000
#: The time after which every webhook check must pass.
SETTLED_MS = 40_000


def app(*, http_devices: int = 0) -> AppServerPlan:
    """Return an app server that sends no commands for the run's users."""
    return AppServerPlan(
        begins_ms=1_000,
        pace_ms=3_600_000,
        users=["nobody"],
        http_devices=http_devices,
        rooms=list(ROOMS),
        lease_ms=LEASE_MS,
        debounce_ms=300,
    )


def kick(swarm: Swarm, device: Device) -> None:
    """Kick a device's user and wait for the acknowledgement."""
    user = device.persona.user
    _, call = swarm.app._ask(Kick(UserId(user)), Random(1))
    swarm.history.add_kick(user, call, None)
    swarm.world.run(1_500)
    swarm.scene.observe()
    assert call.outcome is CallOutcome.OK


def return_of(swarm: Swarm, device: Device) -> Device:
    """Connect a new device with the same persona."""
    swarm.workload._arrive(device.persona, Random(1))
    return swarm.history.devices[-1]


def test_a_kick_ends_current_sessions_and_spares_later_ones() -> None:
    """No checker reports a violation, and webhooks report both changes."""
    swarm = healthy_run(app=app())
    device = room_member(swarm)
    kick(swarm, device)
    assert device.gone is Gone.ENDED
    assert any(
        isinstance(event, SessionEnded) and event.code == CloseCode.KICKED
        for _, event in device.client.told
    )
    assert pass_time(swarm, 6_000) == []
    assert swarm.app.status_of(device.persona.user) is UserStatus.OFFLINE
    later = return_of(swarm, device)
    assert pass_time(swarm, SETTLED_MS) == []
    assert later.is_up
    assert swarm.app.status_of(device.persona.user) in PRESENT_STATUSES
    assert list(command_checks.i5_kicked_sessions_are_ended(swarm.scene)) == []
    assert list(command_checks.webhooks_converge(swarm.scene)) == []


def test_i5_reports_a_kicked_user_that_is_still_present(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gateway ignores end requests."""
    swarm = healthy_run(app=app())
    monkeypatch.setattr(SessionRegistry, "apply_end_requests", lambda *_: [])
    device = room_member(swarm)
    kick(swarm, device)
    wrong = list(command_checks.i5_kicked_sessions_are_ended(swarm.scene))
    assert wrong
    assert all(f": {device.persona.user} was kicked at " in what for what in wrong)
    assert {what.partition(":")[0] for what in wrong} <= set(swarm.plan.hosts)
    assert reported(pass_time(swarm, 10_000), "I5", f"{device.name} was kicked at ")


def test_i7_reports_a_kick_that_ends_a_later_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gateway also applies an end request to later sessions."""
    swarm = healthy_run(app=app())
    device = room_member(swarm)
    kick(swarm, device)
    assert pass_time(swarm, 4_000) == []
    original = end_requests.matching_end_request
    monkeypatch.setattr(
        "presence_actors.core.gateway.sessions.registry.matching_end_request",
        lambda *given, since: original(*given, since=min(since, 0)),
    )
    later = return_of(swarm, device)
    messages = pass_time(swarm, 3_000)
    assert reported(messages, "I7", f"{later.name} was kicked at ")
    swarm.scene.history.kicks[0].call.answered_ms = None
    assert (
        list(command_checks.i7_kicks_spare_later_sessions(swarm.scene, CommandCheckState())) == []
    )


def test_i7_reports_a_device_that_leaves_although_it_posts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The gateway grants a tenth of the requested lease."""
    swarm = healthy_run(app=app(http_devices=1))
    assert swarm.app.by_ref
    assert pass_time(swarm, 2 * LEASE_MS) == []
    original = SessionRegistry.renew_http
    monkeypatch.setattr(
        SessionRegistry,
        "renew_http",
        lambda self, session, lease_ms: original(self, session, lease_ms // 10),
    )
    assert reported(pass_time(swarm, 10 * LEASE_MS), "I7", "that beat-meter0-")


def test_i8_reports_an_http_device_that_outlives_its_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The device expires in time, unless the gateway grants a hundred times its lease."""
    swarm = healthy_run(app=app(http_devices=1))
    swarm.app.quiesce()
    assert pass_time(swarm, 5 * LEASE_MS) == []
    swarm = healthy_run(app=app(http_devices=1))
    original = SessionRegistry.renew_http
    monkeypatch.setattr(
        SessionRegistry,
        "renew_http",
        lambda self, session, lease_ms: original(self, session, lease_ms * 100),
    )
    assert reported(pass_time(swarm, 20 * LEASE_MS), "I8", "sees beat-meter0-")


def test_a_missing_webhook_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers stop sending notifications just before a user leaves."""
    swarm = healthy_run(app=app())
    assert pass_time(swarm, SETTLED_MS) == []
    monkeypatch.setattr(Notifications, "run_due", lambda *_, **__: [])
    monkeypatch.setattr(Notifications, "deadline", lambda _: None)
    device = room_member(swarm)
    device.client.ask(Bye())
    device.go(Gone.BYE, swarm.world.elapsed_ms)
    messages = pass_time(swarm, 2 * SETTLED_MS)
    assert reported(messages, "webhooks", f"has {device.persona.user} as ")
    assert "has been absent since " in messages[0]
    wrong = list(command_checks.webhooks_converge(swarm.scene))
    assert any(f"has {device.persona.user} as " in what for what in wrong)


@pytest.mark.parametrize("sender_alive", [False, True])
@pytest.mark.parametrize("later", [0, 1])
def test_a_webhook_with_a_lost_record_need_not_be_corrected(
    *, sender_alive: bool, later: int
) -> None:
    """For example, an isolated zombie sent a notification and died with the only record."""
    swarm = healthy_run(app=app())
    assert pass_time(swarm, SETTLED_MS) == []
    user = room_member(swarm).persona.user
    sender, notify = swarm.app.latest_webhooks[user]
    lie = msgspec.structs.replace(notify, status=UserStatus.OFFLINE, number=notify.number + later)
    swarm.app.latest_webhooks[user] = (sender if sender_alive else NodeId("a/w0/dead"), lie)
    assert bool(list(command_checks.webhooks_converge(swarm.scene))) == sender_alive


def test_webhooks_may_omit_permanently_unreachable_users() -> None:
    """The worker that last wrote their entries is dead, as is their gateway's incarnation."""
    verdict = run_seed(37, Options(span_ms=90_000, pulse=False))
    assert verdict.violation is None, verdict.violation


@pytest.mark.parametrize("mute", [False, True])
def test_an_app_server_catches_up_after_an_outage(mute: bool) -> None:
    """The final status is correct whether webhooks were rejected or responses were lost."""
    swarm = healthy_run(app=app())
    assert pass_time(swarm, 5_000) == []
    device = room_member(swarm)
    swarm.app._go_down(mute=mute)
    received = swarm.app.webhooks_received
    device.client.ask(Bye())
    device.go(Gone.BYE, swarm.world.elapsed_ms)
    assert pass_time(swarm, 8_000) == []
    assert (swarm.app.webhooks_received > received) == mute
    assert swarm.app.up_since_ms == 0
    swarm.app._come_up()
    assert pass_time(swarm, SETTLED_MS) == []
    assert swarm.app.up_since_ms > 0
    assert swarm.app.status_of(device.persona.user) is UserStatus.OFFLINE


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
