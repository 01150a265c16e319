"""A worker's files on a disk that is full, read-only, slow, damaged or wiped."""

import asyncio
import errno
import os
import shutil
import threading
from pathlib import Path

import pytest

from presence_actors.actors.ray.machine_tasks import carry_files, collect_files
from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Discard, Save
from presence_actors.core.events import DiskRead, SaveAnswered
from presence_actors.core.stored import ShardChanges
from presence_actors.errors import UsageError
from presence_actors.storage import record_file
from presence_actors.storage.claims import claimed
from presence_actors.storage.driver import DiskDriver
from presence_actors.storage.errors import FileTooNew
from presence_actors.storage.moving import add_file, has_served
from presence_actors.storage.record_file import RecordFile
from presence_actors.storage.worker_disk import WorkerDisk
from tests.golden.records import CHANGES, KEY, as_changes

SAVE = Save(CHANGES, is_whole=True)
OWN = ["a.w0.sqlite", "a.w0.sqlite-expected"]
PARTIAL = DiskRead(is_partial=True)


def written(path: Path, script: str = "") -> Path:
    path.parent.mkdir(exist_ok=True)
    with RecordFile(path) as file:
        file.write(CHANGES)
        file._database.executescript(script)
    return path


def names(folder: Path) -> list[str]:
    return sorted(path.name.partition("-2")[0] for path in folder.iterdir())


@pytest.fixture
def disk(tmp_path: Path):
    disk = WorkerDisk(tmp_path / "data", "a/w0")
    yield disk
    disk.close()


def stored_after_closing(disk: WorkerDisk) -> list[ShardChanges]:
    disk.close()
    with RecordFile(disk.path) as file:
        return as_changes(file.read().shards)


def test_a_worker_takes_the_files_that_no_worker_on_its_machine_has(disk: WorkerDisk) -> None:
    folder = disk.path.parent
    for name in ("a.w0", "a.w1", "a.w2", "a.w3", "a-2.w4", "b.w0"):
        written(folder / f"{name}.sqlite")
    disk.lock()
    disk.read_ahead()
    with RecordFile(folder / "a.w3.sqlite"):
        found = disk.read(["a/w0", "a/w1"])
    assert (as_changes(found.own), as_changes(found.strays)) == (CHANGES, CHANGES)
    assert found.files == ["a.w2.sqlite"]
    disk.delete_file("a.w2.sqlite")
    disk.delete_shard(KEY)
    assert stored_after_closing(disk) == CHANGES[1:]
    assert names(folder) == ["a", *OWN, "a.w1.sqlite", "a.w3.sqlite", "b.w0.sqlite"]


def test_a_worker_without_records_leaves_no_file(disk: WorkerDisk) -> None:
    assert disk.read([]) == DiskRead()
    disk.close()
    assert names(disk.path.parent) == []


def test_a_newer_file_of_any_worker_keeps_a_worker_from_starting(disk: WorkerDisk) -> None:
    written(disk.path.with_name("a.w7.sqlite"), "PRAGMA user_version = 99")
    with pytest.raises(FileTooNew, match=r"a\.w7\.sqlite"):
        disk.lock()
    assert names(disk.path.parent) == ["a.w7.sqlite"]


def test_a_full_disk_is_reported_once_and_tried_again(disk: WorkerDisk, caplog) -> None:
    caplog.set_level("INFO")
    disk.read([])
    disk._file._database.execute("PRAGMA max_page_count = 1")
    large = Save([ShardChanges(KEY, [CHANGES[0].records[0]._replace(value=bytes(9_999))])], False)
    assert [disk.save(large), disk.save(large)] == [None, None]
    assert disk.trouble == "database or disk is full"
    disk._file._database.execute("PRAGMA max_page_count = 1000")
    assert (disk.save(SAVE), disk.trouble) == (None, None)
    assert [line.split()[0] for line in caplog.messages] == ["DiskFailed", "DiskRecovered"]
    assert stored_after_closing(disk) == CHANGES


def test_a_read_only_disk_is_read_and_is_written_once_it_allows(disk, monkeypatch) -> None:
    written(disk.path)
    written(disk.path.with_name("a.w5.sqlite"))

    def refuse(*_: object) -> int:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    with monkeypatch.context() as patch:
        patch.setattr(record_file.os, "open", refuse)
        disk.lock()
        found = disk.read([])
        assert (as_changes(found.own), as_changes(found.strays)) == (CHANGES, CHANGES)
        assert (found.files, disk.save(SAVE), disk.trouble) == ([], None, "Read-only file system")
    assert as_changes(disk.save(SAVE).own) == CHANGES
    assert disk.trouble is None


def test_a_file_that_another_process_has_is_left_alone(disk: WorkerDisk, monkeypatch) -> None:
    monkeypatch.setattr("presence_actors.storage.worker_disk._LOCK_SECONDS", 0)
    with RecordFile(written(disk.path)):
        assert (disk.read([]), disk.trouble) == (PARTIAL, "another process is using it")
    assert as_changes(disk.save(SAVE).own) == CHANGES


@pytest.mark.parametrize(
    ("harm", "incident", "aside"),
    [
        (lambda path: shutil.rmtree(path.parent), "was deleted", []),
        (Path.unlink, "was deleted", []),
        (lambda path: path.write_bytes(b"nonsense" * 999), "was damaged", ["a.w0.sqlite.damaged"]),
        (lambda path: path.write_bytes(b""), "was damaged", ["a.w0.sqlite.damaged"]),
    ],
    ids=["folder deleted", "file deleted", "overwritten", "truncated"],
)
def test_a_file_that_is_lost_while_it_is_open_is_made_again(disk, harm, incident, aside) -> None:
    disk.read([])
    disk.save(SAVE)
    harm(disk.path)
    assert disk.save(SAVE) == DiskRead()
    assert [incident in line for line in disk.incidents] == [True]
    assert (disk.save(SAVE), disk.trouble) == (None, None)
    assert stored_after_closing(disk) == CHANGES
    assert names(disk.path.parent) == [*OWN, *aside]


@pytest.mark.parametrize("name", ["a.w0.sqlite", "a.w5.sqlite"])
def test_a_damaged_file_is_set_aside_and_its_intact_shards_are_handed_over(disk, name) -> None:
    written(disk.path.with_name(name), "UPDATE users SET user = 'alicf' WHERE user = 'alice'")
    found = disk.read([])
    assert (found.own, as_changes(found.strays)[1:], found.files) == ([], CHANGES[1:], [])
    assert not found.strays[0].vector
    assert "invalid records: 1 intent" in disk.incidents[0]
    disk.close()
    assert names(disk.path.parent) == [f"{name}.damaged"]


def left_by_its_worker(folder: Path, worker: str) -> Path:
    earlier = WorkerDisk(folder, worker)
    earlier.read([])
    earlier.save(SAVE)
    earlier.close()
    return earlier.path


def zero_the_rows_of_shards(path: Path) -> None:
    """Overwrite the end of the second page, which SQLite then reads without an error."""
    with path.open("r+b") as file:
        file.seek(4_096 + 96)
        file.write(bytes(4_000))


HARMS = {
    "empty": lambda path: os.truncate(path, 0),
    "header only": lambda path: os.truncate(path, 100),
    "half": lambda path: os.truncate(path, path.stat().st_size // 2),
    "zeros": zero_the_rows_of_shards,
    "nonsense": lambda path: path.write_bytes(b"nonsense" * 999),
    "deleted": Path.unlink,
    "unreadable": lambda path: (path.unlink(), path.mkdir()),
}


@pytest.mark.parametrize("owner", ["a/w0", "a/w5"])
@pytest.mark.parametrize("harm", HARMS)
def test_a_file_that_is_not_read_in_full_is_named_at_every_start(tmp_path, harm, owner) -> None:
    path = left_by_its_worker(tmp_path, owner)
    HARMS[harm](path)
    content = path.read_bytes() if path.is_file() else None
    for _ in range(2):
        disk = WorkerDisk(tmp_path, "a/w0")
        disk.lock()
        disk.read_ahead()
        found = disk.read([])
        disk.close()
        assert (found.is_partial, [*disk.unread]) == (True, [path])
        assert not any(one.vector for one in (*found.own, *found.strays))
    assert content is None or [one.read_bytes() for one in tmp_path.glob("*.damaged-*Z")] == [
        content
    ]


def test_the_log_of_an_empty_file_is_kept(disk: WorkerDisk) -> None:
    os.truncate(written(disk.path), 0)
    disk.path.with_name("a.w0.sqlite-wal").write_bytes(b"log")
    disk.lock()
    assert disk.read([]).is_partial
    assert [one.read_bytes() for one in disk.path.parent.glob("*.damaged-*-wal")] == [b"log"]


def test_a_folder_that_cannot_be_made_has_lost_nothing(disk: WorkerDisk) -> None:
    disk.path.parent.touch()
    assert (disk.read([]), disk.trouble) == (DiskRead(), "File exists")


def test_a_disk_that_hangs_is_given_up_and_used_when_it_answers(disk, monkeypatch, caplog) -> None:
    written(disk.path)
    answers, read = threading.Event(), disk.read
    monkeypatch.setattr(disk, "read", lambda *names: answers.wait() and read(*names))

    async def scenario() -> None:
        events: asyncio.Queue[object] = asyncio.Queue()
        driver = DiskDriver(disk, post=events.put_nowait, on_broken=events.put_nowait, slow_s=0.01)
        try:
            await driver.lock()
            driver.read([])
            assert await events.get() == PARTIAL
            assert driver.inspect().unread == [f"{disk.path} was not read in time"]
            assert "has not answered" in driver.inspect().trouble
            driver.carry_out(Save([], is_whole=True))
        finally:
            answers.set()
        assert as_changes((await events.get()).own) == CHANGES
        assert await events.get() == SaveAnswered(is_saved=True)
        assert driver.inspect().trouble is None
        driver.carry_out(Discard([KEY], []))
        await driver.close()

    asyncio.run(scenario())
    assert any(line.startswith("DiskSlow") for line in caplog.messages)
    assert stored_after_closing(disk) == CHANGES[1:]


def collect(root: Path, machines: str) -> None:
    """Start one worker. Each machine is a folder; those with the same letter share it."""

    def run_on(machine, function, folder, *arguments):
        return function(root / machine[0] / folder, *arguments)

    collect_files(Path(), ClusterConfig(nodes=1), machines.split(), run_on)


def test_a_claim_or_a_restored_file_shows_that_a_zone_has_served(tmp_path: Path) -> None:
    assert not has_served(tmp_path / "new", "a")
    with claimed(tmp_path, "a/g0/1", "10.0.0.1"):
        pass
    assert (has_served(tmp_path, "a"), has_served(tmp_path, "b")) == (True, False)
    add_file(tmp_path, "b.w0.sqlite", b"")
    assert has_served(tmp_path, "b")


@pytest.mark.parametrize(
    ("except_of", "left"),
    [(None, ["a.w1.ab.sqlite", "a.w1.sqlite", "a.w2.sqlite"]), (["a/w2"], ["a.w2.sqlite"])],
)
def test_a_worker_takes_its_files_along_and_all_from_a_machine_that_ends(tmp_path, except_of, left):
    names = ["a.w0.sqlite", "a.w0.cd.sqlite", "a.w1.sqlite", "a.w1.ab.sqlite", "a.w2.sqlite"]
    (tmp_path / "x").mkdir()
    for name in names:
        RecordFile(tmp_path / "x" / name).close()

    def run_on(machine, function, folder, *arguments):
        return function(tmp_path / machine / folder, *arguments)

    carry_files(Path(), "a/w0", ("x", "y"), run_on, except_of=except_of)
    assert sorted(one.name for one in (tmp_path / "x").iterdir()) == left
    assert len([*(tmp_path / "y").glob("a.w?.*.sqlite")]) == len(names) - len(left)


def test_the_files_of_machines_without_a_worker_move_to_one_with_a_worker(tmp_path: Path) -> None:
    for name in ("y/a.w0", "z/a.w2", "z/b.w0"):
        written(tmp_path / f"{name}.sqlite")
    collect(tmp_path, "x1 x2 y1 y2 z1")
    assert [names(tmp_path / machine) for machine in "yz"] == [[], ["b.w0.sqlite"]]
    moved = names(tmp_path / "x")
    collect(tmp_path, "x1 x2 y1 y2 z1")
    disk = WorkerDisk(tmp_path / "x", "a/w0")
    found = disk.read([])
    disk.close()
    assert (as_changes(found.strays), found.files) == ([*CHANGES, *CHANGES], moved)


@pytest.mark.parametrize("is_noticed", [False, True])
@pytest.mark.parametrize("harm", ["empty", "deleted"])
def test_a_loss_moves_along_from_a_machine_without_a_worker(tmp_path, harm, is_noticed) -> None:
    HARMS[harm](left_by_its_worker(tmp_path / "y", "a/w1"))
    if is_noticed:
        left_by_its_worker(tmp_path / "y", "a/w1")
    collect(tmp_path, "x y")
    disk = WorkerDisk(tmp_path / "x", "a/w0")
    found = disk.read([])
    disk.close()
    assert (found.is_partial, names(tmp_path / "y")) == (True, [])


def test_a_file_that_cannot_be_moved_stays_and_stops_the_start(tmp_path: Path) -> None:
    written(tmp_path / "y/a.w1.sqlite")
    (tmp_path / "x").touch()
    with pytest.raises(UsageError, match="cannot be moved"):
        collect(tmp_path, "x y")
    assert names(tmp_path / "y") == ["a.w1.sqlite"]


def test_a_shard_that_has_moved_leaves_no_trace_in_the_file(disk: WorkerDisk) -> None:
    written(disk.path)
    disk.read([])
    user = CHANGES[0].records[0].key[1].encode()
    assert user in disk.path.read_bytes()
    disk.save(Save([], is_whole=True, purges=True, cleared=[one.key for one in CHANGES]))
    assert not any(user in path.read_bytes() for path in disk.path.parent.iterdir())
    disk.close()
    assert names(disk.path.parent) == []


def test_a_shard_that_returns_is_saved_after_its_deletion(disk: WorkerDisk) -> None:
    written(disk.path)

    async def scenario() -> None:
        events: asyncio.Queue[object] = asyncio.Queue()
        driver = DiskDriver(disk, post=events.put_nowait, on_broken=events.put_nowait)
        driver.read([])
        await events.get()
        driver.carry_out(Discard([one.key for one in CHANGES], []))
        driver.carry_out(SAVE)
        assert await events.get() == SaveAnswered(is_saved=True)
        await driver.close()

    asyncio.run(scenario())
    assert stored_after_closing(disk) == CHANGES


def test_a_moved_file_and_its_name_are_synced_before_the_source_goes(tmp_path, monkeypatch):
    source, synced = written(tmp_path / "y/a.w1.sqlite"), []

    def fsync(descriptor: int) -> None:
        assert source.exists()
        paths, inode = (tmp_path, *tmp_path.rglob("*")), os.fstat(descriptor).st_ino
        path = next(one for one in paths if one.stat().st_ino == inode)
        synced.append((path.suffix or path, [one.suffix for one in tmp_path.glob("x/*")]))

    monkeypatch.setattr(os, "fsync", fsync)
    collect(tmp_path, "x y")
    assert synced == [(tmp_path, []), (".partial", [".partial"]), (tmp_path / "x", [".sqlite"])]
    assert not source.exists()


def test_a_commit_waits_for_the_disk_only_on_request(disk: WorkerDisk) -> None:
    disk.read([])
    for syncs, level in ((True, 2), (False, 1), (True, 2)):  # SQLite's FULL and NORMAL.
        disk.save(Save(CHANGES, is_whole=False, syncs=syncs))
        assert disk._file._database.execute("PRAGMA synchronous").fetchone() == (level,)


def test_no_save_goes_to_a_file_that_has_been_deleted(disk: WorkerDisk) -> None:
    disk.read([])
    disk.path.unlink()
    assert disk.save(Save(CHANGES, is_whole=False, syncs=True)) is not None
