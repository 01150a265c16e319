"""Gives a command a flag for each option of a cluster."""

import inspect
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Final

import typer

from presence_actors.cli.options.config_file import ConfigFile, find_keys, read_config_file
from presence_actors.cli.options.table import BY_NAME, OPTIONS, Option
from presence_actors.cli.options.values import (
    GivenOptions,
    Value,
    environment_values,
    field_of,
    knob_values,
    limit_values,
    overlaid,
)
from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError

_Knob = Annotated[
    list[str] | None, typer.Option(description="Timing setting as name=value; repeatable.")
]
_Limit = Annotated[
    list[str] | None,
    typer.Option(
        description="Limit per user or address as name=number, name=off or all=off; repeatable."
    ),
]
_Unset = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME",
        description="Set an option, setting or limit back to its default, such as "
        "jwt-old-key-file; "
        "repeatable.",
    ),
]
_DEFAULTS: Final = SimpleNamespace(config=ClusterConfig())

Command = Callable[..., None]


def with_cluster_options(
    command: Command, *, changes: bool = False, helps: Mapping[str, str | None] | None = None
) -> Command:
    """Return a command for typer that has the cluster's flags before its own.

    Args:
        command: Takes `GivenOptions` as its first argument, then keyword arguments for typer.
        changes: Whether it changes a running cluster. It then has `--unset`, and shows no defaults.
        helps: {option: another help text, or None to leave the flag out of the help}.
    """
    texts = {option.name: option.help for option in OPTIONS} | dict(helps or {})
    options = [replace(option, help=texts[option.name] or "") for option in OPTIONS]
    own = list(inspect.signature(command, eval_str=True).parameters.values())[1:]
    added = [
        _parameter("config", ConfigFile, None),
        *(_flag(option, shows_default=not changes) for option in options),
        _parameter("knob", _Knob, None),
        _parameter("limit", _Limit, None),
        *([_parameter("unset", _Unset, None)] if changes else []),
    ]

    def run(context: typer.Context, **arguments: Any) -> None:  # noqa: ANN401  # by option
        flags = {parameter.name: arguments.pop(parameter.name) for parameter in added}
        typed = {name: value for name, value in flags.items() if _is_given(context, name)}
        command(given_options(**typed), **arguments)

    context = inspect.Parameter(
        "context", inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=typer.Context
    )
    run.__signature__ = inspect.Signature([context, *added, *own])  # type: ignore[attr-defined]
    run.__name__, run.__doc__ = command.__name__, command.__doc__
    return run


def given_options(
    *,
    config: Path | None = None,
    knob: Iterable[str] = (),
    limit: Iterable[str] = (),
    unset: Iterable[str] = (),
    **flags: object,
) -> GivenOptions:
    """Combine flags, the environment and a file, which count in this order.

    Raises:
        PresenceError: A name or a value is invalid, or the file cannot be read.
    """
    typed = {name: Value(BY_NAME[name].read(flags[name], Path())) for name in flags}
    typed |= knob_values(knob) | limit_values(limit)
    in_file = {} if config is None else read_config_file(config)
    lower = in_file | environment_values(os.environ, overridden=typed)
    cleared = frozenset(_unset_keys(unset, typed))
    values = overlaid({key: value for key, value in lower.items() if key not in cleared}, typed)
    return GivenOptions(
        values,
        file_keys=None if config is None else tuple(in_file),
        unset=cleared,
        file=config,
    )


def flag_of(option: Option, flags: Iterable[str], default: object = None) -> inspect.Parameter:
    """Return the parameter from which typer makes an option's flags."""
    info = typer.Option(
        *flags,
        description=option.help,
        hidden=not option.help,
        metavar=option.kind.metavar,
        rich_help_panel=option.panel,
        case_sensitive=False,
    )
    return _parameter(option.name, Annotated[option.kind.flag_type | None, info], default)


def _unset_keys(names: Iterable[str], typed: Iterable[str]) -> Iterator[str]:
    for name in names:
        for key in find_keys("--unset", name):
            if key in ("zone", "address", "link_host", "secret_file"):
                raise ConfigError("--unset", name, "has no default to go back to")
            if key in typed:
                raise ConfigError("--unset", name, "is also given a value; choose one")
            yield key


def _is_given(context: typer.Context, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name != "DEFAULT"


def _flag(option: Option, *, shows_default: bool) -> inspect.Parameter:
    default = field_of(_DEFAULTS, option)
    has_negation = default is True and option.shows_default
    flag = f"--{option.dashed}" + (f"/--no-{option.dashed}" if has_negation else "")
    if not (shows_default and option.shows_default) or default in ("", []):
        default = None
    if option.kind.flag_type is str and default is not None:
        default = str(default)
    return flag_of(option, [flag], default)


def _parameter(name: str, annotation: object, default: object) -> inspect.Parameter:
    return inspect.Parameter(
        name, inspect.Parameter.KEYWORD_ONLY, annotation=annotation, default=default
    )
