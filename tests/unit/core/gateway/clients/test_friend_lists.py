"""Watching users: first statuses, turns, and what a gateway keeps of a user."""

import pytest

from crdt.hlc import pack_stamp
from presence_actors.core import limits
from presence_actors.core.commands import Hide, ShareLastSeen
from presence_actors.core.events import ClientCaughtUp, ClientLagging, DeadlineReached
from presence_actors.core.gateway.topics import views
from presence_actors.core.gateway.topics.views import NO_ROWS, UserView
from presence_actors.core.messages import PRESENCE, Reach
from presence_actors.core.vocabulary import (
    DOUBT_CAP,
    STATUSES_CAP,
    Hello,
    Identity,
    Intent,
    Ok,
    Set,
    Statuses,
    StatusFrame,
    Sub,
    Unsub,
    Welcome,
)
from tests.unit.core.builders import LOBBY, W1, WALL, end, entry
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY, Stage, only, told

BOB = "default/user:bob"


def watcher(stage, user="carol", caps=(DOUBT_CAP, STATUSES_CAP)):
    connection = stage.connects(user)
    stage.says(connection, Hello(caps=list(caps)))
    stage.ticks()
    return connection


def shown(effects, connection):
    frames = []
    for one in told(effects, connection):
        frames += one.frames() if isinstance(one, Statuses) else [one]
    return [(one.user, one.status) for one in frames if isinstance(one, StatusFrame)]


def test_a_list_is_one_frame_once_it_has_loaded_and_at_once_if_it_is_known():
    stage = Stage()
    stage.enters("bob")
    carol, dave, old = watcher(stage), watcher(stage, "dave"), stage.enters("old")
    request = Sub(users=["ann", "bob", "cat"])
    assert stage.says(carol, request) == []
    frame = only(stage.ticks(), carol)
    assert (frame.offline, [one.user for one in frame.statuses]) == (["ann", "cat"], ["bob"])
    assert only(stage.says(dave, request), dave) == frame
    assert told(stage.says(old, request), old) == sorted(frame.frames(), key=lambda one: one.user)
    assert (stage.ticks(), stage.machine.inspect().subscriptions) == ([], 9)


def test_a_long_list_comes_in_parts():
    stage = Stage()
    carol = watcher(stage)
    stage.says(carol, Sub(users=[f"u{n}" for n in range(1_100)]))
    assert [len(one.offline) for one in told(stage.ticks(), carol)] == [500, 500, 100]


def test_users_that_do_not_load_are_unknown_each_after_its_own_wait():
    stage = Stage()
    carol, half = watcher(stage), KNOBS.snapshot_wait_ms // 2
    stage.replica.loads = False
    stage.says(carol, Sub(users=["carol", "bob"]))
    assert stage.passes(half) + stage.says(carol, Sub(users=["cat"])) == []
    assert shown(stage.passes(half), carol) == [("carol", "online"), ("bob", "unknown")]
    assert shown(stage.passes(half), carol) == [("cat", "unknown")]
    stage.hears(stage.replica.says(loaded=[BOB]))
    assert shown(stage.ticks(), carol) == [("bob", "offline")]


def test_a_held_list_is_unknown_in_one_frame():
    stage = Stage()
    stage.replica.loads = False
    carol = watcher(stage)
    stage.says(carol, Sub(users=["ann", "bob"]))
    frame = only(stage.passes(KNOBS.snapshot_wait_ms), carol)
    assert frame.statuses == [StatusFrame(user=one, status="unknown") for one in ("ann", "bob")]


def test_sessions_go_before_lists_which_take_turns(monkeypatch):
    monkeypatch.setattr(limits, "WORK_PER_TICK", 5)
    stage, request = Stage(), Sub(id=1, users=[f"u{n}" for n in range(16)])
    first, *others = (watcher(stage, f"w{n}") for n in range(5))
    stage.says(first, request)
    stage.passes(KNOBS.gateway_beat_ms)
    answers = [[*map(type, told(stage.says(one, request), one))] for one in others]
    assert (answers, stage.machine.backlog) == ([[Ok, Statuses], [Ok], [Ok], [Ok]], 48)
    late = stage.connects("late")
    assert isinstance(only(stage.says(late, Hello()), late), Welcome)
    stage.loses(others[2])
    served = [[e.connections for e in stage.happens(DeadlineReached())] for _ in range(3)]
    assert (served, stage.machine.backlog) == ([[[others[1]]], [[others[3]]], []], 0)


def test_a_list_waits_for_one_list_of_another_tenant(monkeypatch):
    monkeypatch.setattr(limits, "WORK_PER_TICK", 5)
    stage, request = AccessStage(), Sub(users=[f"u{n}" for n in range(16)])
    first, *crowd = (watcher(stage, f"w{n}") for n in range(9))
    known, ann = (stage.opens(Identity("quiet", user)) for user in ("known", "ann"))
    for connection in (first, known):
        stage.says(connection, request)
        stage.passes(KNOBS.gateway_beat_ms)
    for connection in (*crowd, ann):
        stage.says(connection, request)
    served = [stage.happens(DeadlineReached())[0].connections for _ in range(3)]
    assert served == [[crowd[1]], [ann], [crowd[2]]]


def test_a_watcher_that_arrives_between_a_change_and_its_tick_gets_the_change_once():
    stage = Stage()
    bob, carol, dave = stage.enters("bob"), watcher(stage), watcher(stage, "dave")
    stage.says(carol, Sub(users=["bob"]))
    stage.loses(bob, orderly=True)
    effects = stage.passes(1) + stage.says(dave, Sub(users=["bob"]))
    assert (shown(effects, carol), shown(effects, dave)) == ([], [("bob", "offline")])
    effects = stage.ticks()
    assert (shown(effects, carol), shown(effects, dave)) == ([("bob", "offline")], [])
    stage.says(stage.connects("bob"), Hello())
    assert [one.connections for one in stage.ticks()] == [[carol, dave]]


def test_hidden_users_stand_in_a_list_like_absent_ones():
    stage = AccessStage()
    clients = {user: stage.opens(token(user)) for user in ("ann", "ben")}
    stage.says(clients["ben"], Intent(status="invisible"))
    for user in clients:
        stage.commands(ShareLastSeen(user, shared=False))
    stage.commands(Hide("ann", ["carol"]))
    carol, users = watcher(stage), ["ann", "nobody", "ben"]
    effects = stage.says(carol, Sub(users=users)) + stage.ticks()
    assert only(effects, carol) == Statuses(offline=users)


@pytest.mark.parametrize("work", [5, 500])
def test_hidden_users_do_not_turn_unknown_ahead_of_absent_ones(monkeypatch, work):
    stage, users = AccessStage(), ["nobody", "ann", "none", "ben"]
    carol = watcher(stage)
    stage.says(carol, Sub(users=users))
    clients = {user: stage.opens(token(user)) for user in ("ann", "ben")}
    stage.commands(Hide("ann", ["carol"]))
    stage.says(clients["ben"], Intent(status="invisible"))
    stage.passes(1_000)
    monkeypatch.setattr(limits, "WORK_PER_TICK", work)
    for reach, status in ((NOT_READY, "unknown"), (ALL_REACHABLE, "offline")):
        effects = stage.hears(stage.replica.says(reach=reach))
        for _ in range(15):
            effects += stage.happens(DeadlineReached())
            stage.at += KNOBS.gateway_tick_ms
        assert shown(effects, carol) == [(user, status) for user in users]


def test_a_list_has_marks_for_a_client_that_takes_no_doubt():
    stage = Stage()
    carol = watcher(stage, caps=[STATUSES_CAP])
    stage.says(watcher(stage, "dave"), Sub(users=["bob"]))
    stage.ticks()
    stage.hears(stage.replica.says(reach=Reach(True, {W1: WALL}, {}, {})))
    frame = only(stage.says(carol, Sub(users=["bob"])), carol)
    assert frame == Statuses(statuses=[StatusFrame(user="bob", status="offline", as_of=WALL)])


def test_a_slow_reader_gets_only_the_newest_statuses():
    stage = Stage()
    bob, carol = stage.enters("bob"), watcher(stage)
    stage.says(carol, Sub(users=["bob"]))
    effects = stage.happens(ClientLagging(carol)) + stage.says(carol, Sub(users=["carol"]))
    for status in ("away", "dnd"):
        effects += stage.says(bob, Set(status=status)) + stage.ticks()
    assert effects == []
    effects = stage.happens(ClientCaughtUp(carol)) + stage.ticks()
    assert shown(effects, carol) == [("bob", "dnd"), ("carol", "online")]


def test_the_rest_of_a_list_does_not_wait_for_a_user_that_was_removed():
    stage = Stage()
    carol = watcher(stage)
    stage.says(carol, Sub(users=["carol", "bob"]))
    effects = stage.says(carol, Unsub(users=["bob"])) + stage.ticks()
    assert shown(effects, carol) == [("carol", "online")]
    assert (stage.machine.measure().kept_users, stage.machine.inspect().subscriptions) == (1, 1)


@pytest.mark.parametrize("is_old_at_replica", [True, False])
def test_tombstones_are_dropped_once_they_are_old_by_both_clocks(is_old_at_replica):
    stage = Stage()
    stage.says(watcher(stage), Sub(topics=["room:lobby"], users=["bob"]))
    bob = stage.enters("bob")
    stage.says(bob, Set(topic="room:lobby"))
    stage.ticks()
    stage.loses(bob, orderly=True)
    stage.ticks()
    stage.at += KNOBS.horizon.retention_ms + 1_000
    stage.replica.clock = pack_stamp(WALL + (stage.at if is_old_at_replica else 1_000), 0)
    stage.hears(stage.replica.says())
    stage.ticks()
    user, room = map(stage.machine._gateway.subscriptions.get, (BOB, LOBBY))
    assert (user.rows is NO_ROWS, not room.rows[PRESENCE]) == (is_old_at_replica,) * 2


def test_a_user_keeps_a_limited_number_of_tombstones(monkeypatch):
    monkeypatch.setattr(views, "TOMBSTONES_PER_TOPIC_VIEW_MAX", 3)
    view = UserView(BOB, 0)
    live, *others = (entry("bob", topic=BOB, session=f"s{n}") for n in range(5))
    for row in (live, *(end(one, written=2) for one in others)):
        view.merge(PRESENCE, row)
    assert [key[2] for key in view.rows[PRESENCE]] == ["s0", "s3", "s4"]
