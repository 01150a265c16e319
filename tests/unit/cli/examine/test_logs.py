"""`presence logs`, the copy on standard error, and the form of events."""

import json
import os
import re
import time

import pytest

from presence_actors.actors.local.state_folder import ClusterState, StateFolder
from presence_actors.cli.examine.logs import echoed_log
from presence_actors.config import ClusterConfig, LogFormat
from presence_actors.runtime.logs.lines import Entry, time_text
from tests.command_line import run_here
from tests.project_files import report
from tests.reference import log_calls


def line(age_s: int, level: str, actor: str, event: str, form=LogFormat.TEXT) -> str:
    return Entry(time_text(time.time() - age_s), level, f"a/{actor}", 1, event, {}).format(form)


@pytest.fixture
def logs(tmp_path, monkeypatch):
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path))
    folder = tmp_path / "a" / "logs"
    folder.mkdir(parents=True)
    (folder / "a.log.1").write_text(
        line(9_000, "info", "supervisor", "One") + line(7_000, "error", "node-1", "Three")
    )
    (folder / "a.log").write_text(
        line(8_000, "warning", "gateway-1", "Two", LogFormat.JSON)
        + line(0, "info", "worker-1", "Four", LogFormat.JSON)
    )
    return folder


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "events"),
    [
        ("", "One Two Three Four"),
        ("--level WARNING", "Two Three"),
        ("--process g1", "Two Three"),
        ("--process a/w1 --process supervisor", "One Three Four"),
        ("--since 1h", "Four"),
        ("--tail 1 --level warning", "Three"),
        ("--tail 9", "One Two Three Four"),
        ("--tail 0", ""),
    ],
)
@pytest.mark.usefixtures("logs")
def test_the_files_of_both_formats_are_merged_by_time_and_filtered(options, events):
    text = run_here("logs", *options.split()).stdout
    assert [row.split()[3] for row in text.splitlines()] == events.split()
    text = run_here("logs", "--json", *options.split()).stdout
    assert [json.loads(row)["event"] for row in text.splitlines()] == events.split()


def test_follow_prints_each_new_line_once(logs, monkeypatch):
    events = ["Five", "Six"]

    def meanwhile(_seconds: float) -> None:
        if not events:
            raise KeyboardInterrupt
        (logs / "a.log").replace(logs / "a.log.1")
        (logs / "a.log").write_text(line(0, "info", "node-0", events.pop(0)))

    monkeypatch.setattr(time, "sleep", meanwhile)
    result = run_here("logs", "-f", "-n", "1")
    assert [row.split()[3] for row in result.stdout.splitlines()] == ["Four", "Five", "Six"]


@pytest.mark.slow
def test_the_folder_of_the_last_start_is_found_after_the_cluster_is_gone(logs, tmp_path):
    folder, elsewhere = StateFolder(logs.parent), logs.rename(tmp_path / "elsewhere")
    assert "there is no log at" in run_here("logs").stderr
    config = ClusterConfig(logs=str(elsewhere))
    folder.write(ClusterState(config=config, address="head:6379", local_ray=None))
    assert "for all, add: --address head:6379" in run_here("logs").stderr
    folder.forget()
    assert len(run_here("logs").stdout.splitlines()) == 4
    assert "must be a name such as node-0" in run_here("logs", "--process", "alice").stderr


@pytest.mark.parametrize("is_journal", [False, True])
def test_a_cluster_in_the_foreground_prints_its_new_lines(logs, capfd, monkeypatch, is_journal):
    stderr = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stderr.st_dev}:{stderr.st_ino if is_journal else 0}")
    new = line(0, "warning", "node-0", "Five")
    with echoed_log(ClusterConfig()), (logs / "a.log").open("a") as file:
        file.write(new)
    assert capfd.readouterr().err == "<4>" * is_journal + new


FORMAT = re.compile(r"(%s|[A-Z]\w+)((?: \w+=\S+)*)")


@pytest.mark.slow
def test_each_event_has_a_name_and_fields():
    broken = []
    for place, _level, text in log_calls():
        found = FORMAT.fullmatch(str(text))
        if found is None or text is None:
            broken.append(f'{place}: the format must be like "EventName field=%s"')
        elif set(re.findall(r" (\w+)=", found[2])) & set(Entry._fields):
            broken.append(f"{place}: no field may be named {', '.join(Entry._fields)}")
    assert not report(broken)
