"""Decides which kind of run the options of `presence bench` ask for, and refuses all others."""

from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.errors import UsageError


class Routing(StrEnum):
    """The values of `--routing`."""

    RANDOM = "random"
    HOMES = "homes"


class Part(StrEnum):
    """The values of `--part`."""

    SIMULATED = "simulated"
    REAL = "real"


class Workload(StrEnum):
    """The values of `--workload`."""

    DAY = "day"
    ROOMS = "rooms"
    MESSAGES = "messages"
    CAPACITY = "capacity"
    GROWTH = "growth"


class Mode(StrEnum):
    """A kind of run, by the words that a refusal has for it."""

    WHOLE = "the day with busy rooms"
    DAY = "--workload day"
    ROOMS = "--workload rooms"
    TOGETHER = "a day without a kill"
    CAPACITY = "--workload capacity"
    ALTERNATE = "--alternate"
    MESSAGES = "--workload messages"
    GROWTH = "--workload growth"


_OF_ALL: Final = {"quick", "workload", "seed", "json_file", "markdown"}
_OF_FRIENDS: Final = {"only", "users", "nodes", "friends", "repeat"}
_OF_DAY: Final = _OF_FRIENDS | {"celebrity", "no_caps", "profiles"}
_OF_ROOMS: Final = {"clients", "rate"}
_OF_TURNS: Final = _OF_ROOMS | {"alternate", "runs", "seconds"}
#: The options that each mode takes, beside those of all.
_TAKES: Final = {
    Mode.WHOLE: _OF_DAY | _OF_ROOMS | {"watch"},
    Mode.DAY: _OF_DAY | {"watch"},
    Mode.ROOMS: _OF_ROOMS | {"only"},
    Mode.TOGETHER: _OF_DAY | {"together", "beside"},
    Mode.CAPACITY: _OF_DAY | {"together", "beside"},
    Mode.ALTERNATE: _OF_TURNS | {"only", "heartbeats"},
    Mode.MESSAGES: _OF_TURNS,
    Mode.GROWTH: _OF_FRIENDS | {"beside", "seconds", "routing", "part"},
}


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The command line, by the names of its flags. What was not given is None or false."""

    quick: bool
    only: list[str] | None
    workload: Workload | None
    users: int | None
    nodes: list[int] | None
    beside: list[Path] | None
    together: bool
    friends: int | None
    celebrity: bool
    repeat: int | None
    no_caps: bool
    profiles: bool
    watch: int | None
    clients: int | None
    rate: list[int] | None
    seed: int
    json_file: Path | None
    markdown: Path | None
    alternate: bool
    runs: int | None
    seconds: float | None
    heartbeats: int | None
    routing: Routing | None
    part: Part | None

    @property
    def sizes(self) -> tuple[int, ...]:
        """The values of `--nodes`, in ascending order."""
        return tuple(sorted(set(self.nodes or ())))

    def mode(self) -> Mode:
        """Return the kind of run. Raise `UsageError` for an option that it would ignore."""
        mode = self._asked_for()
        for name in self._given():
            if name not in _OF_ALL | _TAKES[mode]:
                others = ", ".join(other for other, names in _TAKES.items() if name in names)
                raise UsageError(
                    f"{_flag(name)} does not apply to {mode}", remedy=f"it is for {others}"
                )
        if self.sizes[1:] and mode is not Mode.GROWTH:
            raise UsageError(f"a second --nodes needs {Mode.GROWTH}", remedy="give only one")
        if self.workload and mode is Mode.ALTERNATE:
            raise UsageError(
                f"--workload {self.workload} does not apply to {mode}",
                remedy="leave one of them out",
            )
        return mode

    def _asked_for(self) -> Mode:
        if self.alternate and self.workload not in (Workload.MESSAGES, Workload.GROWTH):
            return Mode.ALTERNATE
        # One server cannot be killed, and other installations run only side by side.
        has_no_kill = self.together or self.sizes == (1,) or bool(self.beside)
        if has_no_kill and self.workload in (None, Workload.DAY):
            return Mode.TOGETHER
        return Mode[self.workload.name] if self.workload else Mode.WHOLE

    def _given(self) -> dict[str, object]:
        fields = msgspec.structs.asdict(self).items()
        return {name: value for name, value in fields if value is not None and value is not False}

    def words(self) -> list[str]:
        """Return the command that repeats the run, without its files."""
        words = ["presence", "bench"]
        for name, given in self._given().items():
            if name not in ("json_file", "markdown"):
                for value in given if isinstance(given, list) else [given]:
                    words += [_flag(name)] if value is True else [_flag(name), str(value)]
        return words


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
