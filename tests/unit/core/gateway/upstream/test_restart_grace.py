"""When a gateway waits for clients that predate the replicas."""

from __future__ import annotations

import pytest

from presence_actors.config import Knobs, for_any_client
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.sessions.session import session_start
from presence_actors.core.gateway.upstream.health import RestartGrace
from presence_actors.core.ids import SessionId, mint_node_id
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Roster
from tests.unit.core.builders import G0

KNOBS = Knobs()
START = 10**12
MINUTE = 60_000
OLD = SessionId(f"{START - 10 * MINUTE:012x}-00ff")
NEW = SessionId(f"{START + 1_000:012x}-00ff")


@pytest.mark.parametrize(
    ("ended", "session", "began", "after_ms", "expected"),
    [
        pytest.param(None, None, 0, 10, False, id="a new cluster expects no clients"),
        pytest.param(None, NEW, 0, 2_000, False, id="a client changes gateways in a new cluster"),
        pytest.param(None, SessionId("any"), 0, 10, False, id="an id without a start time"),
        pytest.param(None, OLD, 0, 10, True, id="a client is older than the cluster"),
        pytest.param(None, OLD, 0, 77_000, True, id="it may need its lease to notice the stop"),
        pytest.param(None, OLD, 0, 78_000, False, id="the grace period is over"),
        pytest.param(None, OLD, -9 * MINUTE, 10, False, id="workers were restarted long ago"),
        pytest.param(-8_000, None, 0, 77_000, True, id="the cluster was down for a moment"),
        pytest.param(-8_000, None, 0, 78_000, False, id="then all are back"),
        pytest.param(-8_000, None, -9 * MINUTE, 10, False, id="a gateway is restarted later"),
    ],
)
def test_clients_are_expected_that_are_older_than_the_memory_of_replicas(
    ended, session, began, after_ms, expected
):
    context = Context(G0, KNOBS, Now(Instant(0), WallMs(START)))
    grace = RestartGrace(context, ended=None if ended is None else WallMs(START + ended))
    grace.note_start(session_start(session or ""))
    context.now = Now(Instant(after_ms), WallMs(START + after_ms))
    assert grace.are_expected(WallMs(START + began)) is expected


@pytest.mark.parametrize(
    ("outage_ms", "backoff_ms"), [(0, 10_000), (8_000, 26_000), (MINUTE, MINUTE)]
)
def test_no_setting_of_a_server_shortens_the_wait_for_clients_that_back_off(outage_ms, backoff_ms):
    hasty = Knobs(
        heartbeat_ms=100,
        client_lease_ms=200,
        grace_connection_ms=1,
        grace_gateway_ms=1,
        reconnect_jitter_ms=1,
        reconnect_ms_max=1,
    )
    context = Context(G0, for_any_client(hasty), Now(Instant(0), WallMs(START)))
    grace = RestartGrace(context, ended=WallMs(START - outage_ms))
    assert grace.ends_at() == START + backoff_ms + hasty.startup_grace_ms


@pytest.mark.parametrize("ahead_ms", [0, 3_600_000])
def test_a_survivor_shows_that_a_shard_was_lost_whatever_its_clock_at_its_start(ahead_ms):
    grace = RestartGrace(Context(G0, KNOBS, Now(Instant(0), WallMs(START))), ended=None)
    age_ms = 2 * KNOBS.drift_ms_max
    dead = mint_node_id("a/g1", start_wall_ms=START - age_ms, random_64=1)
    grace.note_roster(Roster(ended={"a/g1": dead}))
    grace.note_worker(START, 0)
    assert not grace.has_lost_entries(START)
    grace.note_worker(START - age_ms + ahead_ms, age_ms)
    assert grace.has_lost_entries(START)
