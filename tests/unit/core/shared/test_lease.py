"""When leases expire, and how a stall postpones that."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from presence_actors.core.instants import Instant
from presence_actors.core.shared.lease import LeaseTable, StallGuard

# Tests the expiry of leases.


def table_of(**ends: int) -> LeaseTable[str]:
    """Return a table with these leases."""
    table: LeaseTable[str] = LeaseTable()
    for key, end in ends.items():
        table.renew(key, Instant(end))
    return table


def test_leases_end_in_the_order_of_their_ends_and_of_their_keys() -> None:
    """Two runs with the same input end sessions in the same order."""
    table = table_of(carol=50, bob=70, dave=50)
    assert table.take_expired(Instant(80), at_most=2) == ["carol", "dave"]
    assert table.take_expired(Instant(80)) == ["bob"]


def test_prolong_extends_existing_leases_and_grants_none() -> None:
    """Other leases keep their expiry."""
    table = table_of(alice=10, bob=20, carol=30)
    table.prolong(["carol", "alice", "dave"], Instant(40))
    assert len(table) == 3
    assert table.take_expired(Instant(39)) == ["bob"]
    assert table.take_expired(Instant(40)) == ["alice", "carol"]


def test_the_deadline_does_not_wake_for_leases_that_were_released() -> None:
    """Stale heap items are skipped."""
    table = table_of(alice=100, bob=300)
    table.release("alice")
    assert table.deadline() == 300
    table.release("bob")
    assert table.deadline() is None


def test_many_released_leases_leave_nothing_behind() -> None:
    """A gateway that serves millions of short sessions does not remember them."""
    table = table_of(keeper=9_999)
    for number in range(10_000):
        table.renew(f"s{number}", Instant(5_000))
        table.release(f"s{number}")
    assert len(table._heap) <= 2 * len(table) + 65
    assert table.take_expired(Instant(9_999)) == ["keeper"]


STEPS = st.lists(
    st.tuples(st.sampled_from("abc"), st.none() | st.integers(0, 20), st.integers(0, 3)),
    max_size=40,
)


@pytest.mark.slow
@given(STEPS)
@example([("a", 100, 99), ("b", None, 1)]).via("at its instant and not before")
@example([("a", 100, 0), ("a", 200, 199), ("b", None, 1)]).via("renewed")
@example([("a", 1, 0), ("b", 1, 0), ("a", 2, 2)]).via("in the order of its new end")
@example([("a", 100, 0), ("a", 10, 10), ("b", None, 90)]).via("shortened")
@example([("a", 100, 0), ("a", None, 100)]).via("released")
def test_a_table_ends_exactly_what_a_plain_dictionary_would(
    steps: list[tuple[str, int | None, int]],
) -> None:
    """The deadline is also never later than the earliest expiry."""
    table: LeaseTable[str] = LeaseTable()
    ends: dict[str, int] = {}
    now = 0
    for key, span, passes in steps:
        if span is None:
            table.release(key)
            ends.pop(key, None)
        else:
            table.renew(key, Instant(now + span))
            ends[key] = now + span
        deadline = table.deadline()
        assert (deadline is None) == (not ends)
        assert deadline is None or deadline <= min(ends.values())
        now += passes
        over = sorted((end, name) for name, end in ends.items() if end <= now)
        assert table.take_expired(Instant(now)) == [name for _, name in over]
        for _, name in over:
            del ends[name]
        assert len(table) == len(ends)
        assert (key in table, table.expiry_of(key)) == (key in ends, ends.get(key))


def test_prune_moves_the_deadline_of_a_renewed_lease_to_its_real_expiry() -> None:
    table = table_of(alice=100, bob=100, carol=100)
    table.renew("alice", Instant(200))
    table.release("carol")
    table.prune(Instant(99))
    assert table.deadline() == 100
    table.release("bob")
    table.prune(Instant(100))
    assert table.deadline() == 200
    assert table.take_expired(Instant(200)) == ["alice"]


# Tests when the stall guard suspends expiry.


def stall_guard() -> StallGuard:
    """Return a guard that is active for 500 ms after a stall of 1,000 ms."""
    return StallGuard(Instant(0), stall_ms=1_000, span_ms=500)


def test_a_short_delay_does_not_activate_the_guard() -> None:
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(1_099))
    assert not guard.is_active(Instant(1_099))


def test_a_stall_activates_the_guard_for_its_span() -> None:
    """The span includes its start and excludes its end."""
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(1_100))
    assert guard.is_active(Instant(1_100))
    assert guard.is_active(Instant(1_599))
    assert not guard.is_active(Instant(1_600))


def test_only_another_stall_extends_the_span() -> None:
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(2_000))
    guard.note(due=Instant(2_010), now=Instant(2_020))
    assert guard.until == 2_500
    guard.note(due=Instant(2_100), now=Instant(4_000))
    assert guard.until == 4_500


def test_a_machine_without_a_deadline_cannot_be_late() -> None:
    """Nothing was due, so nothing was missed."""
    guard = stall_guard()
    guard.note(due=None, now=Instant(99_000))
    assert not guard.is_active(Instant(99_000))
