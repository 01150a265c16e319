"""Commands end well where standard output takes only ASCII."""

import json
import os
import subprocess
import sys

import pytest

from presence_actors.backend import Backend
from presence_actors.embedded import Server

pytestmark = pytest.mark.slow

ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "PYTHONIOENCODING": "ascii"}


def printed(folder, *words) -> str:
    command = [sys.executable, "-m", "presence_actors.cli", *words]
    variables = os.environ | ASCII | {"PRESENCE_STATE_DIR": str(folder)}
    return subprocess.check_output(command, env=variables, encoding="ascii", timeout=120)


def test_an_experiment_prints_its_table_and_writes_its_report(tmp_path):
    options = ["--users=10", "--strategies=ours,lww", "--no-plots", f"--out={tmp_path / 'out'}"]
    assert "Report: " in printed(tmp_path, "experiment", "halves", *options)


@pytest.mark.sockets
def test_json_keeps_the_text_of_users(tmp_path):
    name = "Zo\N{LATIN SMALL LETTER E WITH DIAERESIS} \N{PARTY POPPER}"
    with Server(token_key=None) as server, Backend(server.url) as backend:
        backend.publish(name, "phone", rooms={"lobby": {}})
        shown = printed(tmp_path, "who", "lobby", "--json", "--url", server.url)
    assert name in json.dumps(json.loads(shown), ensure_ascii=False)
