"""`presence status | doctor`: commands that examine a running cluster."""

from pathlib import Path
from typing import Annotated, Final

import typer

from presence_actors.cli.cluster_access import Address, Zone
from presence_actors.cli.output import AsJson
from presence_actors.cli.terminal import clean, console, print_json
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError

_TIMEOUT_MS_MAX: Final = 60_000

Url = Annotated[
    list[str] | None,
    typer.Option("--url", help="Ask this gateway; repeatable. Default: those of --zone."),
]
SecretFile = Annotated[
    Path | None,
    typer.Option(help="File with the cluster secret, for --url. Default: that of --zone."),
]
Timeout = Annotated[str, typer.Option(help="How long to wait for each process.")]

_out = console()
_err = console(stderr=True)


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(status)


def status(
    *,
    zone: Zone = "a",
    address: Address = None,
    url: Url = None,
    secret_file: SecretFile = None,
    timeout: Timeout = "300ms",
    as_json: AsJson = False,
) -> None:
    """Show nodes, shards, replicas, lags, sessions and links.

    If there are problems, lists them first and exits with status 1.
    """
    from presence_actors.actors.diagnosis import diagnose
    from presence_actors.cli.survey_client import find_survey
    from presence_actors.cli.tables import tables_of

    survey = find_survey(
        zone,
        address=address,
        urls=url or (),
        secret_file=secret_file,
        digests=as_json,
        timeout_s=_seconds(timeout),
    )
    troubles = diagnose(survey)
    for trouble in troubles:
        (_err if as_json else _out).print(f"trouble: {clean(trouble.text)}", style="red")
    if as_json:
        print_json(survey.by_long_name())
    else:
        for table in tables_of(survey):
            _out.print(table)
    if troubles:
        raise typer.Exit(1)


def _seconds(timeout: str) -> float:
    timeout_ms = parse_duration("--timeout", timeout)
    if not 0 < timeout_ms <= _TIMEOUT_MS_MAX:
        raise ConfigError("--timeout", timeout, "must be between 1ms and 1m")
    return timeout_ms / 1_000
