"""Tests which gateways a replica counts as silent, as dead and as overdue."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import GATEWAYS_TRACKED_MAX
from presence_actors.core.messages import GatewayReport, Roster
from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.replica.gateways.liveness import GatewayLiveness
from presence_actors.core.shared.returns import WorkerReturns
from tests.unit.core.builders import G0, G1, WALL, at, incarnation

KNOBS = Knobs()
SILENT = KNOBS.unreachable_after_ms
G0_LATER, FAR = incarnation("a/g0", 2), incarnation("b/g0")
WAIT = KNOBS.client_lease_ms + KNOBS.grace_connection_ms
BOTH = Roster({G0: "x", G1: "y"})


def liveness(roster: Roster | None = BOTH, far: Roster | None = None) -> GatewayLiveness:
    """Return the tracker of a replica in zone a, which has had these rosters since instant 0."""
    found, zone = GatewayLiveness(ZoneId("a"), KNOBS, WorkerReturns(KNOBS, at(0))), ZoneId("b")
    found.note_cluster(
        ClusterChanged([], zones={zone: []}, roster=roster, rosters={zone: far}), at(0)
    )
    return found


def hears(found: GatewayLiveness, now: int, *gateways: NodeId, is_level: bool = True) -> None:
    """Deliver a peer's report of beats at this instant."""
    reports = [GatewayReport(gateway, None, now) for gateway in gateways]
    found.note_reports(reports, at(now), is_level=is_level)


def overdue(found: GatewayLiveness, now: int, *beating: NodeId) -> list[NodeId]:
    hears(found, now, *beating)
    return found.sweep(at(now), lambda _: True)


def silent(found: GatewayLiveness, now: int, *beating: NodeId) -> dict[NodeId, int]:
    """Return the silent gateways, each with the instant of its last contact."""
    overdue(found, now, *beating)
    return {gateway: wall - WALL for gateway, wall in found.silent.items()}


def test_a_listed_gateway_is_expected_even_if_it_was_never_heard() -> None:
    found = liveness()
    assert silent(found, SILENT - 1, G0) == {}
    assert silent(found, SILENT, G0) == {G1: 0}
    assert silent(found, SILENT + 1, G0, G1) == {}


def test_an_echo_of_the_last_beat_keeps_no_gateway_alive() -> None:
    found = liveness()
    for now in range(100, SILENT + 200, 100):
        found.note_reports([GatewayReport(G0, None, 7)], at(now), is_level=True)
    assert silent(found, SILENT + 100, G1) == {G0: 100}


def test_a_report_counts_only_together_with_the_rows_of_its_sender() -> None:
    """Otherwise a user who has signed in there would be offline for certain."""
    found = liveness()
    for now in (SILENT, SILENT + 1):
        hears(found, now, G0, is_level=False)
        assert G0 in silent(found, now)
    assert G0 not in silent(found, SILENT + 2, G0)


def test_a_new_replica_takes_over_a_silence_unless_it_has_later_news() -> None:
    found, since = liveness(), WallMs(WALL - 60_000)
    hears(found, 10, G1)
    reports = [GatewayReport(G0, since, 5), GatewayReport(G1, since, 5)]
    found.note_reports(reports, at(20), is_level=True)
    assert silent(found, 20) == {G0: -60_000}


def test_an_impossible_counter_silences_no_gateway() -> None:
    found = liveness()
    found.note_reports([GatewayReport(G0, None, 1 << 60)], at(1), is_level=True)
    assert silent(found, 2 * SILENT, G0, G1) == {}


@pytest.mark.parametrize(("is_synced", "vouches"), [(True, True), (False, False)])
def test_only_a_synced_replica_vouches_for_a_gateway_with_topics(is_synced, vouches) -> None:
    found, attachment = liveness(), AttachedGateway(G0, 1, None, Instant(100))
    attachment.whole, attachment.beat, attachment.topics = True, 90, 1
    found.note_attached(attachment, at(100), is_synced=is_synced)
    assert found.reports()[0] == GatewayReport(G0, None, 90 if vouches else 0)


def test_without_evidence_a_gateway_is_overdue_only_after_the_longest_doubt() -> None:
    """A successor on another machine is no evidence."""
    found, most = liveness(BOTH.started(G0_LATER, "y")), SILENT + KNOBS.unreachable_ms_max
    assert overdue(found, SILENT, G0_LATER, G1) == []
    assert overdue(found, most - 1, G0_LATER, G1) == []
    assert overdue(found, most, G0_LATER, G1) == [G0]
    found.sweep(at(most), lambda _: False)
    assert list(found.silent) == [G0], "it may still have sessions, so the marks stay"


def restarted() -> GatewayLiveness:
    found = liveness()
    found.note_cluster(ClusterChanged([], roster=BOTH.started(G0_LATER, "x")), at(0))
    return found


def test_the_clients_of_a_dead_gateway_have_their_lease_and_grace() -> None:
    found, due = restarted(), SILENT + WAIT
    assert [overdue(found, now, G0_LATER, G1) for now in (SILENT, due - 1, due)] == [[], [], [G0]]
    found.sweep(at(due), lambda _: False)
    assert (found.silent, G0 in found) == ({}, False)


def test_a_new_replica_counts_for_punctual_clients_from_the_last_contact_of_its_peers() -> None:
    """Its own count begins with its start, as when it replaces the node of a lost machine."""
    found, due = restarted(), WAIT - 10_000
    overdue(found, SILENT, G0_LATER, G1)
    assert found.flagged_s(at(SILENT)) == {}
    found.take_over_flagged({G0: 13}, at(SILENT))
    found.take_over_flagged({G0: 1}, at(SILENT))  # An echo prolongs nothing.
    assert found.flagged_s(at(SILENT)) == {G0: 13}
    for now, partly in ((due - 1, []), (due, [G0])):
        assert (overdue(found, now, G0_LATER, G1), found.partly_overdue) == ([], partly)


def test_that_time_does_not_end_while_another_gateway_is_silent() -> None:
    """The clients may have resumed there. Once it is back, they would be seen."""
    found, back = restarted(), 10 * KNOBS.lost_grace_ms
    assert [overdue(found, now, G0_LATER) for now in (SILENT, back - 1)] == [[], []]
    assert overdue(found, back, G0_LATER, G1) == [G0]


def test_that_time_begins_again_if_the_silent_gateway_is_found_dead() -> None:
    found, dead = restarted(), 10 * KNOBS.lost_grace_ms
    assert overdue(found, SILENT, G0_LATER) == []
    roster = BOTH.started(G0_LATER, "x").without([G1])
    found.note_cluster(ClusterChanged([], roster=roster), at(dead))
    times = (dead, dead + WAIT - 1, dead + WAIT)
    assert [overdue(found, now, G0_LATER) for now in times] == [[], [], [G0, G1]]


def test_a_gateway_of_another_zone_is_silent_but_never_overdue() -> None:
    found = liveness(far=Roster({FAR: "z"}))
    assert overdue(found, 2 * KNOBS.unreachable_ms_max, G0, G1) == []
    assert list(found.silent) == [FAR]
    found.note_cluster(ClusterChanged([], roster=BOTH), at(0))
    assert FAR not in found, "its zone is retired"


def test_reports_on_unknown_gateways_take_bounded_memory() -> None:
    found = liveness()
    hears(found, 1, incarnation("c/g0"), *(incarnation("b/g0", n) for n in range(5_000)))
    assert len(found.reports()) == GATEWAYS_TRACKED_MAX
    assert incarnation("c/g0") not in found


def test_a_silence_behind_a_lag_is_believed_only_of_a_gateway_that_was_never_heard() -> None:
    """A restarted replica gets the gateway's old entries from the same peer."""
    found = liveness()
    hears(found, 10, G0)
    reports = [GatewayReport(gateway, WallMs(WALL - 60_000), 10) for gateway in (G0, G1)]
    found.note_reports(reports, at(20), is_level=True, delays={G0: 250, G1: 250})
    assert silent(found, 20) == {G1: -60_000}


def test_a_beat_from_before_a_stall_is_no_news_to_a_new_replica() -> None:
    woken, new, now = liveness(), liveness(Roster({G0_LATER: "x", G1: "y"})), 600_000
    hears(woken, 1_000, G0)
    hears(woken, now, G1)
    new.note_reports(woken.reports(), at(now), is_level=True, delays=woken.delays(at(now)))
    assert silent(new, now, G0_LATER) == {G0: 1_000}


@pytest.mark.parametrize(("beat", "lapsed"), [(0, {G1}), (2 * SILENT, set())])
def test_only_a_beat_ends_a_lapse_after_a_silence_and_no_announcement(beat, lapsed) -> None:
    """On a lossy link a lapsed gateway keeps attaching, and its late news would delay leaves."""
    found, naming = liveness(), {G0: (G1,), G1: (G1,)}
    for now, gateways in ((100, (G0, G1)), (2 * SILENT, (G0,))):
        reports = [GatewayReport(gateway, None, now) for gateway in gateways]
        found.note_reports(reports, at(now), is_level=True, lapses=naming)
        found.sweep(at(now), lambda _: False)
    attachment = AttachedGateway(G1, 2, None, Instant(now))
    attachment.whole, attachment.beat = True, beat
    found.note_attached(attachment, at(now), is_synced=True)
    found.sweep(at(now), lambda _: False)
    assert found.lapsed == lapsed
