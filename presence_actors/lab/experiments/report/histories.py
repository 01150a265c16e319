"""Writes the history of each run beside its report, and reads it again."""

from __future__ import annotations

from pathlib import Path

import msgspec

from presence_actors.lab.experiments.report.files import write_file
from presence_actors.lab.experiments.results import Recording

__all__ = ["read_recording", "write_recording"]


def write_recording(recording: Recording, label: str, folder: Path) -> None:
    """Save a real run beside its report, so that others can judge it again."""
    name = f"{label}-{recording.schedule.seed}.json"
    write_file(folder / "histories" / name, msgspec.json.encode(recording) + b"\n")


def read_recording(folder: Path, label: str, seed: int) -> Recording:
    """Read what `write_recording` has saved."""
    return msgspec.json.decode(
        (folder / "histories" / f"{label}-{seed}.json").read_bytes(), type=Recording
    )
