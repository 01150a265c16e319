"""The gateway benchmark runs, and reports whether each target is met."""

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from benchmarks.gateway_rows import Aim, Row

pytestmark = [pytest.mark.sockets]


def test_a_target_applies_to_the_ratio_to_a_baseline_or_else_to_the_value() -> None:
    """If the baseline was not measured, the target is neither met nor missed."""
    assert Row("x", 1, 12.0, "us", "C", 10.0, Aim(1.25)).is_met is True
    assert Row("x", 1, 13.0, "us", "C", 10.0, Aim(1.25)).is_met is False
    assert Row("x", 1, 13.0, "us", "C", None, Aim(1.25)).is_met is None
    assert Row("x", 1, 13.0, "ms", aim=Aim(13.0)).is_met is True
    assert Row("x", 1, 13.0, "ms").is_met is None


@pytest.mark.ray
def test_a_section_runs_and_gives_its_rows(tmp_path: Path) -> None:
    """A real gateway runs in one process, and its clients in another."""
    path = tmp_path / "rows.json"
    command = [sys.executable, "-m", "benchmarks.bench_gateway"]
    done = subprocess.run(
        [*command, "--quick", "--only", "joins", "--json", path],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    frames, in_sync = msgspec.json.decode(path.read_bytes())
    assert (frames["name"], frames["aim"]) == ("300 join at once, diffs per client", 3)
    assert frames["met"] is (frames["value"] <= 3)
    assert in_sync["unit"] == "s"
    assert 0 < in_sync["value"] < 30
