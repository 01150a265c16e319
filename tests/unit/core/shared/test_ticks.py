"""Tests how a process spaces its ticks, and when it reads its clients' frames in batches."""

from itertools import pairwise

import pytest

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.ticks import TickSchedule

KNOBS = Knobs()


def evenly(per_second: int, *, start: int = 0, seconds: int = 5) -> list[int]:
    """Return the instants of evenly spaced frames."""
    return [start + number * 1_000 // per_second for number in range(per_second * seconds)]


def read_at(arrivals: list[int], *, wall_ahead_ms: int = 0, load: float = 0.4) -> list[int]:
    """Return, for each frame, the instant at which it is read."""
    schedule: TickSchedule[int] = TickSchedule(KNOBS)
    read: list[int] = []

    def read_frames(count: int, now: int) -> None:
        for _ in range(count):
            schedule.note_input(Instant(now))
            read.append(now)
        if now >= schedule.load_due:
            schedule.note_load(Instant(now), int(load * now))

    for now in [*arrivals, None]:
        tick = schedule.next_tick(None)
        if tick is not None and (now is None or tick <= now):
            assert schedule.start_tick(tick)[0]
            read_frames(len(schedule.frames), tick)
            schedule.frames.clear()
        if now is not None and not schedule.holds(now, Now(now, WallMs(now + wall_ahead_ms))):
            read_frames(1, now)
    return read


def busy_at(now: int) -> TickSchedule[str]:
    """Return a schedule that holds one frame. Its wall clock equals its monotonic clock."""
    schedule: TickSchedule[str] = TickSchedule(KNOBS)
    schedule.note_load(Instant(now), now)
    assert schedule.holds("frame", Now(Instant(now), WallMs(now)))
    return schedule


@pytest.mark.parametrize(("per_second", "load"), [(100, 0.6), (5_000, 0.08)])
def test_a_process_with_time_to_spare_reads_each_frame_at_once(
    per_second: int, load: float
) -> None:
    assert read_at(evenly(per_second), load=load) == evenly(per_second)


def test_a_short_burst_leaves_a_process_quiet() -> None:
    assert read_at([1_000] * 15) == [1_000] * 15


@pytest.mark.parametrize(("per_second", "load"), [(50, 0.8), (150, 0.25), (5_000, 0.25)])
def test_a_busy_process_reads_once_per_batch(per_second: int, load: float) -> None:
    """It is busy within a second, and no frame waits for longer than a batch."""
    arrivals = evenly(per_second)
    read = read_at(arrivals, load=load)
    gaps = {later - earlier for earlier, later in pairwise(read[per_second:])}
    assert gaps == {0, KNOBS.batch_ms}
    assert max(at - now for now, at in zip(arrivals, read, strict=True)) <= KNOBS.batch_ms


@pytest.mark.parametrize("wall_ahead_ms", [0, 7, 1_700_000_000_013])
def test_batches_are_read_at_the_same_wall_time_in_every_process(wall_ahead_ms: int) -> None:
    read = read_at(evenly(500), wall_ahead_ms=wall_ahead_ms)[500:]
    assert {(at + wall_ahead_ms) % KNOBS.batch_ms for at in read} == {0}


def test_a_batch_that_was_read_a_moment_early_is_not_followed_by_another_at_once() -> None:
    schedule = busy_at(KNOBS.batch_ms - 5)
    schedule.start_tick(Instant(KNOBS.batch_ms))
    schedule.frames.clear()
    assert schedule.holds("next", Now(Instant(KNOBS.batch_ms), WallMs(KNOBS.batch_ms - 1)))
    assert schedule.next_tick(None) == 2 * KNOBS.batch_ms + 1


@pytest.mark.parametrize("per_second", [200, 5_000])
def test_a_process_is_quiet_again_soon_after_any_load(per_second: int) -> None:
    calm = evenly(20, start=5_000)
    assert read_at(evenly(per_second) + calm)[-len(calm) + 10 :] == calm[10:]


def test_a_process_batches_at_the_low_load_that_batches_leave() -> None:
    assert all(at % KNOBS.batch_ms == 0 for at in read_at(evenly(250), load=0.15)[-100:])


def test_a_frame_never_overtakes_one_that_waits() -> None:
    """The process may have become quiet in between."""
    schedule = busy_at(1)
    schedule.note_load(Instant(9_000), 1)
    assert schedule.holds("later", Now(Instant(9_000), WallMs(9_000)))


def test_ticks_keep_their_distance_and_a_later_deadline_is_kept() -> None:
    schedule: TickSchedule[str] = TickSchedule(KNOBS)
    schedule.start_tick(Instant(0))
    schedule.end_tick(Instant(0))
    assert [schedule.next_tick(due) for due in (1, 700, None)] == [KNOBS.flush_ms, 700, None]


def test_a_peers_change_waits_only_for_a_batch_that_is_near() -> None:
    schedule = busy_at(1)
    assert schedule.next_tick(Instant(10)) == 10
    assert schedule.next_tick(Instant(KNOBS.batch_ms - 2)) == KNOBS.batch_ms


def test_a_batch_is_published_by_the_next_tick_together_with_the_peers_batches() -> None:
    """Any other tick carries a change all the way."""
    schedule = busy_at(1)
    assert schedule.start_tick(Instant(10)) == (False, ("gateway", "worker", "gateway"))
    assert schedule.start_tick(Instant(KNOBS.batch_ms)) == (True, ("gateway", "worker"))
    schedule.frames.clear()
    assert schedule.start_tick(Instant(KNOBS.batch_ms + 5)) == (False, ("worker", "gateway"))


def test_the_tick_after_a_batch_waits_for_a_peer_and_later_ticks_are_rare() -> None:
    schedule = busy_at(1)
    schedule.start_tick(Instant(KNOBS.batch_ms))
    schedule.frames.clear()
    end = Instant(KNOBS.batch_ms + 8)
    schedule.end_tick(end)
    assert schedule.next_tick(end) == end + KNOBS.flush_ms
    schedule.note_input(end)
    assert schedule.next_tick(end) == end + 1
    schedule.start_tick(Instant(end + 1))
    schedule.end_tick(Instant(end + 2))
    schedule.note_input(Instant(end + 2))
    assert schedule.next_tick(end) == end + 2 + KNOBS.batch_ms // 4


@pytest.mark.parametrize(("messages", "stays"), [(60, False), (250, True)])
def test_overload_ends_only_if_the_messages_would_fit_without_batches(messages, stays) -> None:
    schedule, now = TickSchedule(KNOBS), Now(Instant(250), WallMs(250))
    schedule.note_load(now.instant, active_ms=180)
    assert all(schedule.holds("say", now, is_message=True) for _ in range(messages))
    schedule.note_load(Instant(500), active_ms=280)
    assert schedule.holds("say", now, is_message=True) == stays
