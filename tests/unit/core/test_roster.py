"""Tests what counts as evidence of a gateway's death, and how long a silence lasts."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.messages import Roster
from presence_actors.core.shared.silence import Silence
from tests.unit.core.builders import G0, G1, incarnation

SECOND, THIRD = incarnation("a/g0", 2), incarnation("a/g0", 3)
BOTH = Roster({G0: "x", G1: "x"})


def dead(roster):
    return [one for one in (G0, SECOND, THIRD, G1) if roster.is_dead(one)]


def test_only_a_successor_on_the_same_machine_is_evidence():
    assert dead(BOTH.started(SECOND, "x")) == [G0]
    assert dead(BOTH.started(SECOND, "y")) == []
    assert dead(BOTH.started(SECOND, "y").started(THIRD, "y")) == [SECOND]


def test_a_removed_machine_takes_all_its_gateways_along():
    roster = BOTH.started(SECOND, "y").without_machine("x", WallMs(7))
    assert (dead(roster), roster.removed_at) == ([G0, G1], 7)


def test_a_late_description_does_not_revive_a_gateway():
    assert BOTH.without([G0]).started(G0, "x").is_dead(G0)


def test_a_successor_with_a_slow_clock_is_alive():
    assert dead(Roster({THIRD: "x", G1: "x"}).started(G0, "x")) == [SECOND, THIRD]


def test_the_roster_keeps_one_dead_incarnation_of_each_gateway():
    roster = BOTH.started(SECOND, "x").started(THIRD, "x")
    assert (roster.ended, dead(roster)) == ({"a/g0": SECOND}, [G0, SECOND])


@pytest.mark.parametrize(("wall", "end"), [(9, 13), (1_800_003, 6_013)], ids=["short", "given up"])
def test_a_silence_keeps_its_oldest_contact_until_it_has_lingered(wall, end):
    silence, seen = Silence(Knobs(peer_silence_ms=10)), []
    for now, contacts in enumerate([[("b", 5)], [("b", 5), ("a", 3)], [("b", 5)], []]):
        silence.note(contacts, Now(now, wall))
        seen.append((silence.names, silence.since, silence.lasts))
    assert seen == [(["b"], 5, True), (["a", "b"], 3, True), (["b"], 3, True), (["b"], 3, False)]
    silence.note([], Now(end - 1, wall))
    assert silence.since == 3
    silence.note([], Now(end, wall))
    assert (silence.names, silence.since, silence.ends_at) == ([], None, None)
