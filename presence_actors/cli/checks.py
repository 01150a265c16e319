"""Judges clocks, files, limits and versions for `presence doctor`. Does no I/O."""

import enum
import stat
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from presence_actors.actors.health.clock_offsets import COMMAND, clock_offsets
from presence_actors.actors.health.diagnosis import (
    TroubleKind,
    diagnose,
    listed,
    notes_of,
    seconds,
    utc_text,
)
from presence_actors.actors.health.survey import Survey, seat_of
from presence_actors.actors.signals import Environment, FolderSpace
from presence_actors.actors.state_folder import command_for
from presence_actors.core.ids import zone_of
from presence_actors.core.views import GatewayView

__all__ = ["Check", "Level", "check_survey", "privacy_check"]

_MB: Final = 10**6
#: Below this, a worker's next save may fail.
_DISK_BYTES_MIN: Final = 100 * _MB
_DISK_BYTES_LOW: Final = 1_000 * _MB
#: The share of memory and of a gateway's connections that should stay free.
_FREE_SHARE_LOW: Final = 0.1
#: A lower limit on open files is a system's default, and too low for a gateway.
_DESCRIPTORS_LOW: Final = 10_000
#: The backlog that gateways ask for.
_BACKLOG: Final = 4_096
_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
_AREAS: Final = {
    TroubleKind.CLOCK_OFF: "clocks",
    TroubleKind.DISK: "files",
    TroubleKind.CERTIFICATE: "files",
}


class Level(enum.StrEnum):
    """The result of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


class Check(msgspec.Struct, frozen=True):
    """One line of `presence doctor`. The text of a finding ends with its remedy."""

    area: str
    level: Level
    text: str


def check_survey(survey: Survey, own: Environment) -> list[Check]:
    """Return the checks that need only the survey, and the command's own environment."""
    troubles = diagnose(survey)
    kinds = {trouble.kind for trouble in troubles}
    checks = [Check(_AREAS.get(one.kind, "cluster"), Level.FAILURE, one.text) for one in troubles]
    checks += [Check("cluster", Level.WARNING, note) for note in notes_of(survey)]
    if not kinds - {*_AREAS} and all(survey.seats.values()):
        text = f"all {len(survey.processes())} processes of zone {survey.zone} answer"
        checks.append(Check("cluster", Level.OK, text))
    if TroubleKind.CLOCK_OFF not in kinds:
        checks += _clocks(survey)
    if TroubleKind.CERTIFICATE not in kinds:
        checks += _certificates(survey)
    environments: dict[str, Environment] = {}
    for name, inspection in survey.answers().items():
        if inspection.signals and (environment := inspection.signals.environment):
            environments[survey.process_of(name)] = environment
            checks += _machine(inspection.description.host, environment)
    checks += [*_connections(survey), *_versions(survey, environments, own)]
    return _once_for_each_subject(checks)


def privacy_check(path: str, mode: int, *, is_folder: bool = False, where: str = "") -> Check:
    """Check that only its owner has access to a file or folder."""
    if not mode & _OTHERS:
        return Check("files", Level.OK, f"{path}{where} is private")
    remedy = f"chmod {'700' if is_folder else '600'} {path}"
    return Check("files", Level.FAILURE, f"other accounts may read {path}{where}; run: {remedy}")


def _once_for_each_subject(checks: Iterable[Check]) -> list[Check]:
    """Drop repetitions by the processes of one machine, which differ at most in their figures."""
    unique: dict[tuple[Level, str], Check] = {}
    for check in checks:
        subject = check.text if check.level is Level.FAILURE else check.text.partition(" has ")[0]
        unique.setdefault((check.level, subject), check)
    return list(unique.values())


def _clocks(survey: Survey) -> Iterator[Check]:
    offsets = clock_offsets(survey)
    own_ms, allowed_ms = offsets.pop(COMMAND, 0), survey.drift_ms_max
    spread_ms = max(offsets.values()) - min(offsets.values())
    text = f"the clocks differ by {seconds(spread_ms)}, of {seconds(allowed_ms)} allowed"
    if spread_ms > allowed_ms // 2:
        yield Check("clocks", Level.WARNING, f"{text}; check that each machine runs NTP")
    else:
        yield Check("clocks", Level.OK, text)
    if abs(own_ms) > allowed_ms:
        side = "ahead of" if own_ms > 0 else "behind"
        yield Check(
            "clocks",
            Level.WARNING,
            f"this machine's clock is {seconds(abs(own_ms))} {side} the cluster's, so tokens "
            "signed here may be refused; synchronise both",
        )


def _certificates(survey: Survey) -> Iterator[Check]:
    ends = [one.certificate.expires for one in survey.answers().values() if one.certificate]
    if ends:
        yield Check("files", Level.OK, f"the certificates are valid until {utc_text(min(ends))}")


def _machine(host: str, environment: Environment) -> Iterator[Check]:
    for purpose, folder in environment.folders.items():
        yield _folder(f"the {purpose} folder {folder.path} on {host}", folder)
    for path, mode in environment.key_files.items():
        yield privacy_check(path, mode, where=f" on {host}")
    free, total = environment.memory_free_bytes, environment.memory_total_bytes
    yield _limit(
        f"the memory of {host} has {_size(free)} of {_size(total)} free",
        "add memory or a machine" if free < _FREE_SHARE_LOW * total else None,
    )
    descriptors = environment.descriptors_max
    yield _limit(
        f"a process on {host} may open {descriptors} files",
        "start Ray after: ulimit -n 65536" if 0 <= descriptors < _DESCRIPTORS_LOW else None,
    )
    if (backlog := environment.backlog_max) is not None:
        yield _limit(
            f"{backlog} connections may wait at a port of {host}",
            f"run: sysctl net.core.somaxconn={_BACKLOG}" if backlog < _BACKLOG else None,
        )


def _folder(subject: str, folder: FolderSpace) -> Check:
    if folder.trouble is not None:
        text = f"{subject} cannot be used ({folder.trouble}); mend it, or choose another"
        return Check("files", Level.FAILURE, text)
    text = f"{subject} has {_size(folder.free_bytes)} of {_size(folder.total_bytes)} free"
    if folder.free_bytes < _DISK_BYTES_LOW:
        level = Level.FAILURE if folder.free_bytes < _DISK_BYTES_MIN else Level.WARNING
        return Check("files", level, f"{text}; free some space")
    if folder.mode & stat.S_IWOTH and not folder.mode & stat.S_ISVTX:
        text = f"any account may delete the files in {subject}; run: chmod o-w {folder.path}"
        return Check("files", Level.WARNING, text)
    return Check("files", Level.OK, text)


def _connections(survey: Survey) -> Iterator[Check]:
    scale = command_for(survey.zone, "scale")
    for name, inspection in survey.answers().items():
        limit = inspection.signals.connections_max if inspection.signals else None
        if limit and isinstance(view := inspection.view, GatewayView):
            is_near = limit - view.connections < _FREE_SHARE_LOW * limit
            yield _limit(
                f"{seat_of(name).actor_name} has {view.connections} of {limit} connections",
                f"add a gateway with: {scale}" if is_near else None,
            )


def _limit(text: str, remedy: str | None) -> Check:
    if remedy is None:
        return Check("limits", Level.OK, text)
    return Check("limits", Level.WARNING, f"{text}; {remedy}")


def _versions(
    survey: Survey, environments: Mapping[str, Environment], own: Environment
) -> Iterator[Check]:
    restart = command_for(survey.zone, "restart --rolling")
    same_ray = "commands that use Ray will fail, so install the cluster's version here"
    for field, title, remedy in (
        ("release", "release", f"to run this command's release, run: {restart}"),
        ("ray", "Ray", same_ray),
        ("python", "Python", same_ray),
        ("protocol", "peer protocol", f"to run this command's release, run: {restart}"),
    ):
        ours = getattr(own, field)
        others: dict[object, list[str]] = {}
        for process, environment in environments.items():
            if (version := getattr(environment, field)) != ours:
                others.setdefault(version, []).append(process)
        for version, processes in others.items():
            text = f"{title} is {version} at {listed(processes)}, and {ours} here; {remedy}"
            yield Check("versions", Level.WARNING, text)
        if environments and not others:
            yield Check("versions", Level.OK, f"{title} is {ours}, as here")
    unknown = sorted({survey.process_of(name) for name in survey.answers()} - {*environments})
    if unknown:
        yield Check(
            "versions",
            Level.WARNING,
            f"versions and limits are unknown at {listed(unknown)}, after a start or on an earlier "
            "release; try again in a moment, or upgrade the cluster",
        )
    links = [link for one in survey.answers().values() for link in one.links]
    spoken = {(zone_of(link.name), link.version) for link in links if link.version}
    for zone, version in sorted(spoken):
        if zone != survey.zone and version < own.protocol:
            text = f"links with zone {zone} speak the older protocol {version}; upgrade both zones"
            yield Check("versions", Level.WARNING, text)


def _size(count: int) -> str:
    return f"{count / _MB:.0f} MB" if count < 1_000 * _MB else f"{count / _MB / 1_000:.1f} GB"
