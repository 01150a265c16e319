"""Defines the parameters of an experiment, with their defaults and constraints."""

import re
from enum import StrEnum
from pathlib import PurePath
from typing import Final, NamedTuple

import msgspec

from presence_actors.config import Knobs
from presence_actors.errors import ConfigError
from presence_actors.lab.experiments.fault_lines import read_faults, sites_named

#: Users beyond this number are loaded in bulk, stay online and are not watched.
LIVE_USERS_MAX: Final = 1_000
USERS_MAX: Final = 1_000_000
#: The parameters of the drawn actions, which a trace replaces.
DRAWN: Final = ("actions", "moves", "crashes", "second_devices")
#: The topology of an experiment with faults of its own.
CUSTOM: Final = "custom"

_ACTIONS_MAX: Final = 30
_REPEAT_MAX: Final = 1_000
_TRACE_SPEED_MAX: Final = 100_000_000
_SPAN_MS_MAX: Final = 86_400_000
_SPAN_MS_MIN: Final = 1_000

#: A device keeps its status until the workload changes it, and reconnects without delay.
#: Otherwise the schedule would not determine the truth.
_DEVICES: Final = {
    "auto_away_ms": 4 * _SPAN_MS_MAX,
    "reconnect_jitter_ms": 50,
    "reconnect_ms_max": 500,
}


class Target(StrEnum):
    """Where an experiment runs."""

    SIM = "sim"
    RAY = "ray"
    HOSTS = "hosts"


class Strategy(StrEnum):
    """A way to keep presence at several sites. All but ours are models, and run in virtual time."""

    OURS = "ours"
    #: Ours with the preset of quick times.
    OURS_QUICK = "ours-quick"
    #: Ours, with an app that acts on a goodbye even if it has a mark.
    OURS_GOODBYE = "ours-goodbye"
    GOSSIP = "gossip"
    GOSSIP_MARKED = "gossip-marked"
    TTL = "ttl"
    LWW = "lww"

    @property
    def is_ours(self) -> bool:
        """Whether our service runs."""
        return self.startswith(Strategy.OURS)


class StrategyFile(NamedTuple):
    """A strategy of the user's own, given as `[LABEL=]FILE.py[:FUNCTION]`."""

    label: str
    path: str
    function: str

    @classmethod
    def parse(cls, text: str) -> StrategyFile | None:
        """Return the parts of a text, or None if it names no file."""
        found = re.fullmatch(r"(?:([^=/]*[^=/ ]) *= *)?(.+\.py)(?::(\w+))?", text)
        if found is None:
            return None
        label, path, function = found[1], found[2], found[3] or "start"
        default = PurePath(path).name + ("" if function == "start" else f":{function}")
        return cls(label or default, path, function)


class Experiment(msgspec.Struct, frozen=True, kw_only=True):
    """One question: a fault, a workload, and the strategies to compare under them."""

    topology: str
    #: The lines of the topology `CUSTOM`; see `fault_lines`.
    faults: tuple[str, ...] = ()
    #: Where ours runs. Models are always virtual, and real systems always on hosts.
    on: Target = Target.SIM
    #: The seed of the first run. Each further run takes the next seed.
    seed: int = 0
    repeat: int = 1

    #: The number of sites; 0 for the topology's default.
    sites: int = 0
    #: Whether the sites are nodes of one zone. By default, each site is a zone.
    one_zone: bool = False
    #: If not 0, the sites are machines, and neighbours form so many zones of equal size.
    zones: int = 0
    #: The time before the fault, of the fault, and after the heal.
    warm_up_ms: int = 10_000
    duration_ms: int = 60_000
    cool_down_ms: int = 30_000
    #: The difference between the wall clocks of the first site, which is ahead, and the last.
    skew_ms: int = 0
    #: The share of frames that `lossy` drops, the delay of `slow`, and one cycle of `flapping`.
    loss: float = 0.2
    delay_ms: int = 200
    period_ms: int = 10_000

    users: int = 200
    #: Actions per minute of each live user.
    actions: float = 1.0
    #: The shares of a present user's actions that are moves to another site, and crashes.
    moves: float = 0.2
    crashes: float = 0.1
    #: The share of users with a second device, which acts independently of the first.
    second_devices: float = 0.0
    #: The least and the most time that a device takes to notice that its site has stopped.
    notice_ms: tuple[int, int] = (1_000, 5_000)
    #: Whether a device stays at a site that refuses it or has stopped.
    pinned: bool = False

    #: The path of a trace, which replaces the drawn actions. `users` is then an upper limit.
    trace: str = ""
    #: The time of the trace at which a run starts; empty for its busiest part.
    trace_from: str = ""
    #: How many times faster than recorded the trace plays.
    trace_speed: int = 1
    #: How to read a trace that leaves doubt: formats of its times, and `ROLE=TITLE` of its columns.
    trace_format: tuple[str, ...] = ()
    trace_columns: tuple[str, ...] = ()

    #: Each is a `Strategy`, or the text of a `StrategyFile`.
    strategies: tuple[str, ...] = (Strategy.OURS, *(one for one in Strategy if not one.is_ours))
    #: For the function of each `StrategyFile`, as `NAME=VALUE`.
    arguments: tuple[str, ...] = ()
    #: Real systems, each as `[LABEL=]PATH [ARGUMENT...]` of its adapter.
    systems: tuple[str, ...] = ()
    #: The strategy `ttl` runs once with each of these.
    ttl_ms: tuple[int, ...] = (10_000, 30_000, 90_000)
    #: The strategy `gossip` drops the users of a site that is silent for this long.
    down_after_ms: int = 30_000

    #: The judge accepts what was true within this time.
    fresh_ms: int = 5_000
    #: The judge accepts a ghost for this long during a fault.
    ghost_limit_ms: int = 40_000

    #: Settings of our service, as {field of `Knobs`: milliseconds}. The other strategies take the
    #: clients' heartbeat, lease and grace period from them too.
    settings: dict[str, int] = {}

    @property
    def knobs(self) -> Knobs:
        """The settings of servers and clients."""
        return msgspec.structs.replace(Knobs(**_DEVICES), **self.settings)

    def knobs_of(self, strategy: Strategy) -> Knobs:
        """Return the settings of one of ours. Schedule and truth follow `knobs` for all."""
        is_quick = strategy is Strategy.OURS_QUICK
        return Knobs.quick(**_DEVICES | self.settings) if is_quick else self.knobs

    @property
    def ours(self) -> list[Strategy]:
        """Those of the strategies that run our service."""
        return [one for one in Strategy if one.is_ours and one in self.strategies]

    @property
    def live_users(self) -> int:
        """The number of users that connect, act and are watched."""
        return min(self.users, LIVE_USERS_MAX)

    @property
    def fault_end_ms(self) -> int:
        """When the cool-down begins. A fault without an end counts for `duration_ms`."""
        if not self.faults:
            return self.warm_up_ms + self.duration_ms
        faults = read_faults(self.faults, self.sites or sites_named(self.faults))
        return max(fault.end_ms or fault.start_ms + self.duration_ms for fault in faults)

    @property
    def end_ms(self) -> int:
        """The length of a run."""
        return self.fault_end_ms + self.cool_down_ms

    def check(self) -> Experiment:
        """Validate the parameters that no topology constrains, and return the experiment.

        Raises:
            ConfigError: Names the parameter, its value and the violated constraint.
        """
        drift_ms = self.knobs.check().drift_ms_max
        for strategy in self.ours:
            self.knobs_of(strategy).check()
        _within("users", self.users, 1, USERS_MAX)
        _within("repeat", self.repeat, 1, _REPEAT_MAX)
        _within("trace_speed", self.trace_speed, 1, _TRACE_SPEED_MAX)
        _within("actions", self.actions, 0, _ACTIONS_MAX)
        for name in ("loss", "moves", "crashes", "second_devices"):
            _within(name, getattr(self, name), 0, 1)
        if self.moves + self.crashes > 1:
            raise ConfigError("moves", self.moves, "together with crashes, must be at most 1")
        if not 0 <= self.skew_ms <= drift_ms:
            raise ConfigError(
                "skew", f"{self.skew_ms}ms", f"must be from 0 to drift_ms_max = {drift_ms}ms"
            )
        for name in ("warm_up", "duration", "period", "down_after", "fresh", "ghost_limit"):
            _span(name, getattr(self, f"{name}_ms"), _SPAN_MS_MIN)
        _span("delay", self.delay_ms, 1)
        _span("notice", self.notice_ms[0], 1)
        _span("notice", self.notice_ms[1], self.notice_ms[0])
        _span("cool_down", self.cool_down_ms, 2 * self.fresh_ms)
        for ttl_ms in self.ttl_ms:
            _span("ttl", ttl_ms, _SPAN_MS_MIN)
        if not (self.strategies or self.systems):
            raise ConfigError("strategies", "[]", "must name at least one strategy")
        if self.arguments and not any(map(StrategyFile.parse, self.strategies)):
            constraint = "must go to a strategy from a file; add --strategies FILE.py"
            raise ConfigError("arguments", "; ".join(self.arguments), constraint)
        if self.systems and self.on is Target.RAY:
            raise ConfigError("on", self.on.value, "must be hosts or sim beside a real system")
        if Strategy.TTL in self.strategies and not self.ttl_ms:
            raise ConfigError("ttl", "[]", "must name at least one duration")
        return self


def _within(name: str, value: float, least: float, most: float) -> None:
    if not least <= value <= most:
        raise ConfigError(name, value, f"must be from {least:,} to {most:,}")


def _span(name: str, span_ms: int, least_ms: int) -> None:
    if not least_ms <= span_ms <= _SPAN_MS_MAX:
        raise ConfigError(name, f"{span_ms}ms", f"must be from {least_ms}ms to 24h")
