"""When a gateway must stop, and when the others may rely on that."""

from itertools import combinations

import pytest

from presence_actors.config import FOREVER_MS, Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.messages import Beat, Lease, Refusal, Roster
from presence_actors.core.replica.gateways.attendance import Attendance
from presence_actors.core.shared.doubt_lease import (
    HeldLease,
    Tally,
    Terms,
    terms_by_gateway,
    with_leases,
)

KNOBS = Knobs()
MS = KNOBS.lease_ms
G0, G1, G2 = GATEWAYS = [f"a/g{index}/1" for index in range(3)]


def voters(machines):
    return {f"a/w{index}/1": at for index, at in enumerate(machines)}


def offered(roster, machines, *, ms=MS, informed=(), behind=""):
    terms = dict.fromkeys(roster.running, ms)
    return with_leases(
        roster, terms, voters(machines), informed=informed, is_behind=lambda _, at: at in behind
    )


def zone(ms=MS):
    return offered(Roster(dict(zip(GATEWAYS, "xyz", strict=True))), "xyz", ms=ms)


def held_by(gateway, roster):
    return ["".join(one.voters.values()) for one in roster.leases if gateway in one.holders]


@pytest.mark.parametrize("machines", ["x", "xy", "xyz", "xxyz", "wxyz", "vwxyzz"])
def test_each_split_of_the_workers_either_renews_a_lease_or_ends_it(machines):
    terms = Terms([Lease(MS, voters(machines), (G0,))])
    everyone = {(f"a/w{index}", at) for index, at in enumerate(machines)}
    for size in range(len(machines) + 1):
        for side in combinations(everyone, size):
            assert terms.hold(dict.fromkeys(side, 0), 1) != terms.are_ended_by(everyone - {*side})


def vouched_at_zero():
    lease = HeldLease(G0, KNOBS)
    lease.note_roster(zone())
    for worker in voters("xy"):
        lease.note_vouched(worker, 0)
    return lease


def first_end(lease, since):
    return next(
        now for now in range(since, since + 2 * MS, 250) if lease.check(now) or lease.has_ended
    )


def test_a_lease_ends_on_time_and_after_a_stall_or_a_start_with_time_for_a_round_trip():
    notice_ms = KNOBS.unreachable_after_ms
    assert first_end(vouched_at_zero(), 0) == MS
    assert first_end(vouched_at_zero(), 60_000) == 60_000 + notice_ms
    assert first_end(HeldLease(G0, KNOBS), 0) == notice_ms


@pytest.mark.parametrize(("ms", "serves"), [(1_800_000, False), (FOREVER_MS, True)])
def test_a_gateway_that_starts_on_the_smaller_side_serves_only_with_an_endless_lease(ms, serves):
    lease = HeldLease(G0, KNOBS)
    lease.note_roster(zone(ms))
    lease.note_vouched("a/w0/1", 0)
    for now in (0, MS):
        lease.check(now)
    assert lease.has_ended != serves


def test_votes_from_before_a_clock_stood_still_do_not_count():
    lease = vouched_at_zero()
    lease.note_lost_time()
    assert first_end(lease, 0) == KNOBS.unreachable_after_ms


def witness(roster):
    attendance = Attendance("a/w1/1", KNOBS, 0)
    gateways = {f"a/g{index}": "" for index in range(3)}
    attendance.note_cluster(ClusterChanged([], gateways, roster=roster), 0)
    return attendance


@pytest.mark.parametrize("ms", [MS, 1_800_000])
def test_a_worker_waits_for_the_lease_that_the_gateway_holds_whatever_its_own_setting(ms):
    attendance = witness(offered(zone(ms), "xyz", ms=MS))
    assert G0 not in attendance.refusals(ms + ms // 100)
    assert G0 in attendance.refusals(ms + ms // 100 + 1_000)
    assert attendance.vouch(G0, 2 * ms)
    assert G0 not in attendance.refusals(2 * ms)


def test_a_worker_holds_its_own_stall_against_nobody():
    attendance = witness(zone())
    attendance.note_stall(60_000, 60_000)
    assert (attendance.refusals(60_000), attendance.testimony(60_000).runs_ms) == ({}, 0)


@pytest.mark.parametrize("is_third_late", [False, True])
def test_a_late_gateway_is_vouched_for_only_if_others_are_late_too(is_third_late):
    attendance = witness(zone())
    for gateway, is_late in zip(GATEWAYS, (True, False, is_third_late), strict=True):
        attendance.note_beat(gateway, Beat(0, [], is_unanswered=is_late), 5)
    assert attendance.vouch(G0, 5) == is_third_late


@pytest.mark.parametrize(
    ("silent_s", "late", "stays_out"),
    [
        pytest.param((10, 20, 30), [G0], True, id="sick and late"),
        pytest.param((10, 20, 30), [], False, id="sick and in time"),
        pytest.param((10, 20, 30), GATEWAYS, False, id="sick while all are late"),
        pytest.param((20, 25, 30), [G0], False, id="late after one burst"),
    ],
)
def test_a_minute_without_an_outage_heals_no_sick_gateway_that_alone_was_late(
    silent_s, late, stays_out
):
    attendance = witness(zone())
    for second in range(100):
        for gateway in reversed(GATEWAYS):
            if gateway != G0 or second not in silent_s:
                beat = Beat(0, [], is_unanswered=second == 60 and gateway in late)
                attendance.note_beat(gateway, beat, 1_000 * second)
        if second == 40:
            assert attendance.is_unsteady(G0, 40_000)
    assert attendance.is_unsteady(G0, 99_000) == stays_out
    assert attendance.vouch(G0, 99_000) != stays_out


@pytest.mark.parametrize("is_our_stall", [False, True])
def test_a_worker_that_keeps_stalling_holds_that_against_no_gateway(is_our_stall):
    """The gap does not look shared, as in a zone that has no third machine left."""
    attendance = witness(zone())
    for second in range(0, 30, 3):
        if is_our_stall:
            attendance.note_stall(2_000, 1_000 * second)
        for gateway in reversed(GATEWAYS):
            for at_ms in (0,) if gateway == G0 else (-2_000, -1_000, 0):
                attendance.note_beat(gateway, Beat(0, []), 1_000 * second + at_ms)
    assert attendance.is_unsteady(G0, 27_000) != is_our_stall


def test_nobody_vouches_for_a_replaced_gateway_or_for_an_unlisted_one():
    attendance = witness(zone().started("a/g0/2", "y"))
    assert [attendance.vouch(one, 0) for one in (G0, "a/g1/2", G1)] == [False, False, True]
    assert attendance.refusals(2 * MS)[G0].is_final


@pytest.mark.parametrize("is_final", [False, True])
def test_a_lapse_needs_most_machines_on_the_same_terms_and_ends_with_their_word(is_final):
    tally, digest = Tally(KNOBS), terms_by_gateway(zone())[G0].digest
    tally.note_roster(zone(), 0)
    for worker, terms, lapsed in (
        ("a/w1/1", digest, ()),
        ("a/w2/1", 0, ()),
        ("a/w2/1", digest, (G0,)),
    ):
        tally.note(worker, 0, {G0: Refusal(terms, is_final)})
        tally.count(0)
        assert tally.lapsed == lapsed
    tally.count(KNOBS.unreachable_after_ms)
    assert tally.lapsed == (G0,) * is_final


def test_a_lapse_under_new_terms_counts_only_after_the_gateway_has_had_its_notice():
    tally, shorter = Tally(KNOBS), zone(ms=MS // 2)
    tally.note_roster(zone(), 0)
    tally.note_roster(shorter, 0)
    refusals = {G0: Refusal(terms_by_gateway(shorter)[G0].digest, is_final=False)}
    for now, lapsed in ((KNOBS.unreachable_after_ms, ()), (2 * KNOBS.unreachable_after_ms, (G0,))):
        for worker in ("a/w1/1", "a/w2/1"):
            tally.note(worker, now, refusals)
        tally.count(now)
        assert tally.lapsed == lapsed


def test_earlier_voters_bind_a_gateway_until_it_and_half_of_them_know_the_new_ones():
    roster = offered(zone(), "xxx")
    assert held_by(G0, offered(roster, "xxx")) == ["xyz", "xxx"]
    assert held_by(G0, offered(roster, "xxx", informed=[G0], behind="yz")) == ["xyz", "xxx"]
    assert held_by(G0, offered(roster, "xxx", informed=[G0], behind="z")) == ["xxx"]
    assert held_by("a/g1/2", offered(roster.started("a/g1/2", "x"), "xxx")) == ["xyz", "xxx"]
