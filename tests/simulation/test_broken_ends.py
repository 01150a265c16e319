"""What is still wrong when a healed core has had its time, and the checkers of the end say so."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

import msgspec
import pytest

from crdt import LWWMap, Row, Stamp
from presence_actors.core.gateway.session_registry import SessionRegistry
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.replica import user_records
from presence_actors.core.replica.orphans import Orphans
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.vocabulary import Bye, StatusFrame, Unsub
from presence_actors.sim.checks import cost_checks, end_checks, replica_checks
from presence_actors.sim.checks.replica_checks import ReplicaMemory
from presence_actors.sim.history import Gone, Life
from presence_actors.sim.plan import is_gateway
from presence_actors.sim.run import Run
from tests.simulation.healthy_run import pass_time, somebody, well_run

pytestmark = pytest.mark.simulation


@pytest.fixture
def run() -> Run:
    """Nothing is the matter, and no checker of the end says anything."""
    run = well_run()
    assert pass_time(run, 8_000) == []
    assert run.checkers.end() is None
    return run


def say_goodbye(run: Run, life: Life) -> None:
    """And all have heard of it."""
    life.client.ask(Bye())
    life.go(Gone.BYE, run.world.elapsed_ms)
    run.world.run(4_000)
    run.scene.look()


def watched(run: Run, life: Life) -> StatusFrame:
    """What watchers have of the user of a device."""
    watcher = next(life for life in run.history.lives if life.persona.watches)
    return watcher.client.machine.statuses[life.persona.user]


def test_a_field_that_a_gateway_shows_otherwise_than_replicas_hold_it(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The word is right, and so it went unnoticed."""

    def forgetful(*given: Any, **others: Any) -> StatusFrame:
        return msgspec.structs.replace(fold_user(*given, **others), last_seen=None)

    life = somebody(run)
    monkeypatch.setattr("presence_actors.core.gateway.subscriptions.fold_user", forgetful)
    say_goodbye(run, life)
    assert watched(run, life).last_seen is None
    wrong = list(end_checks.i4_users_show_what_replicas_hold(run.scene))
    assert wrong
    assert all(f"user='{life.persona.user}'" in what and " holds " in what for what in wrong)


def test_a_time_at_which_nobody_saw_them(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replicas note when they started, say, and not when somebody went."""
    honest = user_records.records_of_last_seen

    def early(held: LWWMap, ended: Iterable[tuple[Row, WallMs]], wall: WallMs) -> list[Row]:
        return honest(held, [(row, WallMs(at - 20_000)) for row, at in ended], wall)

    life = somebody(run)
    monkeypatch.setattr("presence_actors.core.replica.machine.records_of_last_seen", early)
    say_goodbye(run, life)
    wrong = list(end_checks.i8_who_went_was_last_seen_then(run.scene))
    assert wrong
    assert all(f"user='{life.persona.user}'" in what for what in wrong)


def test_somebody_who_is_gone_and_stays_unreachable(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A ghost that nobody ever ends, since all believe that it might be somewhere."""
    honest = Orphans.reach
    gateways = [run.world.processes[name].node for name in run.plan.hosts if is_gateway(name)]

    def doubtful(it: Orphans, now: Now, *, peers: Collection[NodeId], **others: Any) -> Reach:
        reach = honest(it, now, peers=peers, **others)
        holders = dict.fromkeys(gateways, now.wall)
        return msgspec.structs.replace(reach, holders=holders)

    life = somebody(run)
    watchers = [life for life in run.history.lives if life.persona.watches]
    # A gateway has no doubts about its own people.
    far = [one for one in watchers if run.scene.gateway_of(one) != run.scene.gateway_of(life)]
    monkeypatch.setattr(SessionRegistry, "_in", lambda *_: Instant(run.world.instant + 3_600_000))
    monkeypatch.setattr(Orphans, "reach", doubtful)
    life.client.vanish()
    life.go(Gone.VANISHED, run.world.elapsed_ms)
    run.world.run(20_000)
    run.scene.look()
    assert far
    assert far[0].client.machine.statuses[life.persona.user].status == "unreachable"
    wrong = list(end_checks.i7_everybody_sees_who_is_there(run.scene))
    assert any(
        what.startswith(f"{far[0].name} sees {life.persona.user}, who is not there: ")
        for what in wrong
    )


def test_a_topic_that_is_kept_for_nobody(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway that never forgets what somebody watched once."""
    monkeypatch.setattr(Subscriptions, "settle", lambda *_: None)
    watcher = next(life for life in run.history.lives if life.persona.watches)
    gateway = run.scene.gateway_of(watcher)
    watcher.client.ask(Unsub(topics=list(watcher.persona.rooms)))
    say_goodbye(run, watcher)
    run.world.run(run.plan.knobs.interest_linger_ms + 5_000)
    wrong = list(cost_checks.i14_nothing_is_kept_for_who_is_gone(run.scene))
    assert any(what.startswith(f"{gateway}: keeps ") for what in wrong)


def test_two_updates_with_one_dot(run: Run) -> None:
    """They are of different keys, so neither would ever beat the other."""
    memory = ReplicaMemory()
    assert list(replica_checks.i3_a_stamp_names_one_value(run.scene, memory)) == []
    assert list(replica_checks.i12_no_two_updates_share_a_dot(run.scene, memory)) == []
    dot, row = next(iter(memory.written.items()))
    memory.written[dot] = row._replace(key=("default/room:x", "somebody", "s"), stamp=Stamp(dot[1]))
    memory.read.clear()
    assert list(replica_checks.i3_a_stamp_names_one_value(run.scene, memory)) == []
    wrong = list(replica_checks.i12_no_two_updates_share_a_dot(run.scene, memory))
    assert wrong
    assert all("one dot for" in what and "somebody" in what for what in wrong)
