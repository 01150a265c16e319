"""Each check of the replicas reports a service that is broken on purpose."""

import pytest
from msgspec.structs import replace

from crdt import LWWMap, Origin, Stamp, VersionVector
from crdt.columnar_map import ColumnarMap
from presence_actors.core.gateway.topics import statuses
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica import ReplicaMachine, disk_writer
from presence_actors.core.replica.gateways.attachments import AttachedGateways
from presence_actors.core.replica.peers import repair
from presence_actors.core.session.interface import JoinHappened
from presence_actors.lab.sim.draw import BRIEF
from presence_actors.lab.sim.plan import plan_of, with_faults, with_people
from presence_actors.lab.sim.promise.events import wrong_events
from presence_actors.lab.sim.scenario import Scenario

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


def small_run(line="21s cut a | b for 1s", *, nodes=True):
    plan = with_people(replace(plan_of(nodes=2), shards=1, knobs=BRIEF, nodes=nodes))
    return Scenario(with_faults(replace(plan, people=plan.people[:4]), [line]))


@pytest.fixture
def run():
    """Return a run in which all users have arrived, and all checks pass."""
    run = small_run()
    run.world.run(20_000)
    run.replicas.measure_traffic()
    assert (run.replicas.check_step(), run.replicas.check_calm([])) == (None, None)
    return run


def broken_rule(run, span_ms=1_000):
    run.world.run(span_ms)
    found = run.replicas.check_step() or run.replicas.check_calm([])
    return found and found.invariant


def presence_of(run):
    return run.world.worker(0).replica(0).maps()[PRESENCE]


def test_a_lost_row_is_reported(run, monkeypatch):
    presence = presence_of(run)
    presence.drop_origin(next(iter(presence.live_rows())).origin, limit=1_000)
    assert run.replicas.check_calm([]).invariant == "replicas agree"
    # Idle replicas send promises at their own pace, so real vectors are only sometimes equal.
    monkeypatch.setattr(LWWMap, "vector", property(lambda _: VersionVector()))
    run.replicas._round_ms = 0
    assert run.replicas.check_step().invariant == "equal vectors mean equal rows"


def test_two_writes_with_one_stamp_are_reported(run):
    written = run.replicas._written
    dot = next(dot for dot, row in written.items() if presence_of(run).get(row.key) == row)
    written[dot] = written[dot]._replace(value=b"something else")
    run.replicas._read.clear()
    assert broken_rule(run) == "a stamp names one write"


def test_stamps_from_the_future_are_reported(run):
    for machine in run.world.sites:
        run.world.set_clock(machine, ahead_ms=60_000)
    assert broken_rule(run) == "no stamp is from the future"


def test_a_vector_that_goes_back_is_reported(run):
    node = run.world.processes["a/w0"].node
    run.replicas._vectors[node, 0] = VersionVector({Origin(node): Stamp(1 << 62)})
    assert broken_rule(run) == "no stamp is from the future"


def test_a_file_that_lacks_a_record_is_reported(run):
    run.world.disk_on["a/w0"].files["a/w0"].shards.clear()
    assert run.replicas.check_calm([]).invariant == "files match replicas"


def test_a_record_that_stays_only_in_a_file_is_reported(run):
    (shard,) = run.world.disk_on["a/w0"].files["a/w0"].shards.values()
    key = ("default/user:x", "x", "intent")
    shard.records[key] = next(iter(shard.records.values()))._replace(key=key)
    run.replicas.look_at_files()
    assert "only in its file" in str(run.replicas.check_calm([]))


def test_an_intent_that_is_saved_late_is_reported(monkeypatch):
    for method in ("note_urgent", "note_awaited"):
        monkeypatch.setattr(disk_writer.DiskWriter, method, lambda *_: None)
    assert small_run().execute().violation.invariant == "intents are saved at once"


def test_a_tombstone_that_is_never_dropped_is_reported(run):
    run.world.run_until(lambda: any(not row.live for row in presence_of(run).all_rows()), 60_000)
    run.world.run(5_000)
    run.world.stall(10 * BRIEF.horizon.retention_ms)
    assert [*run.replicas._tombstones_are_dropped()]


def test_a_replica_that_serves_a_dead_gateway_for_ever_is_reported(monkeypatch):
    monkeypatch.setattr(AttachedGateways, "remove", lambda *_: None)
    run = small_run("21s kill-gateway a for 1s", nodes=False)
    run.execute()
    assert [*run.replicas._unused_state_is_released()]


def test_a_repair_that_sends_everything_is_reported(run, monkeypatch):
    missing = ColumnarMap.missing

    def everything(columns, _seen, *, limit, known, **_):
        return missing(columns, VersionVector(), limit=limit, known=known)

    monkeypatch.setattr(ColumnarMap, "missing", everything)
    monkeypatch.setattr(repair, "GOSSIP_LISTED_MAX", 0)
    run.world.run(20_000)
    assert run.replicas.check_calm([]).invariant == "repairs send little"


def test_gateways_that_keep_attaching_are_reported(run, monkeypatch):
    monkeypatch.setattr(ReplicaMachine, "_on_attach", lambda *_: None)
    run.world.crash("a/w0", 200)
    run.world.run(10_000)
    assert [*run.replicas._retries_end()]


def test_a_status_with_a_wrong_field_is_reported(monkeypatch):
    fold = statuses.fold_user
    monkeypatch.setattr(
        statuses, "fold_user", lambda *given, **named: replace(fold(*given, **named), text="wrong")
    )
    assert small_run().execute().violation.invariant == "statuses match replicas"


def test_an_event_too_many_or_too_few_is_reported(run):
    client = next(client for client in run.world.clients if client.machine.statuses)
    assert [*wrong_events(client)] == []
    join = next(told for told in reversed(client.told) if isinstance(told[1], JoinHappened))
    client.told.insert(client.told.index(join), join)
    assert "is told again" in next(wrong_events(client))
    client.told.clear()
    assert "differ in the entries" in next(wrong_events(client))
