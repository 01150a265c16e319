"""A zone does not start empty beside records that nobody reads, unless it is told to."""

import shutil
from pathlib import Path

import pytest

from presence_actors import UsageError
from presence_actors.embedded import Server
from presence_actors.storage.record_file import RecordFile
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.project_files import ROOT

pytestmark = pytest.mark.sockets

RECORDS = ROOT / "tests/golden/records-v2/times.sqlite"
REFUSAL = "records of zone a (a.w0.sqlite), and none of zone eu"


@pytest.fixture
def folder(tmp_path, monkeypatch) -> Path:
    """Return the default data folder of zone `a`, with records."""
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path))
    (folder := tmp_path / "a/data").mkdir(parents=True)
    shutil.copy(RECORDS, folder / "a.w0.sqlite")
    return folder


def check(*words):
    return run_here("config", "check", "--dev", f"--port={first_of_free_ports(2)}", *words)


def test_a_server_refuses_each_time_and_changes_nothing(folder):
    for _ in range(2):
        with pytest.raises(UsageError, match=r"--zone a.*--share-data") as refusal:
            Server(data=folder, zone="eu").start().stop()
        assert REFUSAL in str(refusal.value)
    assert [one.name for one in folder.iterdir()] == ["a.w0.sqlite"]


@pytest.mark.slow
def test_a_server_shares_the_folder_on_purpose(folder):
    Server(data=folder, zone="eu", shards=1, share_data=True).start().stop()
    assert (folder / "a.w0.sqlite").read_bytes() == RECORDS.read_bytes()


@pytest.mark.parametrize(
    "command",
    [
        ["config", "check", "--dev"],
        ["restore", str(RECORDS)],
        pytest.param(["up", "--dev"], marks=[pytest.mark.ray, pytest.mark.slow]),
    ],
)
def test_commands_refuse_too(folder, command):
    done = run_here(*command, "--zone=eu", f"--data={folder}")
    assert (done.returncode, REFUSAL in done.stderr) == (2, True), done.stderr


def test_a_backup_is_not_left_for_another_zone_than_the_one_that_has_lost_its_file(folder):
    (folder / "a.w0.sqlite").rename(folder / "eu.w0.sqlite.damaged-20300102T030405Z")
    assert "--zone eu" in run_here("restore", str(RECORDS), f"--data={folder}").stderr
    assert run_here("restore", str(RECORDS), f"--data={folder}", "--share-data").returncode == 0


@pytest.mark.parametrize("trace", ["eu.w1.sqlite-expected", "eu.last_end", "eu.g0.10.0.0.1.claim"])
def test_a_zone_that_has_used_the_folder_is_only_warned(folder, trace):
    (folder / trace).touch()
    done = check("--zone=eu", f"--data={folder}")
    assert (done.returncode, "records of zone a (a.w0.sqlite)" in done.stderr) == (0, True)
    assert not check("--zone=eu", f"--data={folder}", "--share-data").stderr


def test_a_zone_that_joins_gets_its_records_from_the_other(folder, tmp_path):
    (secret := tmp_path / "secret").touch(0o600)
    secret.write_text(32 * "ab")
    joining = ("--join=127.0.0.1:1", f"--secret-file={secret}")
    assert check("--zone=eu", f"--data={folder}", *joining).returncode == 0


def test_files_that_are_in_use_or_empty_or_backups_do_not_count(folder):
    RecordFile(folder / "b.w0.sqlite").close()
    shutil.copy(RECORDS, folder / "backup.wed.sqlite")
    with RecordFile(folder / "a.w0.sqlite"):
        done = check("--zone=eu", f"--data={folder}")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("change", ["--zone=eu", "--data=new"])
def test_a_new_folder_starts_empty_but_names_the_one_left_behind(folder, change, monkeypatch):
    monkeypatch.chdir(folder.parent)
    done = check(change)
    assert (done.returncode, f"{folder} has records of zone a" in done.stderr) == (0, True)
    assert not check().stderr
    assert not check("--data=none").stderr
