"""One record file: its format, its versions, and what it refuses."""

import contextlib
import shutil
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Row
from presence_actors.core.gateway.topics.views import GroupView
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared.rules import (
    activities_in,
    changed_at,
    completed,
    goodbye_in,
    is_on,
    lifted_at,
)
from presence_actors.core.shared.trigger_records import (
    absence_in,
    home_of,
    last_contact_in,
    names_in,
    trigger_in,
)
from presence_actors.core.stored import SessionNote, Sessions, ShardChanges, StoredRoll
from presence_actors.core.values import decode_intent, decode_last_seen, decode_notified
from presence_actors.storage import tables
from presence_actors.storage.errors import DiskError, FileDamaged, FileLocked, FileTooNew
from presence_actors.storage.record_file import (
    RecordFile,
    opened_to_read,
    read_content,
    require_readable,
)
from presence_actors.storage.tables import write_changes
from tests.golden.peer_frames import CUSTODY
from tests.golden.records import (
    ABSENCE,
    AT,
    CHANGES,
    CHANGES_IN_ZONES,
    CHANGES_V2,
    CHANGES_WITH_ACTIVITIES,
    CHANGES_WITH_ARRIVALS,
    CHANGES_WITH_GROUP,
    CHANGES_WITH_HIDINGS,
    CHANGES_WITH_PROGRESS,
    CHANGES_WITH_TIMES,
    CHANGES_WITH_TRIGGERS,
    CHANGES_WITH_VERSIONS,
    G0,
    HIDDEN_AGAIN,
    KEY,
    OTHER_KEY,
    PUSH,
    RULES,
    TOLD_IN_ZONES,
    VALUES,
    W0,
    as_changes,
)
from tests.project_files import ROOT, text_of

GOLDEN = ROOT / "tests/golden/records-v1"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a copy of the golden files."""
    return shutil.copytree(GOLDEN, tmp_path / "a folder?#%41")


def bytes_of(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def execute(path: Path, script: str) -> None:
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.executescript(script)


def read_only(path: Path):
    with opened_to_read(path) as database:
        return read_content(database)


@pytest.mark.parametrize("name", ["closed.sqlite", "killed.sqlite"])
def test_a_file_of_version_1_opens_for_ever(folder: Path, name: str) -> None:
    """The file of a killed worker has half of its content in the log."""
    assert as_changes(read_only(folder / name).shards) == CHANGES
    assert bytes_of(folder) == bytes_of(GOLDEN)
    with RecordFile(folder / name) as file:
        shards, damage, _ = file.read()
    assert (as_changes(shards), damage) == (CHANGES, None)
    decoders = {"intent": decode_intent, "last_seen": decode_last_seen, "told": decode_notified}
    values = [decoders[row.key[2]](row.value) for one in as_changes(shards) for row in one.records]
    assert values == [VALUES[name] for name in ("invisible", "last_seen", "told", "dnd")]


def test_a_file_of_version_2_opens_for_ever(tmp_path: Path) -> None:
    """The expected rules are encoded by today's code, so a change to a value or the hash fails."""
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "closed.sqlite", tmp_path))
    assert as_changes(read_only(path).shards) == CHANGES_V2
    with RecordFile(path) as file:
        assert as_changes(file.read().shards) == CHANGES_V2


def test_a_file_with_the_deliveries_of_two_zones_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "zones.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert ([shard], decode_notified(shard.records[0].value)) == (CHANGES_IN_ZONES, TOLD_IN_ZONES)


def test_a_file_with_activities_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "activities.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert [shard] == CHANGES_WITH_ACTIVITIES
    assert activities_in(shard.records, AT) == [PUSH] == [*goodbye_in(shard.records[2]).activities]


def test_a_file_with_an_incomplete_block_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "versions.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert [shard] == CHANGES_WITH_VERSIONS
    assert activities_in(shard.records, AT) == []
    assert completed(goodbye_in(shard.records[0]), shard.records).activities == (PUSH,)


def test_a_file_with_the_times_for_repeats_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "times.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    intent, lifted = shard.records
    assert [shard] == CHANGES_WITH_TIMES
    assert (decode_intent(intent.value).amended, changed_at(lifted)) == (AT + 5, AT + 5)
    assert changed_at(RULES[1]) == AT


def test_a_file_with_the_ends_of_hidings_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "hidings.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    intent, lifted = shard.records
    assert [shard] == CHANGES_WITH_HIDINGS
    assert (decode_intent(intent.value), lifted_at(lifted)) == (HIDDEN_AGAIN, AT + 5)


def test_a_file_with_triggers_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "triggers.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert [shard] == CHANGES_WITH_TRIGGERS
    assert [(*names_in(row.key), is_on(row), trigger_in(row).outcome) for row in shard.records] == [
        ("seat-1", "eve", "room:table", True, ""),
        ("shift/2", "eve", None, True, ""),
        ("game-3", None, "room:table", True, ""),
        ("seat-0", "007", "room:table", False, "accepted"),
    ]
    execute(path, "UPDATE rules SET user = 'bob' WHERE user = '007'")
    assert "invalid records: 1 trigger" in read_only(path).damage


def test_a_file_with_an_arrival_and_the_end_of_a_status_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "arrivals.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    intent, trigger = shard.records
    assert [shard] == CHANGES_WITH_ARRIVALS
    assert decode_intent(intent.value).status_until == AT + 60_000
    assert (names_in(trigger.key), is_on(trigger)) == (("call-1", "eve", "room:table"), True)


def test_a_file_with_the_progress_of_triggers_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "progress.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert [shard] == CHANGES_WITH_PROGRESS
    assert [(home_of(row.key), absence_in(row), last_contact_in(row)) for row in shard.records] == [
        ("default/room:table", ABSENCE, None),
        ("default/user:eve", None, None),
        ("default/room:table", None, AT + 9_000),
    ]


def test_a_file_with_a_group_opens_for_ever(tmp_path: Path) -> None:
    path = Path(shutil.copy(GOLDEN.with_name("records-v2") / "groups.sqlite", tmp_path))
    (shard,) = as_changes(read_only(path).shards)
    assert [shard] == CHANGES_WITH_GROUP
    view = GroupView(shard.records[0].key[0], shard.key.shard)
    for row in shard.records:
        view.merge(DURABLE, row)
    assert (view.group, view.members) == ("staff/eu", {"007": "", "zoë/2": "Zoë Lee"})
    assert view.declared_at == AT


@pytest.mark.slow
def test_s_pii_a_purge_leaves_no_byte_of_dropped_records(tmp_path: Path) -> None:
    """Rows that grow move between pages, and `secure_delete` misses the copies that they leave."""
    users = [f"{n * 7_919 % 10_007}-{'other' if n % 3 else 'canary'}" for n in range(3_000)]
    keys = [(f"default/user:{user}", user, "last_seen") for user in users]
    with RecordFile(tmp_path / "file") as file:
        for size in (0, 40):
            rows = [Row(key, 1, W0, 1, 1, "", bytes(size)) for key in keys]
            file.write([ShardChanges(KEY, rows)])
        file.write([ShardChanges(KEY, [], dropped=keys[::3])])
        file.purge()
        assert len(file.read().shards[0].records) == 2_000
        assert b"canary" not in b"".join(bytes_of(tmp_path).values())


def test_rules_are_kept_with_their_holders_and_tied_to_their_kinds(tmp_path: Path) -> None:
    older = [row._replace(epoch=row.epoch - 1) for row in RULES]
    with RecordFile(tmp_path / "file") as file:
        file.write([ShardChanges(KEY, RULES), ShardChanges(KEY, older)])
        assert not file.is_needless()
        assert as_changes(file.read().shards)[0].records == RULES
    execute(tmp_path / "file", "UPDATE rules SET kind = 'hides/eve' WHERE kind = 'hides/alice'")
    assert "invalid records: 1 block" in read_only(tmp_path / "file").damage


def test_the_page_on_the_format_has_every_table_and_column(tmp_path: Path) -> None:
    page = text_of(ROOT / "docs/internals/file-format.md")
    with RecordFile(tmp_path / "new") as file:
        query = "SELECT m.name, c.name FROM sqlite_master m, pragma_table_info(m.name) c"
        names = {name for pair in file._database.execute(query) for name in pair}
    assert [name for name in names if f"`{name}`" not in page] == []
    assert f"| {len(tables.MIGRATIONS)} |" in page


def test_an_old_file_is_migrated_but_an_old_backup_stays_as_it_is(folder, monkeypatch) -> None:
    monkeypatch.setattr(tables, "MIGRATIONS", [*tables.MIGRATIONS, "CREATE TABLE later (x)"])
    with opened_to_read(folder / "killed.sqlite") as database:
        assert database.execute("SELECT * FROM later").fetchall() == []
        assert as_changes(read_content(database).shards) == CHANGES
    assert bytes_of(folder) == bytes_of(GOLDEN)
    for _ in range(2):
        with RecordFile(folder / "killed.sqlite") as file:
            assert as_changes(file.read().shards) == CHANGES
            assert file._database.execute("PRAGMA user_version").fetchone() == (3,)


def test_a_failed_migration_leaves_the_old_version(folder: Path, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(tables, "MIGRATIONS", [*tables.MIGRATIONS, "DELETE FROM users; NONSENSE"])
        with pytest.raises(DiskError):
            RecordFile(folder / "closed.sqlite")
    assert as_changes(read_only(folder / "closed.sqlite").shards) == CHANGES


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_newer_file_is_refused_untouched(tmp_path: Path, is_killed: bool) -> None:
    """After a kill, only the log has the new version."""
    with RecordFile(tmp_path / "file") as file:
        file.sync()
        file._database.execute("PRAGMA user_version = 99")
        killed = shutil.copytree(tmp_path, tmp_path.with_name(f"{tmp_path.name}-killed"))
    folder = killed if is_killed else tmp_path
    before = bytes_of(folder)
    for attempt in (RecordFile, read_only):
        with pytest.raises(FileTooNew, match="has format version 99, and this release reads up to"):
            attempt(folder / "file")
    assert bytes_of(folder) == before


def test_the_database_of_another_program_is_refused_untouched(tmp_path: Path) -> None:
    execute(tmp_path / "file", "CREATE TABLE users (name)")
    before = bytes_of(tmp_path)
    with pytest.raises(FileDamaged, match="another program"):
        RecordFile(tmp_path / "file")
    assert bytes_of(tmp_path) == before


def test_an_open_file_is_locked_and_private(tmp_path: Path) -> None:
    with RecordFile(tmp_path / "file") as file:
        file.write(CHANGES)
        assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [0o600, 0o600]
        with pytest.raises(FileLocked):
            RecordFile(tmp_path / "file")


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE users SET intent = intent || x'00' WHERE user = 'alice'",
        "UPDATE users SET user = 'alicf' WHERE user = 'alice'",
        "UPDATE users SET user = CAST(x'ff' AS TEXT) WHERE user = 'alice'",
        "UPDATE users SET intent = 7 WHERE user = 'alice'",
        "DELETE FROM origins WHERE name LIKE 'b/%'",
        "UPDATE shards SET vector = '[' WHERE shard = 0",
        "UPDATE sessions SET origin = x'00'",
    ],
)
def test_damage_is_found_and_spares_the_other_records(folder: Path, change: str) -> None:
    execute(folder / "closed.sqlite", change)
    shards, damage, _ = read_only(folder / "closed.sqlite")
    assert damage is not None
    damaged, *others = as_changes(shards)
    assert others == CHANGES[1:]
    assert not damaged.vector
    assert {row for row in CHANGES[0].records if row.key[1] != "alice"} <= {*damaged.records}
    assert {*damaged.records} <= {*CHANGES[0].records}


def test_a_write_that_fails_changes_nothing(tmp_path: Path) -> None:
    with RecordFile(tmp_path / "file") as file:
        file.write(CHANGES[:1])
        file._database.execute("PRAGMA max_page_count = 1")
        (row,) = CHANGES[1].records
        with pytest.raises(DiskError, match="full"):
            file.write([CHANGES[1], ShardChanges(OTHER_KEY, [row._replace(value=bytes(100_000))])])
        assert as_changes(file.read().shards) == CHANGES[:1]


def test_session_notes_are_changed_or_replaced_and_none_leaves_them(tmp_path: Path) -> None:
    (old,) = CHANGES[0].sessions.notes
    bob, eve = (SessionNote((f"default/user:{one}", one, "s"), W0, G0) for one in ("bob", "eve"))
    steps = [
        (Sessions([bob], {W0: 5}, is_whole=False), [old, bob]),
        (None, [old, bob]),
        (Sessions([], {W0: 5}, [old.key], is_whole=False), [bob]),
        (Sessions([eve], {W0: 5}), [eve]),
    ]
    with RecordFile(tmp_path / "file") as file:
        file.write(CHANGES[:1])
        for sessions, notes in steps:
            file.write([ShardChanges(KEY, [], None, sessions)])
            (stored,) = file.read().shards
            assert (stored.sessions, stored.vector) == (Sessions(notes, {W0: 5}), CHANGES[0].vector)
        file.delete(KEY)
        assert file.is_needless()


_EPOCHS = st.integers(0, 2**64 - 1)


@pytest.mark.slow
@given(st.text(min_size=1), st.lists(st.tuples(_EPOCHS, st.binary()), min_size=1, max_size=4))
def test_a_file_keeps_the_last_version_with_the_greatest_epoch(user, versions) -> None:
    key = (f"default/user:{user}", user, "last_seen")
    rows = [
        Row(key, 2**63 + n, W0, epoch, 1, "", value) for n, (epoch, value) in enumerate(versions)
    ]
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        tables.migrate(database, 0)
        for row in rows:
            write_changes(database, [ShardChanges(KEY, [row])])
        (stored,) = read_content(database).shards
    assert list(stored.records) == [max(rows, key=lambda row: row.order)]


@pytest.mark.slow
def test_looking_at_the_file_of_a_running_worker_leaves_its_log_alone(folder: Path) -> None:
    """SQLite deletes an empty log when it closes a file that it believes to be unused."""
    script = (
        "import sys, pathlib; from presence_actors.storage.record_file import RecordFile; "
        "file = RecordFile(pathlib.Path(sys.argv[1])); print(flush=True); input(); "
        "sys.exit(not file.is_in_place())"
    )
    command = [sys.executable, "-c", script, str(folder / "closed.sqlite")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        worker.stdout.readline()
        require_readable(folder / "closed.sqlite")
        for attempt in (read_only, RecordFile):
            with pytest.raises(FileLocked):
                attempt(folder / "closed.sqlite")
        worker.communicate(b"\n")
    assert worker.returncode == 0


def test_a_roll_of_version_1_opens_for_ever(tmp_path: Path) -> None:
    golden = shutil.copytree(ROOT / "tests/golden/roll-v1", tmp_path / "copy")
    roll = StoredRoll([CUSTODY], {CUSTODY.keeper: 3})
    assert tables.decode_roll((golden / "a.roll.json").read_bytes()) == roll
    content = read_only(golden / "closed.sqlite")
    assert (as_changes(content.shards), content.damage, content.roll) == (CHANGES, None, roll)


def test_a_roll_leaves_the_version_alone_and_its_damage_is_found(tmp_path: Path) -> None:
    with RecordFile(path := tmp_path / "file") as file:
        for synced in (1, 2):
            file.write(CHANGES, roll=StoredRoll([], {"a/w0/01": synced}))
    with opened_to_read(path) as database:
        assert tables.version_of(database, path) == 2
    assert read_only(path).roll.keepers == {"a/w0/01": 2}
    execute(path, "UPDATE roll SET crc = crc + 1")
    assert read_only(path)[1:] == ("its roll is invalid", None)
