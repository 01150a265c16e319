"""The steps of degraded service for clients that read too slowly."""

from presence_actors.core.gateway.clients.slow_readers import LagStep, SlowReaderPolicy
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import LAG_BRIEF_MS, LAG_MEMORY_MS, LAG_MS_MAX, LAG_STATE_MS
from presence_actors.core.shared.lease import NEVER

SLOW = ConnectionId(1)
#: When a stock client has fallen behind twice.
THEN = 2 * LAG_BRIEF_MS


def test_the_first_lag_costs_a_snapshot_the_second_all_but_the_counts_and_the_third_all() -> None:
    """Each step is counted."""
    consumers = SlowReaderPolicy()
    assert consumers.note_lag(SLOW, Instant(0))
    assert consumers.is_paused(SLOW)
    assert consumers.note_caught_up(SLOW, Instant(1_700)) == (LagStep.SNAPSHOT, 1_700)
    assert not consumers.is_paused(SLOW)
    assert consumers.note_lag(SLOW, Instant(5_000))
    assert consumers.note_caught_up(SLOW, Instant(6_000)) == (LagStep.COUNTS, 1_000)
    assert consumers.is_counting(SLOW)
    assert not consumers.note_lag(SLOW, Instant(7_000))
    assert consumers.taken == {"held": 2, "snapshot": 1, "counts": 1, "closed": 1}


def test_a_lag_long_ago_is_forgotten() -> None:
    """Any client may lag once."""
    consumers = SlowReaderPolicy()
    consumers.note_lag(SLOW, Instant(0))
    consumers.note_caught_up(SLOW, Instant(LAG_BRIEF_MS))
    later = Instant(LAG_BRIEF_MS + LAG_MEMORY_MS)
    assert consumers.take_recovered(later) == []
    consumers.note_lag(SLOW, later)
    found = consumers.note_caught_up(SLOW, Instant(later + LAG_BRIEF_MS))
    assert found == (LagStep.SNAPSHOT, LAG_BRIEF_MS)


def test_a_brief_lag_costs_a_snapshot_and_never_escalates() -> None:
    """It does not clear the record of an earlier long lag."""
    consumers = SlowReaderPolicy()
    for at in range(0, 10_000, 1_000):
        consumers.note_lag(SLOW, Instant(at))
        found = consumers.note_caught_up(SLOW, Instant(at + LAG_BRIEF_MS - 1))
        assert found == (LagStep.SNAPSHOT, LAG_BRIEF_MS - 1)
    steps = []
    for at, span in ((10_000, LAG_BRIEF_MS), (12_000, 1), (13_000, LAG_BRIEF_MS)):
        consumers.note_lag(SLOW, Instant(at))
        found = consumers.note_caught_up(SLOW, Instant(at + span))
        assert found is not None
        steps.append(found[0])
    assert steps == [LagStep.SNAPSHOT, LagStep.SNAPSHOT, LagStep.COUNTS]


def test_a_client_that_keeps_up_with_counts_recovers() -> None:
    """It recovers once, after a minute."""
    consumers = SlowReaderPolicy()
    for at in (0, 1_000):
        consumers.note_lag(SLOW, Instant(at))
        consumers.note_caught_up(SLOW, Instant(at + LAG_BRIEF_MS))
    assert consumers.timer.rearm() < NEVER
    assert consumers.take_recovered(Instant(1_999 + LAG_MEMORY_MS)) == []
    assert consumers.take_recovered(Instant(2_000 + LAG_MEMORY_MS)) == [SLOW]
    assert not consumers.is_counting(SLOW)
    assert consumers.taken["whole"] == 1


def test_a_client_that_does_not_catch_up_in_time_is_closed() -> None:
    """Further reports of the lag do not extend the deadline."""
    consumers = SlowReaderPolicy()
    consumers.note_lag(SLOW, Instant(0))
    consumers.note_lag(SLOW, Instant(LAG_MS_MAX - 1))
    assert consumers.timer.rearm() == LAG_MS_MAX
    assert consumers.take_lost(Instant(LAG_MS_MAX - 1)) == []
    assert consumers.take_lost(Instant(LAG_MS_MAX)) == [SLOW]
    assert consumers.taken == {"held": 1, "closed": 1}


def test_forget_clears_a_client_and_catching_up_without_a_lag_is_ignored() -> None:
    """No deadline is left behind."""
    consumers = SlowReaderPolicy()
    assert consumers.note_caught_up(SLOW, Instant(0)) is None
    for at in (0, 1_000):
        consumers.note_lag(SLOW, Instant(at))
        consumers.note_caught_up(SLOW, Instant(at + LAG_BRIEF_MS))
    assert consumers.is_counting(SLOW)
    consumers.forget(SLOW)
    assert (consumers.is_paused(SLOW), consumers.is_counting(SLOW)) == (False, False)
    assert consumers.timer.rearm() == NEVER


def sparse() -> SlowReaderPolicy:
    """Return a tracker with a stock client that lagged twice, the second time until `THEN`."""
    consumers = SlowReaderPolicy()
    for at in (0, LAG_BRIEF_MS):
        consumers.note_lag(SLOW, Instant(at))
        found = consumers.note_caught_up(SLOW, Instant(at + LAG_BRIEF_MS), supports_counts=False)
        assert found == (LagStep.SPARSE if at else LagStep.SNAPSHOT, LAG_BRIEF_MS)
    return consumers


def test_a_client_without_counts_gets_periodic_snapshots() -> None:
    """They are due every `LAG_STATE_MS`."""
    consumers = sparse()
    assert consumers.is_sparse(SLOW)
    assert not consumers.is_counting(SLOW)
    assert consumers.timer.rearm() == THEN + LAG_STATE_MS
    assert consumers.take_due_snapshots(Instant(THEN - 1 + LAG_STATE_MS)) == []
    assert consumers.take_due_snapshots(Instant(THEN + LAG_STATE_MS)) == [SLOW]
    assert consumers.timer.rearm() == THEN + 2 * LAG_STATE_MS
    assert consumers.taken == {"held": 2, "snapshot": 1, "sparse": 1}


def test_the_next_state_waits_until_the_last_one_is_read() -> None:
    """A lag on a snapshot neither closes the connection nor takes a new step."""
    consumers = sparse()
    assert consumers.note_lag(SLOW, Instant(THEN + 10))
    assert consumers.take_due_snapshots(Instant(THEN + LAG_STATE_MS)) == []
    later = Instant(THEN + 10 + 2 * LAG_STATE_MS)
    assert consumers.note_caught_up(SLOW, later, supports_counts=False) is None
    assert consumers.take_due_snapshots(later) == [SLOW]
    assert consumers.taken == {"held": 3, "snapshot": 1, "sparse": 1}


def test_a_state_that_is_not_read_in_time_ends_the_connection() -> None:
    """The limit is `LAG_MS_MAX`, as for any other lag."""
    consumers = sparse()
    consumers.note_lag(SLOW, Instant(THEN + 10))
    assert consumers.take_lost(Instant(THEN + 9 + LAG_MS_MAX)) == []
    assert consumers.take_lost(Instant(THEN + 10 + LAG_MS_MAX)) == [SLOW]
    consumers.forget(SLOW)
    assert consumers.timer.rearm() == NEVER


def test_a_client_that_keeps_up_with_snapshots_recovers() -> None:
    """The periodic snapshots stop. Each lag restarts the time to recovery."""
    consumers = sparse()
    consumers.note_lag(SLOW, Instant(THEN - 1 + LAG_MEMORY_MS))
    assert consumers.take_recovered(Instant(THEN + LAG_MEMORY_MS)) == []
    consumers.note_caught_up(SLOW, Instant(THEN + 10 + LAG_MEMORY_MS), supports_counts=False)
    consumers.take_due_snapshots(Instant(THEN + 10 + LAG_MEMORY_MS))
    assert consumers.take_recovered(Instant(THEN + 9 + 2 * LAG_MEMORY_MS)) == []
    assert consumers.take_recovered(Instant(THEN + 10 + 2 * LAG_MEMORY_MS)) == [SLOW]
    assert not consumers.is_sparse(SLOW)
    assert consumers.timer.rearm() == NEVER
