"""The files of a run's history."""

import csv
import json

import pytest

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.histories import read_recording, write_recording
from tests.reports import GOLDEN_V5

SEED = read_report(GOLDEN_V5).experiment.seed
RECORDING = read_recording(GOLDEN_V5, "ours-quick", SEED)
TEXT = (GOLDEN_V5 / f"histories/ours-quick-{SEED}.json").read_text()


def test_a_history_is_read_as_it_was_written_whatever_its_label(tmp_path):
    write_recording(RECORDING, "toy --at ../x", tmp_path)

    assert read_recording(tmp_path, "toy --at ../x", SEED) == RECORDING
    assert [path.is_file() for path in (tmp_path / "histories").iterdir()] == [True, True]


def test_the_table_has_every_event_in_words_and_in_order(tmp_path):
    write_recording(RECORDING, "mine", tmp_path)

    rows = list(csv.DictReader((tmp_path / f"histories/mine-{SEED}.csv").read_text().splitlines()))
    assert ",".join(rows[0]) == "system,seed,at_s,event,site,user,device,status,why"
    times = [float(row["at_s"]) for row in rows]
    assert times == sorted(times)
    assert [(row["at_s"], row["event"], row["why"]) for row in rows if not row["user"]] == [
        ("3.0", "fault begins", "kill, site b"),
        ("13.0", "fault ends", "kill, site b"),
        ("16.0", "fault begins", "cut, a ↔ c"),
        ("20.0", "fault ends", "cut, a ↔ c"),
    ]
    shown = [(row["site"], row["user"], row["status"]) for row in rows if row["event"] == "shown"]
    assert shown == [
        ("abc"[one.site], f"u{one.user}", one.shown.name.lower().replace("_", " "))
        for one in RECORDING.history.beliefs
    ]
    assert {("sign-in", "second"), ("served", "first")} <= {
        (row["event"], row["device"]) for row in rows
    }


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "is missing: .*--no-histories.*before version 5; run the experiment again"),
        (TEXT[:500], "is damaged .*truncated"),
        ("[]", "is damaged"),
        (TEXT.replace('"site":2,"user"', '"site":7,"user"'), "is damaged .*sites"),
        (json.dumps({"version": 99}), "has version 99, .*upgrade"),
    ],
    ids=["missing", "truncated", "foreign", "unknown site", "newer"],
)
def test_a_bad_history_is_refused_with_its_name_and_the_cause(tmp_path, text, words):
    (tmp_path / "histories").mkdir()
    if text:
        (tmp_path / f"histories/mine-{SEED}.json").write_text(text)

    with pytest.raises(UsageError, match=rf"mine-{SEED}\.json {words}"):
        read_recording(tmp_path, "mine", SEED)
