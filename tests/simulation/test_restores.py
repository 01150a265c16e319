"""What an app is sent after all disks are lost, and a backup is restored."""

import contextlib
from pathlib import Path

import msgspec
import pytest

from presence_actors.actors.backups import copying as backup_module
from presence_actors.config import FOREVER_MS
from presence_actors.core.commands import WhenGone
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.replica.records.retention import records_to_restore
from presence_actors.core.stored import ShardChanges, StoredShard
from presence_actors.core.vocabulary import Bye
from presence_actors.lab.sim.cluster.disks import File
from presence_actors.lab.sim.cluster.world import World
from presence_actors.storage.worker_disk import WorkerDisk
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import W, arrive
from tests.simulation.test_disks import SAVED_MS, restart
from tests.simulation.test_forgetting import WEBHOOK, act, restore, started

pytestmark = pytest.mark.simulation

BRISK = msgspec.structs.replace(KNOBS, webhook_debounce_ms=500)


@pytest.fixture(params=["running", "data"])
def lose_and_restore(request, tmp_path: Path, monkeypatch):
    """Return a function that empties all disks, and restores in one of the two ways."""

    def run(world: World, backup: list[StoredShard], *, shards: int) -> None:
        world.disks.files.clear()
        if request.param == "data":
            monkeypatch.setattr(backup_module, "_now", lambda: world.now.wall)
            backup_module.leave_in_folder(backup, tmp_path, "a")
            with contextlib.closing(WorkerDisk(tmp_path, W[0])) as disk:
                found = disk.read(W)
            assert found.own == []  # It would keep the stamps of the records that have changed.
            file = world.disks.files["a/w9"] = File()
            file.write(
                [ShardChanges(s.key, [*s.records], s.vector, s.sessions) for s in found.strays]
            )
        restart(world, webhook=WEBHOOK, knobs=BRISK, shards=shards)
        if request.param == "running":
            world.run(KNOBS.returns_ms(0))
            records, _ = records_to_restore(backup, world.now.wall, ended_intent_ms=FOREVER_MS)
            restore(world, records)
        world.run(ALL_OVER_MS)

    return run


@pytest.mark.slow
def test_an_app_that_goes_by_numbers_ends_right_about_all_whom_the_backup_knew(
    lose_and_restore,
) -> None:
    """Each user is named by whether she is there at the backup, at the loss, and after it."""
    world = started(knobs=BRISK, shards=1)
    users = [f"{number:03b}" for number in range(8)]
    clients = {user: arrive(world, user, [0, 1]) for user in users}

    def let_stay(present: set[str]) -> None:
        for user in sorted(clients.keys() - present):
            clients.pop(user).ask(Bye())
        for user in sorted(present - clients.keys()):
            clients[user] = arrive(world, user, [0, 1])
        world.run(SAVED_MS)

    def at(moment: int) -> set[str]:
        return {user for user in users if user[moment] == "1"}

    def believed_online() -> set[str]:
        return {user for (_, user), (_, status) in world.newest.items() if status != "offline"}

    let_stay({*users})
    let_stay(at(0))
    backup = world.disks.files[W[0]].read()
    for present in ({*users}, set(), at(1)):
        let_stay(present)
    assert believed_online() == at(1)
    before, world.notified, accept = dict(world.newest), None, world.notified
    let_stay(at(2))  # The service is away, so the app hears nothing of this.
    world.notified = accept
    lose_and_restore(world, backup, shards=1)
    assert believed_online() == at(2)
    assert all(world.newest[key][0] > number for key, (number, _) in before.items())


@pytest.mark.slow
@pytest.mark.parametrize("shards", [3, pytest.param(2, marks=pytest.mark.long)])
def test_restored_triggers_fire_for_the_absent_and_wait_for_the_present(
    lose_and_restore, shards: int
) -> None:
    world, posted = started(knobs=BRISK, shards=2), []

    def accept(_worker, notify, answer) -> None:
        posted.extend([notify.trigger] if isinstance(notify, NotifyGone) else [])
        world.after(5, lambda: answer(NoticeAnswered(notify.shard, notify.id, taken=True)))

    def ids_of(user: str) -> list[str]:
        return [f"{user}-{kind}" for kind in ("empty", "leave", "offline")]

    world.notified, clients = accept, {}
    for user in ("ann", "bob"):
        room = f"room:table-of-{user}"
        clients[user] = arrive(world, user, [0, 1], room)
        for name, target in zip(
            ids_of(user), [(None, room), (user, room), (user, None)], strict=True
        ):
            act(world, WhenGone(name, *target, after_ms=3_000))
    act(world, WhenGone("cancelled", "ann", after_ms=3_000))
    act(world, WhenGone("cancelled", "ann", cancels=True))
    world.run(SAVED_MS)
    backup = world.disks.files[W[0]].read()
    clients["ann"].ask(Bye())
    world.run(200)
    assert posted == []
    lose_and_restore(world, backup, shards=shards)
    assert sorted(posted) == ids_of("ann")
    clients["bob"].ask(Bye())
    world.run(5_000)
    assert sorted(posted) == ids_of("ann") + ids_of("bob")
