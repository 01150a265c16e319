"""A trigger frees a seat once its player is gone: not sooner, not twice, and not much later."""

import pytest
from msgspec.structs import replace

from presence_actors.cli.act.rendering import explanation_lines
from presence_actors.config import parse_duration
from presence_actors.core.commands import Choose, Forget, Kick, Revoke, WhenGone
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.limits import TRIGGER_AFTER_MS_MAX, TRIGGER_STUCK_MS
from presence_actors.core.replica.webhooks import trigger_orders
from presence_actors.core.shared.placement import placed_on, shard_of
from presence_actors.core.shared.rules import is_on
from presence_actors.core.vocabulary import Bye, Intent, Set, Sub
from tests.long_runs import variants
from tests.simulation.seats import AFTER_MS, PLAYERS, ZONE, Club, S, one_node, table_of
from tests.simulation.steering import frames_to, in_room

pytestmark = pytest.mark.simulation


# In a calm.


@pytest.mark.slow
def test_a_seat_is_freed_after_the_last_tab_has_left_and_the_webhook_says_when() -> None:
    club = Club()
    club.grant()
    one, two, _elsewhere = club.sit(0), club.sit(1), club.open_tabs(2)
    club.stand_up(one)
    club.holds(2 * AFTER_MS)
    left_at = club.now.wall
    posts = club.frees_when_they_stand_up(two)
    assert {(one.notify.user, one.notify.room) for one in posts} == {
        (user, f"table-of-{user}") for user in PLAYERS
    }
    assert all(0 <= one.notify.left_at - left_at < 100 for one in posts)
    assert not any(map(is_on, club.stored()))


def test_a_player_has_after_for_her_first_join_and_for_each_return() -> None:
    club = one_node()
    club.grant()
    club.holds(AFTER_MS - 2 * S)
    tabs = club.sit(0)
    for _ in range(3):
        club.stand_up(tabs)
        club.holds(AFTER_MS - S)
        tabs = club.sit(0)
    club.frees_when_they_stand_up(tabs)
    club.grant()
    club.holds(AFTER_MS - S)
    club.frees(2 * S - AFTER_MS, reason=None)


def test_setting_a_trigger_again_keeps_its_count_and_cancelling_ends_it() -> None:
    club = one_node()
    kept, cancelled = club.grant(), club.grant()
    club.holds(AFTER_MS - 2 * S)
    for command in kept + [replace(one, cancels=True) for one in cancelled]:
        assert club.call(command).refusal is None
    posts = club.frees(3 * S - AFTER_MS, reason=None)
    assert {one.notify.trigger for one in posts} == {one.id for one in kept}


def test_a_trigger_without_a_user_waits_for_an_empty_room() -> None:
    club = one_node()
    club.grant(user=None, room="room:hall")
    tabs = club.open_tabs(0)
    for tab in tabs:
        tab.ask(Set(topic="room:hall"))
    for tab in tabs:
        club.holds(AFTER_MS + S)
        tab.ask(Bye())
    assert {one.notify.user for one in club.frees()} == {None}


@pytest.mark.parametrize("goodbye", [Bye(), Intent(status="invisible")])
def test_a_trigger_without_a_room_waits_for_offline_and_hiding_looks_the_same(goodbye) -> None:
    club = one_node()
    club.grant(room=None)
    tabs = club.sit(0, keep=True)
    club.stand_up(tabs)
    club.holds(2 * AFTER_MS)
    left_at = club.now.wall
    for tab in tabs:
        tab.ask(goodbye)
    club.holds(AFTER_MS - S)
    if goodbye != Bye():
        club.open_tabs(0)
    assert all(0 <= one.notify.left_at - left_at < 100 for one in club.frees(2 * S - AFTER_MS))
    statuses = [one for one in club.attempts if isinstance(one, Notify)]
    assert {one.reason for one in statuses if one.status == "offline"} == {"left"}


@pytest.mark.parametrize("status", ["", "dnd", "invisible"])
def test_a_job_that_writes_the_intent_of_an_absent_user_delays_no_trigger(status) -> None:
    club = one_node()
    club.grant(room=None)
    for tab in club.sit(0):
        tab.ask(Bye())
    for number in range(AFTER_MS // S - 1):
        club.holds(S)
        for user in PLAYERS:
            club.act("a/g0", Choose(user, Intent(status=status, text=f"mail {number}")))
    club.frees(2 * S - AFTER_MS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("going", "reason"),
    [
        ("closes", "left"),
        ("browses", "left"),
        ("silence", "timeout"),
        pytest.param("crash", "gateway_lost", marks=pytest.mark.long),
    ],
)
def test_left_at_is_her_last_contact_but_the_count_starts_at_the_leave(going, reason) -> None:
    club = Club(machines=3 if going == "crash" else 1, shards=2)
    kinds = [{}, {"user": None}, *[{"room": None}] * (going != "browses")]
    for fields in kinds:
        club.grant(**fields)
    tabs = club.sit(2 if going == "crash" else 0)
    for tab in tabs:
        tab.ask(Set(topic=table_of(tab.name), meta={"move": "e4"}))
    club.run(100)
    went_at = club.now.wall
    for tab in tabs:
        if going == "browses":
            club.next_page(tab, 0, away_ms=100)
        elif going == "closes":
            club.close_page(tab)
        elif going == "silence":
            tab.freeze()
        else:
            tab.vanish()
    club.restart(ZONE[2:] * (going == "crash"))
    waits_ms = 15 * S if reason == "left" else 75 * S
    club.holds(waits_ms + AFTER_MS - 2 * S)
    club.run(10 * S)
    assert [one.notify.reason for one in club.posts] == [reason] * len(kinds) * len(PLAYERS)
    for one in club.posts:
        assert abs(one.notify.left_at - went_at) < S
        assert one.notify.at >= went_at + waits_ms + AFTER_MS - S


@pytest.mark.parametrize(
    ("command", "reason"),
    [(Kick, "kicked"), (lambda user: Revoke(user, room=table_of(user)), "forbidden")],
)
def test_a_leave_that_she_did_not_choose_has_its_own_reason(command, reason) -> None:
    club = one_node()
    club.grant()
    club.sit(0)
    for user in PLAYERS:
        club.act("a/g0", command(user))
    club.frees(reason=reason)


def test_a_tenant_sees_neither_the_users_nor_the_triggers_of_another() -> None:
    club = one_node()
    ours, tabs = club.grant(), club.sit(0)
    for command in ours:
        club.call(replace(command, cancels=True), namespace="staging")
    club.grant(namespace="staging")
    assert {one.notify.namespace for one in club.frees(reason=None)} == {"staging"}
    assert {one.notify.namespace for one in club.frees_when_they_stand_up(tabs)} == {"default"}


@pytest.mark.slow
def test_forgetting_fires_her_triggers_and_empties_her_room() -> None:
    club = one_node()
    for fields in ({}, {"room": None}, {"user": None}):
        club.grant(**fields)
    club.sit(0)
    for user in PLAYERS:
        club.act("a/g0", Forget(user))
    club.run(30 * S)
    assert [one.notify.user for one in club.posts] == [None] * 3 * len(PLAYERS)
    assert [one.notify.room for one in club.posts].count(None) == 2 * len(PLAYERS)
    assert {row.key[1] for row in club.stored(("trigger/", "progress/"))}.isdisjoint(PLAYERS)


@pytest.mark.slow
def test_a_crowded_room_frees_the_seats_of_those_who_leave_and_no_others() -> None:
    club = one_node()
    tabs = [club.client(f"guest-{index}", gateways=[0]) for index in range(40)]
    for tab in tabs:
        tab.ask(Set(topic="room:hall"))
        club.act("a/g0", WhenGone(tab.name, tab.name, "room:hall", AFTER_MS))
    club.holds(2 * AFTER_MS)
    again = club.client("guest-0", gateways=[0])
    again.ask(Set(topic="room:hall"))
    for tab in tabs[:10]:
        tab.ask(Bye())
    club.run(AFTER_MS + 2 * S)
    assert sorted(one.notify.user for one in club.posts) == [one.name for one in tabs[1:10]]


@pytest.mark.slow
@pytest.mark.parametrize("gateways", variants([0] * 8, [0, 1, 2] * 3))
def test_a_user_who_opens_page_after_page_leaves_each_room_in_its_own_time(gateways) -> None:
    club = Club()
    tab = club.client("ann", gateways=[0])
    for index, gateway in enumerate(gateways):
        tab.ask(Set(topic=f"room:page-{index}"))
        club.run(5 * S)
        tab = club.next_page(tab, gateway, away_ms=200)
    rooms = club.read([f"room:page-{index}" for index in range(8)], []).topics
    assert [bool(one.entries) for one in rooms[:4]] == [False] * 4
    assert rooms[-1].entries


@pytest.mark.long
def test_slow_reloads_keep_a_seat() -> None:
    club = Club()
    club.call(WhenGone("seat", "ann", table_of("ann"), AFTER_MS))
    tab = club.sit(0)[0]
    for gateway in (0, 1, 1):
        tab = club.next_page(tab, gateway, away_ms=12 * S)
        club.holds(12 * S)
        tab.ask(Set(topic=table_of("ann")))
        club.holds(S)


# Invisible players.


def test_hiding_frees_a_seat_that_is_not_kept() -> None:
    club = one_node()
    club.grant()
    for tab in club.sit(0):
        tab.ask(Intent(status="invisible"))
    club.frees()


def what_a_watcher_gets(*, keep: bool) -> list[str]:
    """Hide, act, roam and return. Only with `keep` do the seats hold."""
    club = Club()
    club.grant()
    tabs, watcher = club.sit(0, 1, keep=keep), club.client("spy", gateways=[2])
    watcher.ask(Sub(users=PLAYERS, topics=[*map(table_of, PLAYERS)]))
    club.run(S)
    for tab in tabs:
        tab.ask(Intent(status="invisible"))
    club.run(S)
    frames = frames_to(club, watcher)
    for tab in tabs:
        tab.ask(Set(topic=table_of(tab.name), meta={"move": "e4"}))
        club.drop(tab)
    more = club.sit(1, keep=keep)
    club.run(2 * AFTER_MS)
    answer = club.read([*map(table_of, PLAYERS)], PLAYERS)
    assert [one.entries for one in answer.topics] == [[]] * len(PLAYERS)
    assert {one.status for one in answer.users} == {"offline"}
    assert len(club.posts) == (0 if keep else len(PLAYERS))
    club.stand_up(more)
    club.run(S)
    unseen = [one for one in frames if '"pong"' not in one]
    for tab in tabs:
        tab.ask(Intent(status=""))
    club.run(2 * AFTER_MS)
    assert [in_room(watcher, table_of(user)) for user in PLAYERS] == [[user] for user in PLAYERS]
    if keep:
        assert club.posts == []
        club.frees_when_they_stand_up(tabs)
    return unseen


@pytest.mark.slow
def test_an_invisible_player_keeps_her_seat_and_no_watcher_learns_of_it() -> None:
    assert what_a_watcher_gets(keep=True) == []


@pytest.mark.long
def test_without_keep_a_watcher_gets_the_same() -> None:
    assert what_a_watcher_gets(keep=False) == []


@pytest.mark.slow
def test_an_invisible_player_keeps_her_seat_through_a_restart_and_loses_it_by_leaving() -> None:
    club = one_node()
    club.grant()
    tabs = club.sit(0, keep=True)
    for tab in tabs:
        tab.ask(Intent(status="invisible"))
    club.run(S)
    club.restart(ZONE[:1])
    club.holds(90 * S)
    club.frees_when_they_stand_up(tabs)


# Faults.


@pytest.mark.slow
def test_a_call_is_answered_only_once_a_crash_cannot_lose_it() -> None:
    club = one_node()
    club.grant()
    club.restart(ZONE[:1])
    club.holds(75 * S)
    club.frees(reason=None)


@pytest.mark.long
def test_a_restart_holds_a_seat_for_a_tab_that_is_slow_to_return() -> None:
    club = Club()
    club.grant()
    one, two = club.sit(0), club.sit(1)
    club.hold_back(two, 25 * S)
    club.restart()
    club.run(10 * S)
    club.stand_up(one)
    club.holds(75 * S)
    club.frees_when_they_stand_up(two)


@pytest.mark.long
def test_a_player_who_vanishes_with_her_gateway_loses_her_seat() -> None:
    club = Club()
    club.grant()
    for tab in club.sit(2):
        tab.vanish()
    club.restart(ZONE[2:])
    club.holds(75 * S)
    club.frees(7 * S, reason="gateway_lost")


@pytest.mark.slow
@pytest.mark.parametrize("lost", variants("a/w0", "a/w2"))
def test_a_lost_machine_delays_the_leave_of_a_player_elsewhere_by_at_most_45_s(lost) -> None:
    club = Club()
    club.grant()
    tabs = club.sit(1)
    club.power_off(lost)
    club.run(4 * S)
    club.stand_up(tabs)
    club.frees(41 * S)


@pytest.mark.long
def test_a_join_behind_a_cut_counts_even_if_its_gateway_dies_unheard() -> None:
    club = Club()
    club.part(ZONE[2:], 10 * S)
    club.run(S)
    requests = [club.act("a/g0", WhenGone(u, u, table_of(u), AFTER_MS)) for u in PLAYERS]
    tabs = club.sit(2)
    club.run(4 * S)
    club.hold_back(tabs, 25 * S)
    club.restart(ZONE[2:])
    club.holds(95 * S)
    assert club.acted.keys() >= {*requests}
    club.frees_when_they_stand_up(tabs)


@pytest.mark.slow
def test_a_tab_in_another_zone_holds_a_seat_through_a_cut() -> None:
    club = Club("ab", machines=1, shards=2)
    club.grant(at="b/g0")
    one = club.sit(0, zone="b")
    club.part(ZONE[:1], 40 * S)
    club.run(5 * S)
    two = club.sit(0)
    club.stand_up(one)
    club.holds(50 * S)
    assert {one.zone for one in club.frees_when_they_stand_up(two)} == {"b"}


@pytest.mark.slow
def test_the_triggers_of_a_retired_zone_are_posted_by_the_rest() -> None:
    club = Club("ab", machines=1, shards=2)
    club.grant(at="b/g0")
    tabs = club.sit(0)
    club.run(S)
    club.power_off("b/w0")
    club.stand_up(tabs)
    club.holds(20 * S)
    club.retire("b")
    assert {one.zone for one in club.frees(80 * S)} == {"a"}


@pytest.mark.slow
def test_a_player_whom_an_overload_keeps_out_keeps_her_seat() -> None:
    club = one_node()
    club.grant()
    tabs = club.sit(0)
    club.overload(ZONE[0], 150 * S)
    for tab in tabs:
        club.drop(tab)
    club.holds(250 * S)
    club.frees_when_they_stand_up(tabs)


@pytest.mark.long
def test_a_player_whose_own_shard_is_down_keeps_her_seat() -> None:
    """Her gateway cannot know whether she is invisible, so it writes her to no room."""
    club = Club(machines=5, shards=8)

    def hosts(topic: str) -> set[str]:
        return {*placed_on(shard_of(f"default/{topic}", shards=8), club.directory("a").layout)}

    user = next(one for one in PLAYERS if hosts(f"user:{one}").isdisjoint(hosts(table_of(one))))
    lost = hosts(f"user:{user}")
    far = next(index for index in range(5) if f"a/w{index}" not in lost)
    club.restart(sorted(lost), 160 * S)
    club.run(110 * S)
    assert club.call(WhenGone("seat", user, table_of(user), AFTER_MS), f"a/g{far}").refusal is None
    tabs = club.sit(far)
    club.holds(150 * S)
    club.stand_up(tabs)
    assert club.run_until(lambda: bool(club.posts), AFTER_MS + 2 * S)


@pytest.mark.long
def test_triggers_move_with_their_shards_and_outlive_a_rolling_restart() -> None:
    club = Club()
    club.grant()
    tabs = club.sit(0, 1)
    club.rollout().restart()
    club.holds(100 * S)
    club.power_off(ZONE[2])
    club.holds(40 * S)
    club.remove_machine(ZONE[2])
    club.holds(100 * S)
    club.frees_when_they_stand_up(tabs)


# The receiver.


@pytest.mark.slow
def test_a_retry_is_dropped_if_she_has_returned_meanwhile() -> None:
    club = one_node()
    club.accepts = lambda _: False
    club.grant()
    club.run(AFTER_MS + 2 * S)
    tabs = club.sit(0)
    club.accepts = lambda _: True
    club.holds(20 * S)
    club.frees_when_they_stand_up(tabs)


@pytest.mark.slow
@pytest.mark.parametrize("room", [table_of("ann"), None])
def test_each_leave_has_one_id_and_waits_for_no_backoff_of_an_earlier_one(room) -> None:
    club = one_node()
    club.accepts = lambda _: False
    club.call(WhenGone("seat", "ann", room, AFTER_MS))
    ids = []
    for span_ms in (AFTER_MS + 35 * S, AFTER_MS + 3 * S):
        tab = club.sit(0)[0]
        club.attempts.clear()
        tab.ask(Bye())
        club.run(span_ms)
        ids.append([one.id for one in club.attempts if isinstance(one, NotifyGone)])
    assert all(len(some) > 1 and len({*some}) == 1 for some in ids)
    assert ids[0][0] != ids[1][0]


@pytest.mark.slow
def test_operators_learn_which_triggers_are_stuck_and_why() -> None:
    club = one_node()
    club.accepts = lambda _: False
    ids = {one.id for one in club.grant()}

    def views() -> list:
        return [one.notices.triggers for one in club.worker(0).inspect().replicas]

    club.run(AFTER_MS + TRIGGER_STUCK_MS - 2 * S)
    assert [sum(getattr(one, n) for one in views()) for n in ("armed", "due", "stuck")] == [6, 6, 0]
    club.run(4 * S)
    named = [one for view in views() for one in view.named]
    assert sum(one.stuck for one in views()) == len(PLAYERS)
    assert {one.waits_for for one in named} == {"receiver"}
    assert {one.id for one in named} <= ids


# Refusals.


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (WhenGone("seat"), "a user, a room or both"),
        (WhenGone("seat", "ann", after_ms=3_499), "from 3.5 s"),
        (WhenGone("seat", "ann", after_ms=TRIGGER_AFTER_MS_MAX + 1), "to 30 days"),
    ],
)
def test_a_call_that_makes_no_sense_is_refused(command, words) -> None:
    assert words in one_node().call(command).refusal.message


@pytest.mark.parametrize("limit", ["TRIGGERS_PER_TARGET_MAX", "TRIGGERS_PER_SHARD_MAX"])
def test_a_limit_refuses_only_further_triggers_of_that_tenant(limit, monkeypatch) -> None:
    monkeypatch.setattr(trigger_orders, limit, 2)
    club, (one, two, three) = one_node(), (WhenGone(name, "ann") for name in "123")
    assert [club.call(each).refusal for each in (one, two, one)] == [None] * 3
    assert club.call(three).refusal.code == "too_many"
    assert club.call(three, namespace="other").refusal is None
    assert club.call(replace(one, cancels=True)).refusal is None
    assert club.call(three).refusal is None


# "Why was I thrown out?"


@pytest.mark.parametrize(
    ("after", "shown"),
    [("3500ms", "3.5 s"), ("90s", "1 min 30 s"), ("36h", "1 d 12 h"), ("30d", "30 d")],
)
def test_an_explanation_shows_a_long_after_in_large_units(after, shown) -> None:
    club = one_node()
    club.grant()
    explanation = club.explain("ann")
    trigger = replace(explanation.triggers[0], after_ms=parse_duration("after", after))
    text = "\n".join(explanation_lines(replace(explanation, triggers=[trigger])))
    assert f"for {shown}; set" in text


def test_an_explanation_has_her_rooms_her_triggers_and_what_they_wait_for() -> None:
    club = one_node()
    club.grant(id="seat")
    tabs = club.sit(0)

    def waits() -> list[tuple]:
        return [(one.id, one.waits_for, one.outcome) for one in club.explain("ann").triggers]

    club.run(3 * S)
    assert waits() == [("seat", "leave", None)]
    club.stand_up(tabs)
    club.run(S)
    assert waits() == [("seat", "after", None)]
    club.frees()
    assert waits() == [("seat", "", "accepted")]
    text = "\n".join(explanation_lines(club.explain("ann")))
    for words in (
        "seat: gone from table-of-ann for 5 s",
        "fired; the backend accepted it",
        "joined room:table-of-ann",
        "left room:table-of-ann",
        "webhook sent: online",
        "The history reaches back to",
    ):
        assert words in text


@pytest.mark.slow
def test_an_explanation_says_what_it_has_left_out() -> None:
    club = one_node()
    tab = club.client("ann", gateways=[0])
    for index in range(40):
        tab.ask(Set(topic=f"room:{index}"))
        club.run(100)
        tab = club.next_page(tab, 0, away_ms=100)
    explanation = club.explain("ann")
    text = "\n".join(explanation_lines(explanation))
    assert explanation.complete_since == explanation.transitions[0].at
    assert "are left out" in text
    assert "The history reaches back to" not in text
