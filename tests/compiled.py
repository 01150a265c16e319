"""Checks that a compiled build behaves like the source: `python -m tests.compiled FOLDER`.

Both simulate the same seeds, and must give the same verdicts, down to the hash of all events.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.long_runs import repeats
from tests.project_files import ROOT

#: {scenario: the number of seeds to compare}
_SEEDS: Final = {"swarm": 6, "permissions": 2, "changes": 2}


def _verdicts(scenario: str, build: Path, *, compiled: bool) -> list[str]:
    packages = build if compiled else ROOT
    journal = build / f"{scenario}-{'compiled' if compiled else 'interpreted'}.jsonl"
    journal.unlink(missing_ok=True)
    options = f"--jobs 2 --scenario {scenario} --seeds {repeats(_SEEDS[scenario])}".split()
    subprocess.run(
        [sys.executable, "-m", "presence_actors.cli", "sim", *options, "--journal", journal],
        cwd=packages,
        env={**os.environ, "PYTHONPATH": str(packages)},
        check=True,
    )
    head, *verdicts = journal.read_text().splitlines()
    assert json.loads(head)["compiled"] is compiled, f"{packages} has the wrong build"
    return sorted(verdicts)


def main(build: Path) -> None:
    for scenario in _SEEDS:
        if _verdicts(scenario, build, compiled=True) != _verdicts(scenario, build, compiled=False):
            sys.exit(f"the compiled code behaves differently: compare {build}/{scenario}-*.jsonl")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
