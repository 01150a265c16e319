"""Who can be heard."""

from __future__ import annotations

from presence_actors.core.ids import NodeId, NodeName, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import GatewayReport
from presence_actors.core.replica.gateway_liveness import GatewayIncarnations, GatewayReports
from tests.unit.core.builders import G0, G1, W0, W1, W2, life, name


def silent(gateway: NodeId, since: int) -> GatewayReport:
    """This gateway has been silent since then."""
    return GatewayReport(gateway, WallMs(since))


def test_a_gateway_is_silent_only_if_nobody_hears_it() -> None:
    """It may have moved; the newest sign of all counts."""
    book = GatewayReports()
    book.note(name(W0), [silent(G0, 10), GatewayReport(G1, None)])
    book.note(name(W1), [silent(G0, 30), silent(G1, 5)])
    assert book.silent() == {G0: 30}
    assert book.is_beating(G1)
    assert not book.is_beating(G0)
    assert book.gateways() == [G0, G1]


def test_a_report_replaces_what_the_same_replica_said_before() -> None:
    """Also by leaving a gateway out."""
    book = GatewayReports()
    book.note(name(W0), [silent(G0, 10)])
    book.note(name(W0), [GatewayReport(G1, None)])
    assert book.silent() == {}
    assert book.gateways() == [G1]


def test_several_replicas_speak_of_their_gateways_in_one_voice() -> None:
    """A gateway beats if one of them hears it; else its newest sign counts."""
    book = GatewayReports()
    book.note(name(W0), [silent(G0, 10), silent(G1, 40)])
    book.note(name(W1), [silent(G0, 30), GatewayReport(G1, None)])
    book.note(name(W2), [GatewayReport(G0, None)])
    assert book.summary([name(W0), name(W1)]) == [silent(G0, 30), GatewayReport(G1, None)]
    assert book.summary([name(W1), name(W0)]) == book.summary([name(W0), name(W1)])
    assert book.summary([name(W0)]) == [silent(G0, 10), silent(G1, 40)]
    assert book.summary([]) == []


def test_a_report_says_whether_it_is_news() -> None:
    """Most say the same again; not to somebody who has forgotten it."""
    book = GatewayReports()
    assert book.note(name(W0), [silent(G0, 10)])
    assert not book.note(name(W0), [silent(G0, 10)])
    assert book.note(name(W0), [silent(G0, 20)])
    book.forget(name(W0))
    assert book.note(name(W0), [silent(G0, 20)])
    assert book.silent() == {G0: 20}


def test_what_a_silent_replica_said_is_no_longer_known() -> None:
    """Neither that a gateway beats nor that it does not."""
    book = GatewayReports()
    book.note(name(W0), [GatewayReport(G0, None), silent(G1, 5)])
    book.forget(name(W0))
    book.forget(name(W1))
    assert not book.is_beating(G0)
    assert book.silent() == {}


def test_who_is_no_replica_any_more_has_no_say() -> None:
    """A worker that left the cluster cannot keep a gateway alive by its last report."""
    book = GatewayReports()
    book.note(name(W0), [GatewayReport(G0, None)])
    book.note(name(W1), [silent(G0, 5)])
    book.keep_only([name(W1), name(W2)])
    assert book.silent() == {G0: 5}


def test_an_older_life_of_a_gateway_is_dead() -> None:
    """The newest is not, nor is one of another place."""
    lives = GatewayIncarnations()
    old, new = life("a/g0", 1), life("a/g0", 2)
    for gateway, now, died in ((old, 3, None), (new, 5, 5), (old, 7, 5), (new, 9, 5)):
        lives.note(gateway, Instant(now))
        assert lives.died(old) == died
    assert lives.died(new) is None
    assert lives.died(G1) is None


def test_nobody_is_silent_where_a_replica_lives_that_has_no_say() -> None:
    """It is heard by way of others, and may hear the gateway."""
    book, far = GatewayReports(), life("b/g0")
    book.note(name(W0), [silent(G0, 10), GatewayReport(G1, None)])
    book.note(NodeName("b/w0"), [silent(far, 30)])
    book.expect([name(W0)], strange=[])
    assert book.silent() == {G0: 10, far: 30}
    book.expect([name(W0), name(W1)], strange=[])
    assert book.silent() == {far: 30}
    assert book.summary([name(W0)]) == [GatewayReport(G1, None)]
    book.note(name(W1), [])
    assert book.silent() == {G0: 10, far: 30}
    book.expect([name(W0)], strange=[ZoneId("b")])
    assert book.silent() == {G0: 10}


def test_of_gateways_of_another_zone_whoever_speaks_to_it_is_believed() -> None:
    """What that zone once said to us is chance, and others have it from hearsay."""
    book, far, other = GatewayReports(), life("b/g0"), life("b/g1")
    book.note(NodeName("b/w0"), [GatewayReport(far, None), silent(other, 5)])
    book.note(name(W1), [silent(far, 30), GatewayReport(other, None)])
    book.expect([], strange=[])
    assert (book.silent(), book.is_beating(far)) == ({other: 5}, True)
    assert book.passed_on([ZoneId("b")]) == [GatewayReport(far, None), silent(other, 5)]
    book.expect([], strange=[], relays={ZoneId("b"): name(W1)})
    assert (book.silent(), book.is_beating(far)) == ({far: 30}, False)
    assert book.summary([name(W1)]) == []
