"""Says how requested options differ from those of a running cluster, and what applies them."""

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from presence_actors.cli.options.table import BY_NAME, OPTIONS
from presence_actors.cli.options.values import KNOB, LIMIT, GivenOptions, field_of, values_of
from presence_actors.errors import UsageError

if TYPE_CHECKING:
    from presence_actors.actors.settings import Settings

_SIZES: Final = ("nodes", "workers", "gateways", "replicas")
_RELEASE: Final = "release"


class Difference(NamedTuple):
    """An option, setting or limit that differs, by its key in `Values`."""

    key: str
    #: Such as `2 -> 4`. Never shows a secret.
    text: str

    def __str__(self) -> str:
        return (
            f"{self.key.rpartition('.')[2] if '.' in self.key else _dashed(self.key)}: {self.text}"
        )


def differences(running: "Settings", wanted: "Settings") -> list[Difference]:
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


def require_same(running: "Settings", requested: "Settings", given: GivenOptions) -> None:
    """Check that a running cluster is the one that `presence up` was asked for.

    Raises:
        UsageError: It differs. The message says how, and which command applies the options.
    """
    from presence_actors.actors.changes.rules import fixed_difference, resized
    from presence_actors.actors.state_folder import command_for

    found = differences(running, requested)
    if not found:
        return
    config = requested.config
    if fixed := fixed_difference(running.config, config):
        remedy = f"{fixed}: first run {command_for(config.zone, 'down')}"
    elif all(one.key in _SIZES for one in found):
        sizes = ("nodes",) if config.nodes else ("workers", "gateways")
        if resized(running.config, **{one: getattr(config, one) for one in sizes}) != config:
            sizes = (*sizes, "replicas")
        flags = " ".join(f"--{name} {getattr(config, name)}" for name in sizes)
        remedy = f"apply that with: {command_for(config.zone, f'scale {flags}')}"
    else:
        words = ["restart", "--rolling", *_flags(found, requested, given)]
        remedy = f"apply that with: {command_for(config.zone, shlex.join(words))}"
    raise UsageError(
        f"cluster {config.zone} is already running, and this would change "
        f"{', '.join(map(str, found))}",
        remedy=remedy,
    )


def _flags(found: list[Difference], requested: "Settings", given: GivenOptions) -> Iterator[str]:
    """Yield the arguments of `presence restart` that remove the differences."""
    if given.file is not None:
        yield from ("--config", str(given.file))
    values = values_of(requested)
    for key, _ in found:
        name = key.rpartition(".")[2]
        if key == _RELEASE or (key in given.values and given.values[key].where):
            continue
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
