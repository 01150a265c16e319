"""Counting the different users that a user watches in a day."""

import tracemalloc

from presence_actors.core.gateway.access.quotas import DAY_MS, WatchedUsers
from presence_actors.core.instants import Instant

START = Instant(0)


def names(first: int, end: int) -> list[str]:
    return [f"user-{number}" for number in range(first, end)]


def test_s_scrape_the_same_friends_cost_nothing_and_a_refusal_counts_no_user() -> None:
    watched = WatchedUsers(100)
    for _ in range(5):
        assert watched.wait_ms("eve", names(0, 90) * 2, START) == 0
    assert watched.wait_ms("eve", names(80, 101), Instant(5)) == DAY_MS - 5
    assert watched.wait_ms("eve", names(200, 210), START) == 0
    assert watched.wait_ms("eve", ["one more"], START) == DAY_MS
    assert watched.wait_ms("eve", names(0, 90), START) == 0
    assert watched.wait_ms("bob", names(300, 400), START) == 0


def test_s_scrape_a_day_ends_24_hours_after_its_first_watch() -> None:
    watched = WatchedUsers(2)
    assert watched.wait_ms("eve", ["a"], START) == watched.wait_ms("bob", ["a"], START) == 0
    assert watched.wait_ms("eve", ["b"], Instant(DAY_MS - 1)) == 0
    assert watched.wait_ms("eve", ["c"], Instant(DAY_MS - 1)) == 1
    assert watched.wait_ms("eve", ["c", "d"], Instant(DAY_MS)) == 0
    assert len(watched) == 1


def test_s_scrape_the_history_stays_within_its_memory() -> None:
    watched, friends = WatchedUsers(100, bytes_max=100_000), names(0, 20)
    tracemalloc.start()
    try:
        for watcher in names(0, 600):
            assert watched.wait_ms(f"default/{watcher}", friends, START) == 0
        used, _peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 50_000 < used < 120_000
    assert watched.wait_ms("default/user-599", names(20, 101), START) == DAY_MS
    assert watched.wait_ms("default/user-0", names(20, 101), START) == 0
