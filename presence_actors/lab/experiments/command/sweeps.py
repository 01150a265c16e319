"""Turns the lists and the named sets among an experiment's fields into one experiment for each."""

from itertools import product
from typing import NamedTuple

from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.command.parameters import (
    LISTS_MAX,
    PARAMETERS,
    Fields,
    Swept,
    command_line,
    experiment_of,
)
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.report.study import Key


class Sweep(NamedTuple):
    """The experiments for all combinations of the values of one or two lists."""

    #: What each list is of. Named sets count as a list.
    names: tuple[str, ...]
    experiments: dict[Key, Experiment]
    #: The flags that give the lists.
    flags: list[list[str]]
    #: The settings that are neither a list nor of a set.
    settings: dict[str, int]

    def command_line(self, first: Experiment, measures: tuple[str, ...] = ()) -> str:
        """Return the line that repeats the sweep, given its first experiment as that was run."""
        chosen = [["--measure", ",".join(measures)]] if measures else []
        return command_line(replace(first, settings=self.settings), [*self.flags, *chosen])


def sweep_of(fields: Fields) -> Sweep | None:
    """Return the sweep over the lists among the fields, or None if there is no list.

    Raises:
        UsageError: There are too many lists, or a set would hide one.
    """
    fields = dict(fields)
    settings, sets = fields.pop("settings"), fields.pop("sets", None)
    # In the order of the table, so that a file and its line give the same folders.
    given = {one.field: fields[one.field] for one in PARAMETERS if one.field in fields}
    given |= settings | {"sets": sets}
    lists = {field: value for field, value in given.items() if isinstance(value, Swept)}
    names = tuple(name for swept in lists.values() for name in swept.names)
    if not names:
        return None
    if len(names) > LISTS_MAX:
        reason = f"there are {len(names)} lists: {', '.join(map(repr, names))}"
        raise UsageError(reason, remedy="sweep at most two values at a time; sets count as one")
    for (name,), own in sets.values.items() if sets else ():
        if both := [field for field in own if field in lists]:
            reason = f"{both[0].removesuffix('_ms')} is a list, and also in the set {name}"
            raise UsageError(reason, remedy="remove one")
    experiments = {}
    for items in product(*(swept.values.items() for swept in lists.values())):
        values = {field: value for field, (_, value) in zip(lists, items, strict=True)}
        own_fields, own_settings = (
            {field: values.get(field, value) for field, value in some.items()}
            for some in (fields, settings)
        )
        key = tuple(text for texts, _ in items for text in texts)
        own_settings |= values.get("sets", {})
        experiments[key] = experiment_of(own_fields | {"settings": own_settings})
    fixed = {field: span_ms for field, span_ms in settings.items() if field not in lists}
    return Sweep(names, experiments, [swept.words for swept in lists.values()], fixed)
