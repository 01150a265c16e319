"""Reads `report.json`, and writes the files of a report."""

import csv
import io
import re
from collections.abc import Iterable, Sequence, Sized
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.results import (
    REPORT_VERSION,
    Outcome,
    Report,
    estimate,
    right_share,
)
from presence_actors.runtime.operator_files import plain_pem, read_at_most

JSON_NAME: Final = "report.json"

_NAME_A_REPORT: Final = "name a folder that `presence experiment --out` wrote, or its report.json"
MEGABYTES_MAX: Final = 500
RUN_AGAIN: Final = "run the experiment again"
#: An indented list of numbers. A JSON string has no raw line break, so no text matches.
_NUMBERS: Final = re.compile(rb"\[\n[-+\d.eE,\s]+\]")


class _Header(msgspec.Struct):
    """The fields that every version of a report has."""

    version: int
    experiment: msgspec.Raw


def encode_report(report: Report) -> bytes:
    """Return a report as indented JSON, with each list of numbers on one line."""
    indented = msgspec.json.format(msgspec.json.encode(report), indent=2)
    return _NUMBERS.sub(lambda found: b"".join(found[0].split()), indented) + b"\n"


def encode_csv(heads: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    """Return a table in UTF-8. None is an empty cell."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([heads, *rows])
    return text.getvalue().encode(errors="replace")


def read_report(path: Path) -> Report:
    """Read a report from its folder or from its JSON file.

    Raises:
        UsageError: The file is missing, damaged, no report, or from a newer release.
    """
    try:
        path = path / JSON_NAME if path.is_dir() else path
        data = plain_pem(read_at_most(path, MEGABYTES_MAX))
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}", remedy=_NAME_A_REPORT) from error
    foreign = UsageError(f"{path} is not the JSON of a report", remedy=_NAME_A_REPORT)
    if not data.lstrip().startswith(b"{"):
        raise foreign
    version = None
    try:
        version = msgspec.json.decode(data, type=_Header).version
        require_known(version, path)
        report = msgspec.json.decode(data, type=Report)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        if version is None and isinstance(error, msgspec.ValidationError):
            raise foreign from error
        raise UsageError(f"{path} is damaged ({error})", remedy=RUN_AGAIN) from error
    are_whole = all(_is_whole(outcome, len(report.watched_sites)) for outcome in report.outcomes)
    if not (report.faults and report.outcomes and are_whole):
        raise UsageError(f"{path} is damaged (its faults or runs are incomplete)", remedy=RUN_AGAIN)
    for outcome in report.outcomes:
        if "right_share" not in outcome.estimates:
            _add_right_share(outcome)
    return report


def require_known(version: int, path: Path) -> None:
    """Raise `UsageError` if a file is from a newer release."""
    if version > REPORT_VERSION:
        raise UsageError(
            f"{path} has version {version}, and this release reads up to {REPORT_VERSION}",
            remedy="upgrade presence-actors",
        )


def _add_right_share(outcome: Outcome) -> None:
    """Derive the measure that earlier releases did not store."""
    runs = [run.measures for run in outcome.runs]
    for run in runs:
        wrong, doubt = run.get("wrong_share"), run.get("doubt_share")
        run["right_share"] = None if wrong is None or doubt is None else right_share(wrong, doubt)
    outcome.estimates["right_share"] = estimate(run["right_share"] for run in runs)


def _is_whole(outcome: Outcome, sites: int) -> bool:
    """Return whether an outcome has a first run with series that can be drawn."""
    series = outcome.runs[0].series if outcome.runs else None
    if series is None or not len(series.present) == len(series.doubted) == sites:
        return False
    wrong = (series.false_offline, series.ghosts, series.stale)
    steps = (series.changes, series.events, series.traffic)
    lists: list[Sized] = [*series.present, *series.doubted, *wrong, *steps]
    lengths = set(map(len, lists))
    return series.step_ms > 0 and bool(series.truth) and lengths == {len(series.truth)}


def write_file(path: Path, data: bytes) -> None:
    """Write a file, and create its folder. A failed write leaves the earlier file intact.

    Raises:
        UsageError: The file cannot be written.
    """
    partial = path.with_name(f".{path.name}.partial")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            partial.write_bytes(data)
            partial.replace(path)
        finally:
            partial.unlink(missing_ok=True)
    except OSError as error:
        reason = f"cannot write {path}: {error.strerror}"
        raise UsageError(reason, remedy="choose another folder with --out") from error
