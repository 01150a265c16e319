"""Measures a service under load: the load generator's results and the service's CPU use."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Literal

import msgspec

from presence_actors.lab.bench.commands import Command, Result
from presence_actors.lab.bench.errors import InvalidRun
from presence_actors.lab.bench.meters import Processes, Usage

__all__ = ["Group", "Section", "Service"]

#: "all" is every process of the service. "ray" is the processes of Ray itself, which are not in it.
Group = Literal["all", "gateways", "workers", "ray"]


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """The load generator's result and the service's CPU use for one command."""

    result: Result
    usage: dict[Group, Usage]


class Service(msgspec.Struct, frozen=True):
    """A load generator, and the processes of the service under test."""

    load: Callable[[Command], Result]
    groups: Mapping[Group, Processes]

    def section(self, command: Command) -> Section:
        """Run a command on the load generator, and measure its cost.

        Raises:
            InvalidRun: A message, connection or process was lost.
        """
        for processes in self.groups.values():
            processes.start()
        result = self.load(command)
        usage = {group: processes.used() for group, processes in self.groups.items()}
        if result.received != result.expected:
            raise InvalidRun(
                f"only {result.received} of {result.expected} messages arrived "
                f"during {type(command).__name__}"
            )
        return Section(result=result, usage=usage)
