"""Tests which peers each tick of a pulse serves."""

from collections import Counter
from itertools import pairwise

import pytest

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.pulse import Pulse

WALL = 1_700_000_000_110


def at(instant: int, *, ahead_ms: int = 0) -> Now:
    return Now(Instant(instant), WallMs(WALL + instant + ahead_ms))


def running(workers: int, seat: str = "a/g3/01", knobs: Knobs | None = None) -> Pulse:
    """Return a pulse that has served all peers at instant 0."""
    pulse = Pulse(NodeId(seat), knobs or Knobs())
    assert pulse.note_size(workers, at(0))
    assert pulse.advance(at(0))
    return pulse


def served(pulse: Pulse, peers: list[str], *, with_beat: bool = False) -> dict[str, list[int]]:
    """Tick at each deadline for three seconds, and return when each peer was served."""
    times: dict[str, list[int]] = {peer: [] for peer in peers}
    while (instant := pulse.deadline) is not None and instant <= 3_000:
        assert not pulse.advance(at(instant - 1))
        assert pulse.advance(at(instant))
        for peer in peers:
            times[peer] += [instant] * pulse.serves(peer, with_beat=with_beat)
    return times


def gaps(times: dict[str, list[int]]) -> set[int]:
    return {later - earlier for one in times.values() for earlier, later in pairwise(one)}


def test_sixteen_workers_have_no_pulse_and_no_deadline() -> None:
    pulse = Pulse(NodeId("a/g3/01"), Knobs())
    assert not pulse.note_size(16, at(0))
    assert (pulse.ms_with("a/w0"), pulse.deadline, pulse.advance(at(1_000))) == (0, None, False)


@pytest.mark.parametrize(("workers", "pulse_ms"), [(17, 125), (100, 250), (300, 500)])
def test_each_peer_is_served_once_per_pulse_and_no_slot_serves_many(
    workers: int, pulse_ms: int
) -> None:
    peers = [f"a/w{index}" for index in range(workers)]
    times = served(running(workers), peers)
    assert {len(one) for one in times.values()} == {3_000 // pulse_ms}
    assert gaps(times) == {pulse_ms}
    assert max(Counter(instant for one in times.values() for instant in one).values()) <= 16


@pytest.mark.parametrize(("beat_ms", "gap_ms"), [(500, 500), (700, 696), (100, 100)])
def test_beats_are_never_further_apart_than_without_a_pulse(beat_ms: int, gap_ms: int) -> None:
    pulse = running(40, knobs=Knobs(gateway_beat_ms=beat_ms))
    assert gaps(served(pulse, ["a/w0", "a/w7"], with_beat=True)) == {gap_ms}


def test_both_seats_of_a_node_serve_both_seats_of_another_together() -> None:
    gateway, worker = running(100, "a/g3/01"), running(100, "a/w3/02")
    assert served(gateway, ["a/w42"])["a/w42"] == served(worker, ["a/g42/07"])["a/g42/07"]
    assert (gateway.ms_with("a/w3"), gateway.ms_with("a/w42")) == (0, 250)


@pytest.mark.parametrize("now", [at(600), at(30, ahead_ms=-60_000), at(30, ahead_ms=60_000)])
def test_a_late_tick_or_a_step_of_the_clock_leaves_no_peer_out(now: Now) -> None:
    pulse = running(300)
    assert pulse.advance(now)
    assert all(pulse.serves(f"a/w{index}", with_beat=True) for index in range(300))
    assert now.instant < pulse.deadline <= now.instant + 30


def test_the_end_of_a_pulse_serves_all_peers_once_more() -> None:
    pulse = running(17)
    assert pulse.note_size(16, at(10))
    assert pulse.advance(at(10))
    assert all(pulse.serves(f"a/w{index}", with_beat=True) for index in range(17))
    assert pulse.deadline is None
