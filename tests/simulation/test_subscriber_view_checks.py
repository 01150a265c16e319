"""What watchers see is wrong although nothing is the matter, and a checker says so.

Each test breaks one thing in a run in which all is well. Before 2026-12-21 none of these would have
been noticed while a run went on, and most not at its end either.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Reach
from presence_actors.core.replica.attached_gateways import AttachedGateway
from presence_actors.core.replica.orphans import Orphans
from presence_actors.core.session import presence_state
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Intent, Patch, StatusFrame, Unset, UserStatus
from presence_actors.sim.checks import command_checks, subscriber_view_checks
from presence_actors.sim.checks.ground_truth import shown_status
from presence_actors.sim.history import Gone
from presence_actors.sim.run import Run
from tests.simulation.healthy_run import listen, pass_time, somebody, spoken, well_run
from tests.simulation.test_command_checks import app, kick

pytestmark = pytest.mark.simulation


@pytest.fixture
def run() -> Run:
    """Nothing is the matter, and no checker says anything."""
    run = well_run()
    assert pass_time(run, 8_000) == []
    return run


def test_a_change_of_which_nobody_ever_hears(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replicas hold it, and tell no gateway."""
    monkeypatch.setattr(AttachedGateway, "gather", lambda *_: None)
    life = somebody(run)
    room = life.client.machine.rooms[0]
    life.ask(Patch(topic=room, meta={"n": 77}), run.world.elapsed_ms)
    said = pass_time(run, 15_000)
    assert spoken(said, "I4", f" of {life.name} in {room}, not {{'n': 77}}")


def test_somebody_who_left_a_room_and_is_seen_there(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The same, of the end of an entry."""
    monkeypatch.setattr(AttachedGateway, "gather", lambda *_: None)
    life = somebody(run)
    room = life.client.machine.rooms[0]
    life.ask(Unset(topic=room), run.world.elapsed_ms)
    said = pass_time(run, 15_000)
    assert spoken(said, "I4", f" sees {life.name} in {room}")


def test_a_status_that_is_not_what_the_user_chose(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A gateway for which everybody who is there is online."""

    def cheerful(*given: Any, **others: Any) -> StatusFrame:
        frame = fold_user(*given, **others)
        busy = frame.status in (UserStatus.AWAY, UserStatus.DND)
        return msgspec.structs.replace(frame, status=UserStatus.ONLINE) if busy else frame

    monkeypatch.setattr("presence_actors.core.gateway.subscriptions.fold_user", cheerful)
    life = somebody(run)
    life.ask(Intent(status="dnd"), run.world.elapsed_ms)
    said = pass_time(run, 15_000)
    assert spoken(said, "I4", f" sees {life.persona.user}, who is dnd: ")


def test_when_a_device_was_used_that_its_gateway_read_of_late(run: Run) -> None:
    """Until it is `away` either way nobody can say which it is.

    Found by seed 2583 of `presence sim`, 2026-12-22.
    """
    life = somebody(run)
    gateway = run.scene.gateway_of(life)
    assert gateway is not None
    used_ms, away_ms = run.world.elapsed_ms, run.plan.knobs.auto_away_ms

    def shown_at(at_ms: int) -> str | None:
        run.world.run(at_ms - run.world.elapsed_ms)
        run.scene.look()
        return shown_status(run.scene, life.persona.user, at_ms - 1_000)

    run.world.pause(gateway)
    life.ask(Patch(topic=life.client.machine.rooms[0], meta={"n": 77}), used_ms)
    run.world.run(7_000)
    run.world.resume(gateway)
    shown_at(used_ms + 8_000)  # It is answered.
    assert shown_at(used_ms + 12_000) == "online"
    assert shown_at(used_ms + away_ms + 4_000) is None
    assert shown_at(used_ms + away_ms + 12_000) == "away"


def test_a_session_that_outlives_its_device_in_a_room(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where the user is there with another device, and so is no ghost."""
    monkeypatch.setattr(SessionRegistry, "_in", lambda *_: Instant(run.world.instant + 3_600_000))
    life = somebody(run)
    life.client.vanish()
    life.go(Gone.VANISHED, run.world.elapsed_ms)
    knobs = run.plan.knobs
    span_ms = knobs.client_lease_ms + knobs.grace_connection_ms + 10_000
    wrong = listen(run, span_ms, subscriber_view_checks.i8_sessions_go_with_their_grace)
    assert wrong
    assert all(f" sees {life.name} in " in what for what in wrong)


def test_a_client_that_shows_somebody_and_told_nobody(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its application goes by the events."""
    honest = presence_state._removed
    monkeypatch.setattr(presence_state, "_removed", lambda *given: honest(*given)[:0])
    life = somebody(run)
    life.ask(Unset(topic=life.client.machine.rooms[0]), run.world.elapsed_ms)
    said = pass_time(run, 4_000)
    assert spoken(said, "I10", " was told of entries ")


def test_a_cut_that_nobody_admits(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Both sides go on as if they heard each other."""
    monkeypatch.setattr(
        Orphans, "reach", lambda *_, **__: Reach(ready=True, origins={}, holders={}, zones={})
    )
    watcher = next(life for life in run.history.lives if life.persona.watches)
    gateway = run.scene.gateway_of(watcher)
    assert gateway is not None
    near = {gateway, *run.scene.homes_of(gateway)}
    run.world.cut(list(near), [name for name in run.plan.hosts if name not in near])
    said = pass_time(run, 25_000)
    assert spoken(said, "I8", " for complete, and cut is ") or spoken(said, "I8", "there is no way")


def test_a_kick_that_is_acknowledged_and_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """Soon, and not only at the end, when most have left anyway."""
    run = well_run(app=app())
    monkeypatch.setattr(SessionRegistry, "apply_end_requests", lambda *_: [])
    life = somebody(run)
    kick(run, life)
    said = pass_time(run, 10_000)
    assert spoken(said, "I5", f"{life.name} was kicked at ")


def test_a_webhook_that_says_another_word_than_people_see(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Somebody is there, and not to be disturbed."""
    run = well_run(app=app())
    life = somebody(run)
    honest = run.app.believes
    monkeypatch.setattr(
        type(run.app),
        "believes",
        lambda _, user: UserStatus.ONLINE if user == life.persona.user else honest(user),
    )
    life.ask(Intent(status="dnd"), run.world.elapsed_ms)
    run.app.up_since_ms = -1_000_000
    pass_time(run, 20_000)
    run.scene.steps = 0
    wrong = list(command_checks.webhooks_tell_what_is_shown(run.scene))
    assert wrong == [f"the app server takes {life.persona.user} for online, who is dnd"]
