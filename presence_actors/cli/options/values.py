"""Combines the options from flags, the environment, a file and a running cluster into `Settings`.

Each source yields `Values`. An option's key is its name; a setting has `knob.NAME`, and a limit
`limit.NAME`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import shlex
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from presence_actors.cli.options.table import ADDRESS, BY_NAME, OPTIONS, Option
from presence_actors.cli.quantities import parse_choice
from presence_actors.config import (
    AbuseLimits,
    ClusterConfig,
    IdentityProvider,
    Knobs,
    Times,
    check_zone,
    parse_knob,
    parse_limits,
)
from presence_actors.errors import ConfigError, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.settings import Settings

KNOB: Final = "knob."
LIMIT: Final = "limit."
#: The options of which any one ends development mode.
_TOKEN_KEYS: Final = ("jwt_key_file", "jwt_public_keys", "idp_jwks", "idp_key_file")
_KNOB_PREFIX: Final = "PRESENCE_KNOB_"
_TIMES_VARIABLE: Final = "PRESENCE_TIMES"
_ACCESS: Final = ("open", "closed")
#: The options that `Settings` has a field for.
_STORED: Final = [option for option in OPTIONS if option is not ADDRESS]
_SIZES: Final = ("nodes", "replicas")
_POOL: Final = "nodes_per_machine"
_RELEASE: Final = "release"


class Value(NamedTuple):
    """A value as its field takes it; for a secret, the path of its file."""

    value: Any
    #: The file and line that gave it, for errors; empty for any other source.
    where: str = ""


Values = dict[str, Value]


def knob_values(
    texts: Iterable[str], *, form: str = "name=value, such as client_lease=60s"
) -> Values:
    """Read settings that are given as `name=value`. An error describes that as `form`.

    Raises:
        ConfigError: A setting is unknown, or its value is not a duration.
    """
    values: Values = {}
    for text in texts:
        name, equals, duration = text.partition("=")
        if not equals:
            raise ConfigError("--knob", text, f"must be {form}")
        field, span_ms = parse_knob(name, duration)
        values[KNOB + field] = Value(span_ms)
    return values


def limit_values(texts: Iterable[str]) -> Values:
    """Read limits that are given as `name=value`. Raises like `parse_limits`."""
    return {LIMIT + name: Value(value) for name, value in parse_limits(texts).items()}


def environment_values(environment: Mapping[str, str], *, overridden: Values) -> Values:
    """Read `PRESENCE_TIMES` and the settings in `PRESENCE_KNOB_*`, except those in `overridden`.

    Raises:
        ConfigError: The preset or a setting is unknown, or a value is not a duration.
    """
    values: Values = {}
    if (times := environment.get(_TIMES_VARIABLE)) and "times" not in overridden:
        values["times"] = Value(parse_choice(Times, _TIMES_VARIABLE, times))
    for variable, text in sorted(environment.items()):
        if variable.startswith(_KNOB_PREFIX):
            key = KNOB + parse_knob(variable, "1s", prefix=_KNOB_PREFIX)[0]
            if key not in overridden:
                _, span_ms = parse_knob(variable, text, prefix=_KNOB_PREFIX)
                values[key] = Value(span_ms)
    return values


def field_of(settings: object, option: Option) -> Any:  # noqa: ANN401  # by its kind
    """Return an option's field of `Settings`; None for that of a missing identity provider."""
    for attribute in option.path:
        settings = getattr(settings, attribute, None)
    return settings


def values_of(settings: Settings) -> Values:
    """Return the values that give these settings, without the options for secrets."""
    config = settings.config
    implied: tuple[str, ...] = ("nodes",) if config.nodes_per_machine else (_POOL,)
    implied += () if config.is_undecided else ("closed",)
    values = {
        option.name: Value(field_of(settings, option))
        for option in _STORED
        if option.load is None and option.name not in implied
        if config.idp or "idp" not in option.path
    }
    for prefix, group in ((KNOB, config.knobs), (LIMIT, config.limits)):
        values |= {prefix + name: Value(getattr(group, name)) for name in group.__struct_fields__}
    return values


def _with_times(config: ClusterConfig, times: Times) -> Knobs:
    """Return a cluster's settings under another preset. Those that overrode the old one stay."""
    return times.knobs(**config.knobs.changes_from(config.times.knobs()))


def overlaid(lower: Values, upper: Values) -> Values:
    """Return the values of both. Where options are alternatives, the choice of `upper` counts."""
    chosen = {key for key, given in upper.items() if given.value}
    replaced = {
        *(_ACCESS if upper.keys() & _ACCESS or "dev" in chosen else ()),
        *(("dev",) if chosen & {*_TOKEN_KEYS} else ()),
        *(("nodes",) if upper.get(_POOL, Value(0)).value else ()),
    }
    return {key: value for key, value in lower.items() if key not in replaced} | upper


@dataclasses.dataclass(frozen=True)
class GivenOptions:
    """The options that a command was given by flags, the environment and a file."""

    values: Values
    #: The keys that the file sets; None without a file.
    file_keys: tuple[str, ...] | None = None
    #: The keys that go back to their defaults.
    unset: frozenset[str] = frozenset()
    file: Path | None = None

    @property
    def zone(self) -> str:
        """The name of the zone."""
        with self.located_errors():
            return check_zone(self.values.get("zone", Value(ClusterConfig().zone)).value)

    @property
    def address(self) -> str | None:
        """The address of the Ray to use; None for a local Ray."""
        return self.values.get(ADDRESS.name, Value(None)).value or None

    def settings(self, *, read_secrets: bool = True) -> Settings:
        """Return the settings of a new cluster. An empty link secret stands for any.

        Raises:
            PresenceError: A value is invalid, or a file with a secret cannot be used.
        """
        from presence_actors.actors.settings import Secret, Settings

        base = Settings(config=ClusterConfig(), link_secret=Secret(b""))
        return self._applied({}, base, read_secrets=read_secrets)

    def applied_to(self, running: Settings) -> Settings:
        """Return the settings of a running cluster with these options. Raises like `settings`.

        All else stays, also the secrets whose files are not given. The exceptions go back to their
        defaults: the keys in `unset`, and those that have been removed from the file.
        """
        dropped = set(self.unset)
        if self.file_keys is not None:
            # The default of `link_host` depends on `address`, which a change need not repeat.
            dropped |= set(running.file_keys) - {"link_host"}
        defaults = {
            field.name: field.default
            for field in msgspec.structs.fields(running)
            if not field.required
        }
        cleared = [option for option in _STORED if option.name in dropped]
        base = msgspec.structs.replace(
            running,
            key_files={
                name: path for name, path in running.key_files.items() if name not in dropped
            },
            file_keys=tuple(key for key in running.file_keys if key not in dropped),
            # The link secret has no default, and stays.
            **{
                option.field: defaults[option.field]
                for option in cleared
                if option.field in defaults
            },
        )
        present = values_of(running)
        if running.config.nodes_per_machine:  # A pool that ends keeps its size.
            present["nodes"] = Value(running.config.nodes)
        if "times" in {*self.values, *dropped}:
            times = self.values.get("times", Value(Times.DEFAULT)).value
            knobs = msgspec.structs.asdict(_with_times(running.config, times))
            present |= {KNOB + name: Value(value) for name, value in knobs.items()}
        kept = {key: value for key, value in present.items() if key not in dropped}
        if KNOB + "unreachable_ms_max" in {*self.values, *dropped} and _has_derived_lease(running):
            kept.pop(KNOB + "lease_ms", None)
        is_usual = running.config.knobs.unreachable_ms_max == Knobs().unreachable_ms_max
        if KNOB + "lease_ms" in dropped and is_usual:  # Otherwise the lease would follow it.
            kept.pop(KNOB + "unreachable_ms_max", None)
        return self._applied(kept, base)

    @contextlib.contextmanager
    def located_errors(self) -> Iterator[None]:
        """Add the file and the line to an error about a value from a file."""
        try:
            yield
        except ConfigError as error:
            name = error.knob.removeprefix("--").replace("-", "_")
            # An error about a key itself names `jwt_key`, and the option is `jwt_key_file`.
            keys = [name, f"{name}_file", KNOB + name, LIMIT + name]
            keys += [option.name for option in OPTIONS if option.path[-1] == name]
            for key in keys:
                if key in self.values and (where := self.values[key].where):
                    raise located(where, error) from error
            raise

    def _applied(self, kept: Values, base: Settings, *, read_secrets: bool = True) -> Settings:
        values = overlaid(kept, self.values)
        if not values.get("link_host", Value("")).value:
            values["link_host"] = Value("127.0.0.1" if self.address is None else "node")
        fields: dict[str, Any] = {}
        key_files = dict(base.key_files)
        with self.located_errors():
            config = _config_of({key: given.value for key, given in values.items()}).check()
            if config.nodes_per_machine and "nodes" in self.values:
                constraint = "cannot be combined with nodes_per_machine, which sets it; remove one"
                raise ConfigError("nodes", config.nodes, constraint)
        for option in _STORED:
            if option.path[0] == "config" or option.name not in values:
                continue
            given = values[option.name]
            if option.load is None:
                fields[option.field] = tuple(given.value)
                continue
            key_files[option.name] = given.value
            try:
                if read_secrets:
                    fields[option.field] = option.load(Path(given.value), option.dashed)
            except (ConfigError, UsageError) as error:
                raise located(given.where, error) from error
        # A key that a flag overrides does not come from the file.
        file_keys = [key for key in base.file_keys if key not in self.values]
        file_keys += [key for key, given in self.values.items() if given.where]
        return msgspec.structs.replace(
            base, config=config, key_files=key_files, file_keys=tuple(file_keys), **fields
        )


def _has_derived_lease(settings: Settings) -> bool:
    """Return whether the lease is to follow `unreachable_ms_max`, as it would in a new cluster."""
    knobs = settings.config.knobs
    followed = Knobs(unreachable_ms_max=knobs.unreachable_ms_max)
    is_default = knobs.unreachable_ms_max == Knobs().unreachable_ms_max
    return knobs.lease_ms == (Knobs() if is_default else followed).lease_ms


def located(where: str, error: ConfigError | UsageError) -> ConfigError | UsageError:
    """Return the error with a file and line in front, if there is one."""
    prefix = where and f"{where}: "
    if isinstance(error, ConfigError):
        return ConfigError(prefix + error.knob, error.value, error.constraint)
    return UsageError(prefix + error.reason, remedy=error.remedy)


def _config_of(values: Mapping[str, Any]) -> ClusterConfig:
    """Build the configuration, unchecked."""

    def fields(*parent: str) -> dict[str, Any]:
        return {
            option.path[-1]: values[option.name]
            for option in _STORED
            if option.name in values and tuple(option.path[:-1]) == parent
        }

    def group(prefix: str) -> dict[str, Any]:
        return {key[len(prefix) :]: values[key] for key in values if key.startswith(prefix)}

    provider = {name: value for name, value in fields("config", "idp").items() if value}
    # `TokenVerifier` names the option that an incomplete provider lacks.
    required: dict[str, Any] = dict.fromkeys(("jwks", "issuer", "audience"), "")
    return ClusterConfig(
        **fields("config"),
        idp=IdentityProvider(**required | provider) if provider else None,
        knobs=values.get("times", Times.DEFAULT).knobs(**group(KNOB)),
        limits=AbuseLimits(**group(LIMIT)),
    )


# How requested options differ from those of a running cluster, and what applies them.


class Difference(NamedTuple):
    """An option, setting or limit that differs, by its key in `Values`."""

    key: str
    #: Such as `2 -> 4`. Never shows a secret.
    text: str

    def __str__(self) -> str:
        return (
            f"{self.key.rpartition('.')[2] if '.' in self.key else _dashed(self.key)}: {self.text}"
        )


def differences(running: Settings, wanted: Settings) -> list[Difference]:
    """Return what differs, including this process's release. An empty link secret matches any."""
    from presence_actors.actors.release import this_release

    found: list[Difference] = []
    if running.release.digest != this_release().digest:
        found.append(Difference(_RELEASE, f"{running.release} -> {this_release()}"))
    before, after = (
        {key: _text(given.value) for key, given in values_of(one).items()}
        for one in (running, wanted)
    )
    for key in {**before, **after}:
        old, new = before.get(key, "none"), after.get(key, "none")
        if old != new:
            found.append(Difference(key, f"{old} -> {new}"))
    for option in OPTIONS:
        is_any = option.field == "link_secret" and not wanted.link_secret.value
        if option.load and not is_any and field_of(running, option) != field_of(wanted, option):
            found.append(Difference(option.name, "changes"))
    return found


def require_same(running: Settings, requested: Settings, given: GivenOptions) -> None:
    """Check that a running cluster is the one that `presence up` was asked for.

    Raises:
        UsageError: It differs. The message says how, and which command applies the options.
    """
    from presence_actors.actors.control.change_rules import fixed_difference
    from presence_actors.actors.control.sizes import resized
    from presence_actors.actors.local.state_folder import command_for

    found = differences(running, requested)
    if not found:
        return
    config = requested.config
    if fixed := fixed_difference(running.config, config):
        remedy = f"{fixed}: first run {command_for(config.zone, 'down')}"
    elif all(one.key in _SIZES for one in found):
        flags = f"--nodes {config.nodes}"
        if resized(running.config, nodes=config.nodes) != config:
            flags += f" --replicas {config.replicas}"
        remedy = f"apply that with: {command_for(config.zone, f'scale {flags}')}"
    else:
        words = ["restart", "--rolling", *_flags(found, running, requested, given)]
        remedy = f"apply that with: {command_for(config.zone, shlex.join(words))}"
    raise UsageError(
        f"cluster {config.zone} is already running, and this would change "
        f"{', '.join(map(str, found))}",
        remedy=remedy,
    )


def _flags(
    found: list[Difference], running: Settings, requested: Settings, given: GivenOptions
) -> Iterator[str]:
    """Yield the arguments of `presence restart` that remove the differences."""
    # Another preset changes most settings by itself.
    left = requested.config.knobs.changes_from(_with_times(running.config, requested.config.times))
    others = [key for key, _ in found if not key.startswith(KNOB) or key[len(KNOB) :] in left]
    keys = dict.fromkeys([*others, *(KNOB + name for name in left)])
    if given.file is not None:
        yield from ("--config", str(given.file))
    values = values_of(requested)
    for key in keys:
        name = key.rpartition(".")[2]
        if key == _RELEASE or (key in given.values and given.values[key].where):
            continue
        if key == "closed" and key not in given.values:
            continue  # Nobody has chosen, so the restart is to ask.
        if key in _SIZES:
            yield from (f"--{key}", str(values[key].value)) if key in values else ()
        elif key not in given.values:
            yield from ("--unset", _dashed(name))
        elif key.startswith((KNOB, LIMIT)):
            yield from (f"--{key.partition('.')[0]}", f"{name}={_text(given.values[key].value)}")
        else:
            yield from _flag(key, given.values[key].value)


def _flag(name: str, value: object) -> Iterator[str]:
    flag = BY_NAME[name].dashed
    if isinstance(value, bool):
        yield f"--{flag}" if value else f"--no-{flag}"
        return
    for one in value if isinstance(value, list | tuple) else [value]:
        yield from (f"--{flag}", "off" if one is None else str(one))


def _dashed(name: str) -> str:
    return name.replace("_", "-")


def _text(value: object) -> str:
    if isinstance(value, list | tuple):
        return " ".join(sorted({*map(str, value)})) or "none"
    if isinstance(value, bool) or value is None:
        return "on" if value else "off"
    return str(value) or "none"
