"""`presence deploy` on a local Ray, with its backups. `machines/` has it on a shared one."""

import json
import shutil

import pytest

from presence_actors.storage.backup_home import BackupHome
from tests.integration.free_ports import first_of_free_ports

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(300)]


def test_it_starts_changes_nothing_rolls_and_restores(operator, tmp_path) -> None:
    (home := tmp_path / "home").mkdir()
    file = tmp_path / "presence.toml"
    file.write_text(
        f'dev = true\nport = {first_of_free_ports(2)}\nmetrics_port = "off"\nshards = 4\n'
        'data = "data"\nbackups = "home"\n'
    )

    def run(*words: str) -> str:
        done = operator.run(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def deploy() -> set[int]:
        run("deploy", "--config", str(file))
        seats = json.loads(run("status", "--json")).values()
        return {one["description"]["process_id"] for one in seats}

    first = deploy()
    run("set", "ann", "invisible")
    assert deploy() == first
    file.write_text(file.read_text() + "log_megabytes = 60\n")
    assert deploy().isdisjoint(first)
    run("down")
    assert BackupHome(str(home), "a").look().complete

    shutil.rmtree(tmp_path / "data")
    deploy()
    assert "intents: 1" in run("backup")
    assert not BackupHome(str(home), "a").look().is_marked
    run("down")

    shutil.rmtree(tmp_path / "data")
    refusal = operator.is_refused("up", "--config", str(file), "--backups", "", status=1)
    assert "4 of 4 shards may have records that are not in" in refusal
    run("restore", str(home))
    run("open-shards")
    assert "intents: 1" in run("backup", str(tmp_path / "file"))
    run("down")
