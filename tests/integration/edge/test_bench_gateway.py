"""The gateway benchmark runs, and reports whether each target is met."""

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

pytestmark = [pytest.mark.sockets, pytest.mark.long]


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
