"""Writes the history of each run beside its report, and reads it again."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.report.files import (
    MEGABYTES_MAX,
    RUN_AGAIN,
    encode_csv,
    require_known,
    write_file,
)
from presence_actors.lab.experiments.report.wording import fault_name, fault_target
from presence_actors.lab.experiments.results import Recording
from presence_actors.lab.experiments.schedule import (
    History,
    Schedule,
    Status,
    Stranded,
    site_name,
    user_name,
)
from presence_actors.runtime.operator_files import read_at_most

_COLUMNS: Final = ("system", "seed", "at_s", "event", "site", "user", "device", "status", "why")


class _Header(msgspec.Struct):
    version: int


class _Event(NamedTuple):
    at_ms: int
    name: str
    site: int | None = None
    user: int | None = None
    device: int | None = None
    status: Status | None = None
    why: str = ""

    def cells(self) -> tuple[object, ...]:
        return (
            self.at_ms / 1_000,
            self.name,
            None if self.site is None else site_name(self.site),
            None if self.user is None else user_name(self.user),
            None if self.device is None else ("first", "second")[self.device],
            None if self.status is None else self.status.name.lower().replace("_", " "),
            self.why,
        )


def write_recording(recording: Recording, label: str, folder: Path) -> None:
    """Save a run as JSON for the judge, and as a table of events for other programs."""
    seed = recording.schedule.seed
    write_file(_path(folder, label, seed, "json"), msgspec.json.encode(recording) + b"\n")
    events = [*_planned(recording.schedule), *_observed(recording.history)]
    # The sort is stable, so a cause precedes an effect of the same millisecond.
    rows = ((label, seed, *one.cells()) for one in sorted(events, key=lambda one: one.at_ms))
    write_file(_path(folder, label, seed, "csv"), encode_csv(_COLUMNS, rows))


def remove_recording(folder: Path, label: str, seed: int) -> None:
    """Remove what `write_recording` has saved, if anything."""
    for suffix in ("json", "csv"):
        _path(folder, label, seed, suffix).unlink(missing_ok=True)


def read_recording(folder: Path, label: str, seed: int) -> Recording:
    """Read what `write_recording` has saved.

    Raises:
        UsageError: The file is missing, damaged, or from a newer release.
    """
    path = _path(folder, label, seed, "json")
    try:
        data = read_at_most(path, MEGABYTES_MAX)
        require_known(msgspec.json.decode(data, type=_Header).version, path)
        recording = msgspec.json.decode(data, type=Recording)
    except FileNotFoundError as error:
        raise UsageError(
            f"{path} is missing: a report has no histories with --no-histories, and none of "
            "simulated runs before version 5",
            remedy=RUN_AGAIN,
        ) from error
    except OSError as error:
        raise UsageError(f"cannot read {path}: {error.strerror}") from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UsageError(f"{path} is damaged ({error})", remedy=RUN_AGAIN) from error
    if recording.schedule.seed != seed or not _is_whole(recording):
        reason = f"{path} is damaged (its seed, faults, sites or users do not fit)"
        raise UsageError(reason, remedy=RUN_AGAIN)
    return recording


def _path(folder: Path, label: str, seed: int, suffix: str) -> Path:
    return folder / "histories" / f"{label.replace('/', '%2F')}-{seed}.{suffix}"


def _is_whole(recording: Recording) -> bool:
    schedule = recording.schedule
    sites, users = range(schedule.layout.sites), range(len(schedule.initial))
    return bool(schedule.faults) and all(
        one.site in sites and one.user in users
        for some in (schedule.actions, recording.history.beliefs)
        for one in some
    )


def _planned(schedule: Schedule) -> Iterator[_Event]:
    for user, site in enumerate(schedule.initial):
        yield _Event(0, "initial", site, user, 0, Status.OFFLINE if site is None else Status.ONLINE)
    for fault in schedule.faults:
        what = f"{fault_name(fault)}, {fault_target(fault, schedule.layout.sites)}"
        yield _Event(fault.start_ms, "fault begins", fault.site, why=what)
        if fault.end_ms is not None:
            yield _Event(fault.end_ms, "fault ends", fault.site, why=what)
    yield from _strandings(schedule.stranded)
    for one in schedule.actions:
        yield _Event(one.at_ms, one.verb.value, one.site, *one.key, one.status)


def _strandings(stranded: Iterable[Stranded]) -> Iterator[_Event]:
    for lost in stranded:
        yield _Event(lost.start_ms, "stranded", None, *lost.key)
        yield _Event(lost.end_ms, "no longer stranded", None, *lost.key)


def _observed(history: History) -> Iterator[_Event]:
    yield from _strandings(history.stranded)
    for one in history.service or ():
        name = "served" if one.is_served else "not served"
        yield _Event(one.at_ms, name, one.site, one.user, one.device)
    for belief in history.beliefs:
        yield _Event(
            belief.at_ms, "shown", belief.site, belief.user, None, belief.shown, belief.why
        )
