"""Each clause of the rule for clients that may return."""

import pytest

from presence_actors.config import Knobs, for_any_client
from presence_actors.core.messages import Beat, Memory, Roster
from presence_actors.core.shared.returns import (
    LONG_AGO,
    GatewayReturns,
    News,
    ShardMemory,
    WorkerReturns,
)
from tests.unit.core.builders import G0, G1, WALL, at, incarnation

KNOBS = Knobs()
HASTY = for_any_client(
    Knobs(
        heartbeat_ms=100,
        client_lease_ms=200,
        grace_connection_ms=1,
        grace_gateway_ms=1,
        reconnect_jitter_ms=1,
        reconnect_ms_max=1,
    )
)
S = 1_000
GRACE, BACKOFF, RESTART, OLD = 15 * S, 75 * S, 78 * S, 3_600 * S
G0_LATER = incarnation("a/g0", 2)
BOTH = Roster({G0: "x", G1: "y"})
WHOLE, NEW, LACKING = Memory


def gateway() -> GatewayReturns:
    return GatewayReturns(KNOBS, at(0))


def worker(roster: Roster = BOTH, ended: int | None = None) -> WorkerReturns:
    returns = WorkerReturns(KNOBS, at(0), ended)
    returns.note_roster(roster)
    return returns


def beats(returns: WorkerReturns, sender: str, now: int, runs_ms: int = OLD, **fields) -> None:
    returns.note_beat(sender, Beat(0, [], runs_ms=runs_ms, **fields), at(now))


# --- the rule


@pytest.mark.parametrize(
    ("times", "has_lapsed", "ends"),
    [
        ([70 * S], False, 145 * S),
        ([70 * S, 140 * S], False, 215 * S),
        ([70 * S], True, RESTART),
        ([80 * S], False, RESTART),
    ],
    ids=["a crowd", "a crowd that lasts", "a lapse", "a crowd long afterwards"],
)
def test_only_the_load_that_follows_a_restart_prolongs_it(times, has_lapsed, ends) -> None:
    returns = gateway()
    for now in times:
        returns.keep_out(at(now), is_closed=True, is_busy=not has_lapsed)
    assert returns.restart_ends_at(0) == ends


def test_a_client_has_had_her_chance_only_with_news_from_after_her_time() -> None:
    had = [gateway().has_had_chance(0, GRACE, News(one), at(OLD)) for one in (GRACE - 1, GRACE)]
    assert had == [False, True]


@pytest.mark.parametrize(("found_dead_at", "due"), [(-1, GRACE), (10 * S, 85 * S)])
def test_a_gateway_that_is_found_dead_after_her_loss_gives_her_its_time(found_dead_at, due) -> None:
    assert gateway().due(0, GRACE, at(10 * S), found_dead_at) == due


def test_a_refusal_counts_from_its_retry_and_a_later_one_shortens_nothing() -> None:
    returns = gateway()
    returns.keep_out(at(0), 30 * S)
    returns.keep_out(at(S))
    assert returns.due(0, GRACE, at(S)) == 30 * S + BACKOFF


def test_no_hindrance_prolongs_a_wait_by_more_than_unreachable_ms_max() -> None:
    returns = gateway()
    returns.keep_out(at(OLD))
    assert returns.due(0, GRACE, at(OLD)) == GRACE + KNOBS.unreachable_ms_max


def test_grace_silence_ms_does_not_cut_short_the_wait_for_a_client_that_is_kept_out() -> None:
    returns = GatewayReturns(Knobs(grace_silence_ms=S), at(0))
    before = returns.patience_ms(at(0))
    returns.keep_out(at(0))
    assert (before, returns.patience_ms(at(0))) == (S, KNOBS.unreachable_ms_max)


@pytest.mark.parametrize(("outage_ms", "backoff_ms"), [(0, 10 * S), (8 * S, 26 * S), (OLD, 60 * S)])
def test_no_setting_of_a_server_shortens_the_wait_for_clients_that_back_off(outage_ms, backoff_ms):
    returns = WorkerReturns(HASTY, at(0), WALL - outage_ms)
    assert returns.restart_ms == backoff_ms + HASTY.startup_grace_ms


# --- how far a hindrance reaches


def test_a_gateway_reports_its_own_hindrances_but_repeats_none_of_the_others() -> None:
    returns = gateway()
    returns.note_refusals(OLD, at(0))
    assert (returns.report(at(0)), returns.kept_out_until(at(0))) == ((0, 0), OLD)
    returns.keep_out(at(0), is_closed=True)
    returns.keep_out(at(S))
    assert returns.report(at(S)) == (BACKOFF, BACKOFF - S)


def test_a_gateway_that_is_closed_without_sessions_delays_no_later_ones() -> None:
    returns = gateway()
    returns.keep_out(at(0), is_closed=True, has_own=False)
    assert (returns.due(S, GRACE, at(S)), returns.report(at(0))) == (S + GRACE, (0, BACKOFF))


def test_one_gateway_s_refusals_hold_the_whole_zone() -> None:
    returns = worker()
    beats(returns, G0, 0, awaits_ms=BACKOFF)
    beats(returns, G1, 0)
    assert (returns.kept_out_until(at(0)), returns.refusals_ms(at(S))) == (BACKOFF, BACKOFF - S)


def test_closed_gateways_hold_the_replicas_until_the_first_has_been_open_for_long_enough() -> None:
    returns = worker()
    beats(returns, G0, 0, closed_ms=BACKOFF)
    beats(returns, G1, 0)
    assert returns.kept_out_until(at(0)) < 0
    beats(returns, G1, 0, closed_ms=20 * S)
    assert (returns.kept_out_until(at(0)), returns.refusals_ms(at(0))) == (20 * S, 0)


def test_a_gateway_that_is_no_longer_heard_is_not_open() -> None:
    returns = worker()
    beats(returns, G1, 0)
    beats(returns, G0, 10 * S, closed_ms=BACKOFF)
    assert returns.kept_out_until(at(10 * S)) == 10 * S + BACKOFF


@pytest.mark.parametrize(("closed_ms", "until"), [(BACKOFF, BACKOFF - 5 * S), (0, LONG_AGO)])
def test_a_gateway_that_has_just_started_ends_no_hindrance_and_begins_none(closed_ms, until):
    returns = worker()
    beats(returns, G0, 0, closed_ms=closed_ms, runs_ms=S)
    beats(returns, G1, 0, runs_ms=5 * S)
    assert returns.kept_out_until(at(0)) == until


# --- a replica's verdict


def verdict(memory: ShardMemory, now: int, heard_at: int | None = None) -> Memory:
    if memory.may_change(at(now)):
        memory.update(at(now), News(now if heard_at is None else heard_at), is_ready=True)
    return memory.verdict


def memory_of(returns: WorkerReturns, *, is_first: bool = False) -> ShardMemory:
    return ShardMemory(returns, 0, 0, at(0), is_first=is_first)


@pytest.mark.parametrize(("ended", "early"), [(None, NEW), (0, LACKING)])
def test_a_first_replica_lacks_sessions_only_after_an_earlier_run(ended, early) -> None:
    memory = memory_of(worker(ended=ended), is_first=True)
    assert [memory.verdict, verdict(memory, RESTART - 1)] == [early, early]
    assert verdict(memory, RESTART) is WHOLE


def test_a_gateway_that_meets_an_older_client_shows_that_the_cluster_is_not_new() -> None:
    memory = memory_of(returns := worker(), is_first=True)
    beats(returns, G0, S, restarted_ms=S)
    assert verdict(memory, S) is LACKING


@pytest.mark.parametrize(("knobs", "wait_ms"), [(KNOBS, RESTART), (HASTY, 10 * S + 2 * S + 3 * S)])
def test_a_worker_that_comes_late_counts_from_the_same_start_as_the_others(knobs, wait_ms) -> None:
    """The zone started 5 s before it, after an outage of 1 s."""
    memory = memory_of(returns := WorkerReturns(knobs, at(0), WALL - 6 * S), is_first=True)
    beats(returns, G0, S, restarted_ms=6 * S)
    assert [verdict(memory, wait_ms - 5 * S + one) for one in (-1, 0)] == [LACKING, WHOLE]


@pytest.mark.parametrize(
    ("roster", "runs_ms", "expected"),
    [
        pytest.param(BOTH, {G0: S, G1: S}, WHOLE, id="no gateway has ever died"),
        pytest.param(BOTH, {G0: OLD}, LACKING, id="one is silent"),
        pytest.param(BOTH.without([G0]), {G1: OLD}, LACKING, id="one has no successor"),
        pytest.param(BOTH.started(G0_LATER, "x"), {G0_LATER: S, G1: OLD}, LACKING, id="just now"),
        pytest.param(BOTH.started(G0_LATER, "x"), {G0_LATER: OLD, G1: OLD}, WHOLE, id="long ago"),
    ],
)
def test_an_empty_replica_lacks_sessions_only_if_a_gateway_is_lost_too(roster, runs_ms, expected):
    memory = memory_of(returns := worker(roster))
    for sender, age_ms in runs_ms.items():
        beats(returns, sender, S, runs_ms=age_ms)
    assert verdict(memory, S) is expected


@pytest.mark.parametrize(("heard_at", "expected"), [(LONG_AGO, LACKING), (RESTART, WHOLE)])
def test_a_hindrance_brings_the_wait_back_only_if_it_may_have_gone_unheard(heard_at, expected):
    memory = memory_of(returns := worker())
    assert verdict(memory, RESTART, heard_at) is WHOLE
    beats(returns, G0, RESTART + S, awaits_ms=BACKOFF)
    assert verdict(memory, RESTART + S) is expected


@pytest.mark.parametrize(
    ("theirs", "age_ms", "is_local", "whole_at"),
    [
        pytest.param(WHOLE, RESTART, True, S, id="an old peer has all sessions"),
        pytest.param(NEW, 5 * S, False, S, id="so has an older one of a new cluster"),
        pytest.param(WHOLE, S, True, RESTART, id="one that is no older cannot know"),
        pytest.param(LACKING, 31 * S, True, RESTART - 30 * S, id="a wait does not begin again"),
        pytest.param(LACKING, 31 * S, False, RESTART, id="another zone waits for other clients"),
    ],
)
def test_a_replica_takes_over_the_verdict_of_an_older_peer(theirs, age_ms, is_local, whole_at):
    memory = memory_of(worker())
    memory.note_peer(theirs, age_ms, at(S), is_local=is_local)
    assert next(now for now in range(S, OLD, S) if verdict(memory, now) is WHOLE) == whole_at


@pytest.mark.parametrize(("lacks", "wait_ms"), [((0,), KNOBS.margin_ms), ((1,), 0)])
def test_the_wait_outlasts_a_gateway_that_lacks_the_shard(lacks, wait_ms) -> None:
    memory = memory_of(returns := worker())
    beats(returns, G0, RESTART, lacks=lacks)
    assert [verdict(memory, RESTART + wait_ms + one) for one in (-1, 0)] == [LACKING, WHOLE]


def test_a_settled_replica_repeats_its_report() -> None:
    memory = memory_of(worker())
    verdict(memory, 0)
    verdict(memory, RESTART)
    assert memory.report(at(RESTART)) == memory.report(at(OLD)) == (WHOLE, RESTART)
