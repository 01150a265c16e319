"""Tests how the reports of replicas determine which gateways are alive."""

from __future__ import annotations

from presence_actors.core.ids import NodeId, NodeName, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import GatewayReport
from presence_actors.core.replica.gateway_liveness import GatewayIncarnations, GatewayReports
from tests.unit.core.builders import G0, G1, W0, W1, W2, incarnation, name


def silent(gateway: NodeId, since: int) -> GatewayReport:
    """Return a report that the gateway has been silent since this time."""
    return GatewayReport(gateway, WallMs(since))


def test_a_gateway_is_silent_only_if_it_beats_at_no_replica() -> None:
    """It may have moved. The latest contact at any replica counts."""
    reports = GatewayReports()
    reports.note(name(W0), [silent(G0, 10), GatewayReport(G1, None)])
    reports.note(name(W1), [silent(G0, 30), silent(G1, 5)])
    assert reports.silent() == {G0: 30}
    assert reports.is_beating(G1)
    assert not reports.is_beating(G0)
    assert reports.gateways() == [G0, G1]


def test_a_report_replaces_the_previous_one_of_the_same_replica() -> None:
    """A gateway that the new report omits is removed."""
    reports = GatewayReports()
    reports.note(name(W0), [silent(G0, 10)])
    reports.note(name(W0), [GatewayReport(G1, None)])
    assert reports.silent() == {}
    assert reports.gateways() == [G1]


def test_a_summary_merges_the_reports_of_several_replicas() -> None:
    """A gateway beats if it beats at any of them. Otherwise its latest contact counts."""
    reports = GatewayReports()
    reports.note(name(W0), [silent(G0, 10), silent(G1, 40)])
    reports.note(name(W1), [silent(G0, 30), GatewayReport(G1, None)])
    reports.note(name(W2), [GatewayReport(G0, None)])
    assert reports.summary([name(W0), name(W1)]) == [silent(G0, 30), GatewayReport(G1, None)]
    assert reports.summary([name(W1), name(W0)]) == reports.summary([name(W0), name(W1)])
    assert reports.summary([name(W0)]) == [silent(G0, 10), silent(G1, 40)]
    assert reports.summary([]) == []


def test_note_returns_whether_a_report_changed() -> None:
    """An identical report counts as changed once the previous one was discarded."""
    reports = GatewayReports()
    assert reports.note(name(W0), [silent(G0, 10)])
    assert not reports.note(name(W0), [silent(G0, 10)])
    assert reports.note(name(W0), [silent(G0, 20)])
    reports.forget(name(W0))
    assert reports.note(name(W0), [silent(G0, 20)])
    assert reports.silent() == {G0: 20}


def test_the_report_of_a_silent_replica_is_discarded() -> None:
    """Its gateways count as neither beating nor silent."""
    reports = GatewayReports()
    reports.note(name(W0), [GatewayReport(G0, None), silent(G1, 5)])
    reports.forget(name(W0))
    reports.forget(name(W1))
    assert not reports.is_beating(G0)
    assert reports.silent() == {}


def test_the_report_of_a_former_replica_is_discarded() -> None:
    """A worker that left the cluster cannot keep a gateway alive by its last report."""
    reports = GatewayReports()
    reports.note(name(W0), [GatewayReport(G0, None)])
    reports.note(name(W1), [silent(G0, 5)])
    reports.keep_only([name(W1), name(W2)])
    assert reports.silent() == {G0: 5}


def test_an_older_incarnation_of_a_gateway_is_dead() -> None:
    """The newest incarnation and other gateways are not."""
    lives = GatewayIncarnations()
    old, new = incarnation("a/g0", 1), incarnation("a/g0", 2)
    for gateway, now, died in ((old, 3, None), (new, 5, 5), (old, 7, 5), (new, 9, 5)):
        lives.note(gateway, Instant(now))
        assert lives.died(old) == died
    assert lives.died(new) is None
    assert lives.died(G1) is None


def test_no_gateway_is_silent_until_every_live_replica_has_reported() -> None:
    """The gateway may beat at a replica that is reachable only through others."""
    reports, far = GatewayReports(), incarnation("b/g0")
    reports.note(name(W0), [silent(G0, 10), GatewayReport(G1, None)])
    reports.note(NodeName("b/w0"), [silent(far, 30)])
    reports.expect([name(W0)], unbridged=[])
    assert reports.silent() == {G0: 10, far: 30}
    reports.expect([name(W0), name(W1)], unbridged=[])
    assert reports.silent() == {far: 30}
    assert reports.summary([name(W0)]) == [GatewayReport(G1, None)]
    reports.note(name(W1), [])
    assert reports.silent() == {G0: 10, far: 30}
    reports.expect([name(W0)], unbridged=[ZoneId("b")])
    assert reports.silent() == {G0: 10}


def test_only_the_report_of_the_bridge_counts_for_gateways_of_another_zone() -> None:
    """A direct report from that zone may be outdated. Relayed reports are not forwarded."""
    reports, far, other = GatewayReports(), incarnation("b/g0"), incarnation("b/g1")
    reports.note(NodeName("b/w0"), [GatewayReport(far, None), silent(other, 5)])
    reports.note(name(W1), [silent(far, 30), GatewayReport(other, None)])
    reports.expect([], unbridged=[])
    assert (reports.silent(), reports.is_beating(far)) == ({other: 5}, True)
    assert reports.relayed([ZoneId("b")]) == [GatewayReport(far, None), silent(other, 5)]
    reports.expect([], unbridged=[], relays={ZoneId("b"): name(W1)})
    assert (reports.silent(), reports.is_beating(far)) == ({far: 30}, False)
    assert reports.summary([name(W1)]) == []
