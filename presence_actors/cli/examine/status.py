"""`presence status | doctor | webhooks`: commands that examine a running cluster."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, server_of, state_folder_of
from presence_actors.cli.output import AsJson, clean, console, print_json
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, Unavailable

if TYPE_CHECKING:
    from presence_actors.cli.examine.checks import Check

_TIMEOUT_MS_MAX: Final = 60_000
_AREAS: Final = ("cluster", "ports", "files", "clocks", "limits", "versions")
_SECRET_FILES: Final = ("cluster_secret", "client_key", "ray_token")
_STYLES: Final = {"warning": "yellow", "failure": "red"}

Url = Annotated[
    list[str] | None,
    typer.Option("--url", description="Ask this gateway; repeatable. Default: those of --zone."),
]
SecretFile = Annotated[
    Path | None,
    typer.Option(description="File with the cluster secret, for --url. Default: that of --zone."),
]
Timeout = Annotated[str, typer.Option(description="How long to wait for each process.")]

_out = console()
_err = console(stderr=True)


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(status)
    app.command()(doctor)
    app.command()(webhooks)


def status(
    *,
    zone: Zone = "a",
    address: Address = None,
    url: Url = None,
    secret_file: SecretFile = None,
    timeout: Timeout = "300ms",
    as_json: AsJson = False,
) -> None:
    """Say whether a zone is healthy, and show its nodes, shards, lags, sessions and links.

    If there are troubles, lists them before the tables and exits with status 1.
    """
    from presence_actors.actors.health.diagnosis import diagnose, notes_of
    from presence_actors.cli.examine.survey_client import find_survey
    from presence_actors.cli.examine.tables import tables_of, verdict_of

    survey = find_survey(
        zone,
        address=address,
        urls=url or (),
        secret_file=secret_file,
        digests=as_json,
        timeout_s=_seconds(timeout),
    )
    troubles = diagnose(survey)
    if not as_json:
        _out.print(verdict_of(survey, len(troubles)))
    for trouble in troubles:
        (_err if as_json else _out).print(f"trouble: {clean(trouble.text)}", style="red")
    for note in notes_of(survey):
        (_err if as_json else _out).print(f"note: {clean(note)}", style="yellow")
    if as_json:
        print_json(survey.by_long_name())
    else:
        for table in tables_of(survey):
            _out.print(table)
    if troubles:
        raise typer.Exit(1)


def doctor(
    *,
    zone: Zone = "a",
    address: Address = None,
    url: Url = None,
    secret_file: SecretFile = None,
    timeout: Timeout = "3s",
    as_json: AsJson = False,
) -> None:
    """Check a running cluster from outside: ports, files, clocks, limits and versions.

    Prints one line for each check, and exits with status 1 if one fails.
    """
    from presence_actors.actors.health.monitor import measure_environment
    from presence_actors.cli.examine.checks import Check, Level, check_ports, check_survey
    from presence_actors.cli.examine.survey_client import find_survey

    try:
        survey = find_survey(
            zone,
            address=address,
            urls=url or (),
            secret_file=secret_file,
            timeout_s=_seconds(timeout),
        )
    except Unavailable as error:
        checks = [Check("cluster", Level.FAILURE, str(error))]
    else:
        checks = [*check_ports(survey, url or ()), *check_survey(survey, measure_environment({}))]
    if not url:
        checks += _state_checks(state_folder_of(zone).path)
    checks.sort(key=lambda check: _AREAS.index(check.area))
    if as_json:
        print_json({"checks": checks})
    else:
        for check in checks:
            line = f"{check.level:<8} {check.area:<9} {clean(check.text)}"
            _out.print(line, style=_STYLES.get(check.level))
    if any(check.level is Level.FAILURE for check in checks):
        raise typer.Exit(1)


def webhooks(*, zone: Zone = "a", address: Address = None, as_json: AsJson = False) -> None:
    """Show how many webhooks are waiting, delivered and failed."""
    from presence_actors.cli.examine.survey_client import find_survey
    from presence_actors.cli.examine.tables import webhook_counts, webhook_tables_of

    if server_of(zone, address) is None:
        inspections = attach(zone, address).inspect()
    else:
        inspections = find_survey(zone, timeout_s=3).by_long_name()
    if as_json:
        print_json(webhook_counts(inspections))
        return
    for table in webhook_tables_of(inspections):
        _out.print(table)


def _state_checks(folder: Path) -> list[Check]:
    """Check the state folder, and name each of its secrets that is not private."""
    from presence_actors.actors.health.monitor import modes_of
    from presence_actors.cli.examine.checks import Level, privacy_check

    secrets = modes_of(str(folder / name) for name in _SECRET_FILES).items()
    files = (privacy_check(path, mode) for path, mode in secrets)
    return [
        *(privacy_check(*found, is_folder=True) for found in modes_of([str(folder)]).items()),
        *(check for check in files if check.level is not Level.OK),
    ]


def _seconds(timeout: str) -> float:
    timeout_ms = parse_duration("--timeout", timeout)
    if not 0 < timeout_ms <= _TIMEOUT_MS_MAX:
        raise ConfigError("--timeout", timeout, "must be between 1ms and 1m")
    return timeout_ms / 1_000
