"""Shows that the faults of disks take effect, and that each check of disks can fail."""

import msgspec
import pytest

from presence_actors.core.replica import disk_writer
from presence_actors.core.replica.peers.gossip import Gossip
from presence_actors.core.replica.store import ShardStore
from presence_actors.lab.sim.plan import FaultKind, PlannedFault
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.swarm import replica_checks
from presence_actors.lab.sim.swarm.scenario import Swarm

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

PLAN = draw_plan(2, Options(scenario="calm", span_ms=110_000, disks=True, app=False))
RESTART = PlannedFault(
    kind=FaultKind.OLD_DISK, at_ms=30_000, span_ms=1_000, where=PLAN.hosts, amount=29_000
)


def swarm_with(*faults: PlannedFault) -> Swarm:
    return Swarm(msgspec.structs.replace(PLAN, faults=list(faults)))


def test_a_restart_with_an_older_disk_puts_the_older_file_back() -> None:
    swarm, sizes = swarm_with(RESTART), []
    files = swarm.world.disks.files

    def measure() -> None:
        sizes.append(
            [sum(len(one.records) for one in files[name].read()) for name in sorted(files)]
        )

    for at_ms in (RESTART.at_ms - 1, RESTART.at_ms + 1):
        swarm.world.at(swarm.world.instant + at_ms, measure)
    assert Run(swarm).execute().violation is None
    before, after = sizes
    assert before[0] > after[0] == 0
    assert before[1:] == after[1:]
    assert swarm.checkers.by_checker.keys() >= {
        "intents_are_saved_in_time",
        "synced_replicas_have_all_files",
        "files_match_replicas",
    }


def test_an_intent_that_is_saved_late_is_reported(monkeypatch) -> None:
    for method in ("note_urgent", "note_awaited"):
        monkeypatch.setattr(disk_writer.DiskWriter, method, lambda *_: None)
    assert "has not saved" in str(Run(swarm_with()).execute().violation)


def test_a_replica_that_serves_without_the_files_of_its_peers_is_reported(monkeypatch) -> None:
    monkeypatch.setattr(Gossip, "all_sent_records", lambda _self: True)
    monkeypatch.setattr(ShardStore, "load", lambda *_: True)
    assert "is synced without" in str(Run(swarm_with(RESTART)).execute().violation)


def test_a_file_that_lacks_a_record_in_the_end_is_reported() -> None:
    swarm = swarm_with()
    assert Run(swarm).execute().violation is None
    for file in swarm.world.disks.files.values():
        file.shards.clear()
    assert "has not saved" in next(replica_checks.files_match_replicas(swarm.scene))


@pytest.mark.long
def test_a_tombstone_that_expires_with_the_correction_of_its_clock_is_not_gossiped() -> None:
    """Worker 1 restarts and writes with a clock far behind, and meets a new peer after the fix."""
    options = Options(faults=(10, 19, 20), people=22, hosts=6, app=False, disks=True, pulse=False)
    plan = draw_plan(294, options)
    assert [fault.kind.value for fault in plan.faults] == ["clock", *2 * ["restart-with-disk"]]
    assert Run(Swarm(plan)).execute().violation is None
