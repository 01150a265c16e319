"""What `presence backup` and `presence restore` say of webhooks, and the drill of the manual."""

import json
import re
import shutil

import pytest

from presence_actors.embedded import Server
from tests.command_line import run_here
from tests.integration.free_ports import first_of_free_ports
from tests.integration.serving import serving
from tests.project_files import ROOT, text_of

pytestmark = pytest.mark.sockets

GOLDEN = ROOT / "tests/golden/records-v2"


@pytest.mark.parametrize(
    ("name", "records", "warning"),
    [
        ("zones", 1, "webhook records (1) or armed triggers (0)"),
        ("triggers", 4, "webhook records (0) or armed triggers (3)"),
        ("times", 2, None),
    ],
)
def test_a_restore_warns_of_the_webhooks_that_it_can_cause(tmp_path, name, records, warning):
    backup = shutil.copy(GOLDEN / f"{name}.sqlite", tmp_path)
    done = run_here("restore", str(backup), f"--data={tmp_path / 'data'}", "--json")
    assert json.loads(done.stdout) == {"pending": records}
    assert warning in done.stderr if warning else not done.stderr


@pytest.mark.slow
def test_a_running_server_takes_triggers_from_a_file_and_counts_the_armed_ones(tmp_path):
    states = {"PRESENCE_STATE_DIR": str(tmp_path)}
    with serving("--port", first_of_free_ports(1), **states):
        done = run_here("restore", str(shutil.copy(GOLDEN / "triggers.sqlite", tmp_path)), **states)
        assert "armed triggers (3)" in done.stderr
        counts = json.loads(run_here("backup", str(tmp_path / "again"), "--json", **states).stdout)
    assert (counts["triggers"], counts["rules"]) == (3, 0)


@pytest.mark.slow
def test_the_drill_shows_an_intent_of_the_backup(tmp_path, monkeypatch, capsys):
    section = text_of(ROOT / "docs/serve.md").partition("## Try a backup")[2]
    options, script = re.search(r"(?s)\\\n +(.*?)'\n.*?<<'END'\n(.*?)END\n", section).groups()
    monkeypatch.setenv("HOME", str(tmp_path))
    with Server(data="~/live") as live:
        live.backend.set_intent("alice", "dnd", text="before the backup")
    assert run_here("restore", "~/live/a.w0.sqlite", *options.split()).returncode == 0
    exec(script, {})  # noqa: S102  # the page's own code
    assert "before the backup" in capsys.readouterr().out
