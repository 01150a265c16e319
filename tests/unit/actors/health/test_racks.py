"""What the loss of the fullest rack does to a zone. A dot is a machine without a label."""

from itertools import product

import pytest

from presence_actors.actors.health.racks import Aftermath, RackVerdict, judge_racks
from presence_actors.core.messages import Lease
from presence_actors.core.shared.doubt_lease import Terms

LEASE_MS, LONG_MS = 20_000, 1_800_000


def judged(racks: str, lease_ms: int = LEASE_MS) -> RackVerdict:
    return judge_racks([rack.strip(".") for rack in racks], lease_ms)


@pytest.mark.parametrize("racks", ["abc", "...", "a..", "aabbc", "aa...", "aabbcc"])
def test_racks_with_fewer_than_half_need_no_warning(racks):
    assert judged(racks) == (Aftermath.HEALS, None)


@pytest.mark.parametrize("racks", ["abb", ".bb"])
def test_a_rack_with_most_machines_gets_both_remedies(racks):
    aftermath, warning = judged(racks)
    assert aftermath is Aftermath.LAPSES
    assert warning.startswith("rack b has 2 of 3 machines")
    assert all(words in warning for words in ("within 20 s", "a third rack", "--knob lease=30m"))


def test_a_zone_with_three_racks_is_not_told_to_get_a_third():
    assert "more machines in the other racks" in judged("aaabc").warning


@pytest.mark.parametrize("racks", ["aabb", "aabc", "aa.."])
def test_a_rack_with_half_leaves_marks_that_no_lease_would_end(racks):
    aftermath, warning = judged(racks)
    assert aftermath is Aftermath.STAYS_IN_DOUBT
    assert "rack a has 2 of 4 machines: after its loss the rest serve" in warning
    assert "lease" not in warning


def test_a_long_lease_ends_the_warning_unless_no_machine_is_left():
    assert judged("abb", 60_000).warning
    assert judged("abb", LONG_MS) == (Aftermath.LAPSES, None)
    assert judged("aabb", LONG_MS) == (Aftermath.STAYS_IN_DOUBT, None)
    assert "rack a has all 3 machines" in judged("aaa", LONG_MS).warning


def test_a_zone_too_small_for_a_lease_is_not_warned_of_racks():
    assert judged("ab") == (Aftermath.STAYS_IN_DOUBT, None)
    assert judged("aa") == judged("a") == judged("") == (Aftermath.STOPS, None)


def test_the_verdict_is_what_the_lease_does_in_every_small_zone():
    for racks in (one for size in range(2, 7) for one in product("abc", repeat=size)):
        fullest = max(racks, key=racks.count)
        voters = {f"a/w{number}/1": str(number) for number in range(len(racks))}
        left = [(f"a/w{n}", str(n)) for n, rack in enumerate(racks) if rack != fullest]
        terms = Terms([Lease(LEASE_MS, voters, ())])
        aftermath = judge_racks(racks, LEASE_MS).aftermath
        serves = bool(left) and terms.hold(dict.fromkeys(left, 0), 1)
        assert serves == (aftermath in (Aftermath.HEALS, Aftermath.STAYS_IN_DOUBT)), racks
        assert terms.are_ended_by(left) == (aftermath is Aftermath.HEALS), racks
