"""A seat tells how late its peers' messages are, and takes its wall time from most machines."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.ids import mint_node_id, name_of
from presence_actors.core.messages import Roster, Timing, Worker
from presence_actors.core.shared.clocks import PeerClocks
from tests.unit.core.builders import WALL, at

KNOBS = Knobs()
SLACK_MS = KNOBS.drift_ms_max // 4
HOUR_MS = 3_600_000


def born(name, wall=WALL):
    return mint_node_id(name, start_wall_ms=wall, random_64=1)


OWN, SECOND, THIRD = (born(f"a/w{number}") for number in range(3))


def zone_of(machines, *, off_ms=0):
    """Return the clocks of the first seat, whose own wall clock is `off_ms` ahead."""
    clocks = PeerClocks(OWN, KNOBS, at(0, wall=WALL + off_ms))
    place(clocks, machines)
    return clocks


def place(clocks, machines):
    hosts = {number: f"machine {number}" for number in range(machines)}
    workers = [Worker(f"a/w{number}", host) for number, host in hosts.items()]
    running = {born(f"a/g{number}"): host for number, host in hosts.items()}
    clocks.note_cluster(workers, map(name_of, running), Roster(running))


def answer(echo, *, off_ms=0, correction_ms=None):
    """Return the timing of an answer to what the first seat has sent at the instant `echo`."""
    return Timing(echo, WALL + echo + off_ms, echo, WALL, correction_ms)


def test_a_message_is_as_late_as_its_round_trip_whatever_the_wall_clocks_say():
    clocks = zone_of(2)
    clocks.correct(at(4_100))
    clocks.note(SECOND, answer(100, off_ms=HOUR_MS))
    assert clocks.late_ms(SECOND) == 4_000


def test_a_guess_of_the_time_ends_once_its_echo_is_overdue():
    clocks = zone_of(3)
    for now_ms, is_outvoted in (100, True), (101 + SLACK_MS, False):
        clocks.correct(at(now_ms))
        for peer in SECOND, THIRD:
            clocks.note(peer, Timing(now_ms, WALL + now_ms - HOUR_MS))
        assert bool(clocks.correction_ms) is is_outvoted


def test_a_message_without_a_timing_is_never_late():
    clocks = zone_of(2)
    clocks.correct(at(4_100))
    clocks.note(SECOND, None)
    assert clocks.late_ms(SECOND) == 0


def test_a_clock_that_has_stood_still_takes_no_late_message_for_punctual():
    clocks = zone_of(2)
    clocks.correct(at(100))
    assert clocks.note(SECOND, answer(100 + HOUR_MS)) == HOUR_MS
    assert clocks.timing_for(name_of(SECOND)).sent == 100 + HOUR_MS
    clocks.correct(at(5_100))
    assert clocks.note(SECOND, answer(100 + HOUR_MS)) == 0
    assert clocks.late_ms(SECOND) == 5_000


def test_a_replaced_incarnation_counts_only_once_its_successor_is_silent():
    clocks, successor = zone_of(2), born("a/w1", WALL + 9)
    clocks.note(SECOND, answer(0))
    clocks.note(successor, answer(0))
    clocks.note(SECOND, answer(0))
    assert clocks.timing_for("a/w1").life == WALL + 9
    clocks.correct(at(KNOBS.peer_silence_ms))
    clocks.note(SECOND, answer(0))
    assert clocks.timing_for("a/w1").life == WALL


@pytest.mark.parametrize("sign", [1, -1])
def test_two_machines_outvote_a_wrong_clock(sign):
    clocks = zone_of(3, off_ms=sign * 60_000)
    clocks.note(SECOND, answer(0))
    assert (clocks.awaits_votes, clocks.correction_ms) == (True, 0)
    clocks.note(THIRD, answer(0))
    assert not clocks.awaits_votes
    assert clocks.correct(at(10, wall=WALL + 10 + sign * 60_000)).wall == (
        WALL + 10 + sign * SLACK_MS
    )


def test_one_wrong_peer_moves_no_right_clock():
    clocks = zone_of(3)
    clocks.note(SECOND, answer(0, off_ms=HOUR_MS))
    clocks.note(THIRD, answer(0))
    assert clocks.correct(at(10)) == at(10)


def test_the_two_seats_of_a_machine_have_one_vote():
    clocks = zone_of(3)
    clocks.note(SECOND, answer(0, off_ms=HOUR_MS))
    clocks.note(born("a/g1"), answer(0, off_ms=HOUR_MS))
    assert (clocks.awaits_votes, clocks.correction_ms) == (True, 0)


def test_a_lost_machine_still_breaks_the_tie_of_the_other_two():
    clocks = zone_of(3)
    clocks.note(SECOND, answer(0))
    clocks.note(THIRD, answer(0))
    place(clocks, 2)
    assert clocks.correct(at(10, wall=WALL + HOUR_MS)).wall == WALL + 10 + SLACK_MS


def test_a_first_message_loses_its_vote_when_its_link_proves_slow():
    clocks = zone_of(3)
    clocks.correct(at(9_000))
    for peer in (SECOND, THIRD):
        clocks.note(peer, Timing(0, WALL))
    assert clocks.correction_ms < 0
    clocks.note(SECOND, answer(0))
    assert (clocks.awaits_votes, clocks.correction_ms) == (True, 0)


def test_a_seat_without_votes_takes_the_word_of_one_that_remembers_them():
    clocks = zone_of(3, off_ms=60_000)
    clocks.note(SECOND, answer(0, off_ms=HOUR_MS, correction_ms=-HOUR_MS))
    assert clocks.correction_ms == SLACK_MS - 60_000
    assert clocks.timing_for("a/w2").correction_ms is None, "it passes on no hearsay"


def test_the_word_of_another_zone_moves_no_clock():
    clocks = zone_of(3)
    clocks.note(born("b/w1"), answer(0, off_ms=HOUR_MS, correction_ms=0))
    assert clocks.correction_ms == 0


def test_two_clocks_that_agree_count_for_more_than_an_old_word():
    clocks = zone_of(3)
    clocks.note(SECOND, answer(0, correction_ms=HOUR_MS))
    assert clocks.correction_ms == HOUR_MS - SLACK_MS
    clocks.note(SECOND, answer(0))
    assert clocks.correction_ms == 0
