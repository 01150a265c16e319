"""A trigger keeps its count through restarts, and only while no return can have been missed."""

from collections import Counter

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import WhenGone
from presence_actors.core.events import RestoreRequested
from presence_actors.core.replica.persistence import batches_by_shard
from presence_actors.core.replica.records.retention import records_to_restore
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.shared.rules import is_trigger
from presence_actors.core.vocabulary import Bye, Intent, Set, Unset
from presence_actors.lab.sim.cluster import world as world_module
from tests.long_runs import variants
from tests.simulation.seats import AFTER_MS, PLAYERS, ZONE, Club, Post, S, one_node, table_of

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

HOUR = 3_600 * S
#: Longer than the wait after a restart, so that a count that began anew would show.
LONG_MS = 130 * S
RETURNS_MS = 75 * S
#: What a replica allows for wrong clocks when it takes a count over, and a moment to post.
LATE_MS = 7 * S


def visit(club: Club, *gateways: int, **options) -> int:
    """Let all players come and quit. Return when they have quit."""
    for tab in club.sit(*gateways, **options):
        tab.ask(Bye())
    left_ms = club.elapsed_ms
    club.run(S)
    return left_ms


def fires(
    club: Club, at_ms: int, late_ms: int = LATE_MS, reason: str | None = "left"
) -> list[Post]:
    """Assert that all seats are freed at this time, or that much later."""
    club.holds(at_ms - club.elapsed_ms)
    return club.frees(late_ms - AFTER_MS, reason=reason)


def start_anew(club: Club, **options) -> None:
    """Stop all processes, and start others on the same disks."""
    club.replace_cluster(replace(club.config, **options))


# It survives.


@pytest.mark.parametrize("kind", [{}, {"room": None}, {"user": None}])
def test_a_restart_keeps_when_and_how_she_left(kind) -> None:
    club = one_node()
    club.grant(after_ms=LONG_MS, **kind)
    left_ms = visit(club, 0)
    left_at = club.now.wall - S
    club.run(20 * S)
    club.restart(ZONE[:1])
    for one in fires(club, left_ms + LONG_MS):
        assert abs(one.notify.left_at - left_at) < 100
        assert abs(one.notify.at - left_at - LONG_MS) < 100


def test_a_count_that_ends_during_a_restart_waits_only_for_its_returns() -> None:
    club = one_node()
    club.grant(after_ms=45 * S)
    visit(club, 0)
    club.run(20 * S)
    club.restart(ZONE[:1])
    fires(club, club.elapsed_ms + RETURNS_MS)


def test_a_trigger_of_a_user_who_never_comes_counts_from_its_call() -> None:
    club = one_node()
    club.grant(id="earlier", after_ms=10 * LONG_MS)
    club.run(20 * S)
    set_ms = club.elapsed_ms
    club.grant(after_ms=LONG_MS)
    club.run(20 * S)
    club.restart(ZONE[:1])
    fires(club, set_ms + LONG_MS, reason=None)


def test_a_player_who_vanishes_in_a_restart_leaves_when_she_has_had_her_chance() -> None:
    club = one_node()
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    club.run(10 * S)
    tabs = club.sit(0)
    club.run(30 * S)
    for tab in tabs:
        tab.vanish()
    lost_ms, lost_at = club.elapsed_ms, club.now.wall
    club.restart(ZONE[:1])
    posts = fires(club, lost_ms + RETURNS_MS + LONG_MS, reason="gateway_lost")
    assert all(0 <= lost_at - one.notify.left_at < 3 * S for one in posts)


@pytest.mark.parametrize("skips", variants(True, False))
def test_three_days_end_on_time_through_a_restart_each_hour(skips) -> None:
    """The gate skips the idle part of each hour, which takes the long run minutes."""
    club = Club(machines=1, shards=1)
    club.grant(after_ms=72 * HOUR)
    left_ms = visit(club, 0)
    left_at = club.now.wall - S
    for hour in range(1, 73):
        until_ms = left_ms + hour * HOUR - 30 * S
        (club.stall if skips else club.run)(until_ms - 3 * S - club.elapsed_ms)
        club.run(3 * S)
        club.restart(ZONE[:1])
        club.holds(8 * S)
    posts = fires(club, left_ms + 72 * HOUR, late_ms=120 * S)
    assert all(abs(one.notify.left_at - left_at) < 100 for one in posts)


@pytest.mark.parametrize("event", variants("rolling restart", "lost machine", "crash", "scaling"))
def test_a_takeover_or_a_move_does_not_begin_the_count_anew(event) -> None:
    club = Club()
    club.grant(after_ms=LONG_MS)
    left_ms = visit(club, 1)
    club.run(15 * S)
    if event == "rolling restart":
        club.rollout().restart()
    elif event == "lost machine":
        club.power_off(ZONE[0])
    elif event == "crash":
        club.restart()
    else:
        club.rollout().scale(workers=2, gateways=2)
    fires(club, left_ms + LONG_MS)


def test_progress_follows_its_trigger_into_another_number_of_shards() -> None:
    club = one_node()
    club.grant(after_ms=LONG_MS)
    left_ms = visit(club, 0)
    club.run(20 * S)
    start_anew(club, shards=5)
    fires(club, left_ms + LONG_MS)


def test_a_hidden_visit_shows_in_no_count() -> None:
    club = one_node()
    club.grant(room=None, after_ms=LONG_MS)
    tabs = club.sit(0)
    hid_ms = club.elapsed_ms
    for tab in tabs:
        tab.ask(Intent(status="invisible"))
    club.run(20 * S)
    for tab in tabs:
        tab.ask(Bye())
    club.run(10 * S)
    club.restart(ZONE[:1])
    club.run(10 * S)
    visit(club, 0)
    fires(club, hid_ms + LONG_MS)


# It never counts from a leave after which she has returned.


@pytest.mark.parametrize("stays", variants(True, False))
def test_a_return_behind_a_cut_counts_even_if_that_side_restarts(stays) -> None:
    """That zone has no webhook, and its tombstones are gone."""
    club = Club("ab", machines=1, shards=2)
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    club.config, speaking = replace(club.config, webhook=None), club.config
    club.restart(["b/w0"])
    club.run(10 * S)
    club.part(ZONE[:1], 40 * S)
    club.run(10 * S)
    tabs = club.sit(0, zone="b")
    club.run(5 * S)
    for tab in tabs:
        tab.vanish() if stays else tab.ask(Bye())
    left_ms = club.elapsed_ms
    club.run(S)
    club.restart(["b/w0"])
    club.run(10 * S)
    club.config = speaking
    if stays:  # Her leave is the news of her loss, which waits for the heal.
        fires(club, left_ms + LONG_MS, 30 * S, "gateway_lost")
    else:
        fires(club, left_ms + LONG_MS)


def test_progress_behind_a_cut_does_not_revive_a_cancelled_trigger() -> None:
    club = Club("ab", machines=1, shards=2)
    commands = club.grant(at="b/g0")
    tabs = club.sit(0, zone="b")
    club.part(ZONE[:1], 20 * S)
    club.run(5 * S)
    for command in commands:
        club.call(replace(command, cancels=True))
    club.stand_up(tabs)
    club.holds(40 * S)
    assert club.stored("progress/") == []


@pytest.mark.parametrize("jump_ms", [HOUR, 20 * S])
@pytest.mark.parametrize("is_seen", [True, False])
def test_a_clock_that_jumps_ahead_shortens_no_count_also_after_a_restart(jump_ms, is_seen) -> None:
    club = one_node()
    club.grant(id="earlier", after_ms=10 * HOUR)
    club.run(10 * S)
    since_ms = club.elapsed_ms
    club.grant(after_ms=LONG_MS)
    since_ms = visit(club, 0) if is_seen else since_ms
    club.set_clock(ZONE[0], ahead_ms=jump_ms)
    club.holds(20 * S)
    club.restart(ZONE[:1])
    fires(club, since_ms + LONG_MS, reason="left" if is_seen else None)


def test_a_clock_that_is_ahead_at_the_start_and_is_then_corrected_shortens_no_count() -> None:
    club = one_node()
    club.grant(after_ms=LONG_MS)
    left_ms = visit(club, 0)
    club.run(20 * S)
    club.restart(ZONE[:1])
    club.set_clock(ZONE[0], ahead_ms=25 * S)
    club.run(10 * S)
    club.set_clock(ZONE[0], ahead_ms=0)
    fires(club, left_ms + LONG_MS)


@pytest.mark.parametrize("shards", variants(2, 3))
def test_it_counts_anew_if_the_last_file_is_lost(shards) -> None:
    club = Club(machines=2, shards=2)
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    club.run(3 * S)
    club.restart(ZONE[:1], down_ms=25 * S)
    club.run(15 * S)
    visit(club, 1)
    club.disk_on[ZONE[1]].files.clear()
    start_anew(club, shards=shards)
    club.run(2 * S)
    club.open_shards()
    fires(club, club.elapsed_ms + LONG_MS, reason=None)


def test_an_older_file_beside_the_last_one_costs_nothing() -> None:
    club = Club(machines=2, shards=2)
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    club.run(3 * S)
    club.restart(ZONE[:1], down_ms=25 * S)
    club.run(15 * S)
    left_ms = visit(club, 1)
    club.run(8 * S)
    start_anew(club)
    fires(club, left_ms + LONG_MS)


@pytest.mark.long
def test_a_machine_that_returns_with_an_old_file_delays_a_count_only_by_one_wait() -> None:
    """It was cut off when she left, so its file has her there until it lost power."""
    club = Club()
    club.grant(after_ms=2 * LONG_MS)
    tabs = club.sit(1)
    club.run(3 * S)
    club.part(ZONE[2:], 15 * S)
    club.stand_up(tabs)
    left_ms = club.elapsed_ms
    club.run(10 * S)
    club.power_off(ZONE[2])
    club.run(LONG_MS)
    club.power_on(ZONE[2])
    club.holds(left_ms + 2 * LONG_MS - club.elapsed_ms)
    club.run(10 * S + RETURNS_MS + LATE_MS)
    assert len(club.posts) == len(PLAYERS)


def test_it_counts_anew_after_a_restore() -> None:
    club = one_node()
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    club.run(30 * S)
    backup = club.disk_on[ZONE[0]].files.pop(ZONE[0]).read()
    start_anew(club)
    club.run(30 * S)
    records, _ = records_to_restore(backup, club.now.wall, ended_intent_ms=HOUR)
    for shard, rows in batches_by_shard(records, shards=2):
        club.tell(ZONE[0], RestoreRequested(shard, rows, replace=False))
    restored_ms = club.elapsed_ms
    club.run(20 * S)
    club.restart(ZONE[:1])
    fires(club, restored_ms + LONG_MS, reason=None)


@pytest.mark.parametrize("machines", [1, 2])
def test_it_counts_anew_after_a_spell_under_a_release_without_progress(machines, monkeypatch):
    """One node learns of that from its file. Of two, one starts without any, and asks its peer."""
    club = Club(machines=machines, shards=2)
    club.grant(after_ms=LONG_MS)
    visit(club, 0)
    with monkeypatch.context() as earlier:
        earlier.setattr(world_module, "tagged", lambda bits: bits)
        earlier.setattr(
            "presence_actors.core.replica.webhooks.progress.Progress.take_records", lambda _: []
        )
        club.restart(ZONE[:machines])
        club.run(30 * S)
        visit(club, 0)
        club.restart(ZONE[:machines])
        club.run(20 * S)
    if machines == 2:
        club.disk_on[ZONE[0]].files.clear()
    club.restart(ZONE[:1])
    fires(club, club.elapsed_ms + LONG_MS - 3 * S, LATE_MS + 3 * S, reason=None)


# What is stored.


def test_a_thousand_visits_leave_one_record_and_the_end_of_the_trigger_none() -> None:
    club = one_node()
    command = WhenGone("seat", "ann", table_of("ann"), AFTER_MS)
    club.call(command)
    tab, sizes = club.client("ann", gateways=[0]), Counter()
    for _ in range(1_000):
        tab.ask(Set(topic=table_of("ann")))
        club.run(60)
        tab.ask(Unset(topic=table_of("ann")))
        club.run(60)
        sizes[sum(len(row.value) for row in club.stored(("trigger/", "progress/")))] += 1
    assert len(club.stored("progress/")) == 1
    assert max(sizes) < 80
    club.call(replace(command, cancels=True))
    club.run(5 * S)
    assert club.stored("progress/") == []


def test_triggers_that_release_0_3_has_put_into_their_users_shards_reach_their_rooms() -> None:
    club = Club(machines=2, shards=4)
    club.grant()
    club.sit(0)
    club.run(3 * S)
    for disks in club.disk_on.values():
        for file in disks.files.values():
            by_index = {key.shard: one.records for key, one in file.shards.items()}
            found = [row for some in by_index.values() for row in some.values() if is_trigger(row)]
            for number, row in enumerate(found):
                del by_index[shard_of(f"default/{table_of(row.key[1])}", shards=4)][row.key]
                by_index[shard_of(row.key[0], shards=4)][row.key] = row._replace(
                    stamp=row.stamp + number
                )
    start_anew(club)
    club.holds(90 * S)
    assert len(club.stored()) == 2 * len(PLAYERS)
    club.frees_when_they_stand_up(club.clients)
