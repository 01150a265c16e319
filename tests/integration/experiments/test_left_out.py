"""`presence experiment` says what this machine cannot run, before it starts anything."""

import re

import pytest

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.topologies import TOPOLOGIES
from tests.command_line import run_here

pytestmark = pytest.mark.slow


def test_the_list_explains_every_topology_strategy_and_target():
    done = run_here("experiment", "list")
    assert done.returncode == 0, done.stderr
    for name in (*TOPOLOGIES, *Strategy, "sim", "ray", "hosts"):
        assert re.search(rf"^│ {name} +│.*\w+ \w+ \w+", done.stdout, re.MULTILINE), name
    assert "Left out here: gateway-cut" in done.stdout


def test_too_many_sites_for_hosts_are_refused(tmp_path):
    out = tmp_path / "report"
    done = run_here("experiment", "islands", "--sites", "4", "--on", "hosts", "--out", str(out))
    assert done.returncode == 2
    assert "islands is left out on hosts" in done.stderr
    assert not out.exists()
