"""Times each feature through each interface against `presence serve`, at two sizes.

A small server has 20 users, and a large one 1,000, which is ten times a usual list or room. All are
in one room, and in pairs in further rooms. Each figure is for one item, such as a user of a list or
a change, and is the least of three rounds. A wait for changes is that for the last one.

The large size is compared with the small one, so work that grows faster than its input misses its
aim. So does an interface whose caller and server together need four times the median of the
feature. The command line is exempt from that, since each call starts Python. The last table repeats
the figures that have missed.
"""

import asyncio
import contextlib
import itertools
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

import msgspec

from benchmarks.bench_triggers import App, Wanted
from benchmarks.callers import SCRIPTS, Caller, Scene
from benchmarks.crowd import Crowd, frames_of
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.core.session.typists import typing_message
from presence_actors.core.vocabulary import ClientMessage, Patch, Set, Speak
from presence_actors.lab.bench.figures import Figure, grid_of
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.programs import child_process, require_program
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import running_serve

_HALL: Final = "room:hall"
_USERS: Final = (20, 1_000)
_CHANGES: Final = (20, 20)
#: Changes come this far apart, so that each has a frame of its own.
_PAUSE_S: Final = 0.008
_GROWTH_MAX, _DEARNESS_MAX = 2, 4
_FLAGS: Final = ("--limit=all=off", "--knob=auto_away=1d")


class Feature(NamedTuple):
    """The items at each size, and what other users do meanwhile, by the number of the round."""

    items: tuple[int, int]
    change: Callable[[int], ClientMessage] | None = None


def _status(turn: int) -> Set:
    return Set(status=("online", "away")[turn % 2])


#: `callers.py` and `callers.mjs` have the scripts. The limits of a connection cap some sizes.
FEATURES: Final = {
    "connect": Feature((2, 20)),
    "watch a list": Feature(_USERS),
    "status change": Feature(_CHANGES, _status),
    "join rooms": Feature((4, 90)),
    "room snapshot": Feature(_USERS),
    "read rooms": Feature((10, 500)),
    "room count": Feature(_USERS),
    "room diff": Feature(_CHANGES, lambda turn: Patch(topic=_HALL, meta={"turn": turn})),
    "send messages": Feature((4, 80)),
    "get messages": Feature(_CHANGES, lambda turn: Speak(topic=_HALL, event="note", payload=turn)),
    "typing": Feature(_CHANGES, lambda _: typing_message(_HALL, is_typing=True)),
    "intents": Feature((2, 20)),
    "activities": Feature((1, 4)),
    "blocks": Feature(_USERS),
    "list online users": Feature(_USERS),
    "list rooms": Feature((10, 500)),
    "triggers": Feature((2, 20)),
    "sign tokens": Feature(_USERS),
    "read webhooks": Feature(_USERS),
}


class Cost(NamedTuple):
    """Microseconds for each item."""

    caller: float
    server: float
    wait: float


class Others(Crowd):
    """The users whom the callers see."""

    def __init__(self) -> None:
        super().__init__()
        self._turns = {name: itertools.count(1) for name in FEATURES}

    async def change(self, *, feature: str, count: int, pause_s: float = _PAUSE_S) -> float:
        """Let the first users act in turn. Return the monotonic time at which the last did."""
        change = FEATURES[feature].change
        assert change is not None
        frames, sent = frames_of(change(next(self._turns[feature]))), 0.0
        for client in self._clients[:count]:
            await asyncio.sleep(pause_s)
            sent = time.monotonic()
            client.socket.send(frames)
        return sent


class NodeCaller(contextlib.ExitStack):
    """Runs `callers.mjs`, and takes the commands of an `OwnProcess` with a `Caller`."""

    def __init__(self) -> None:
        super().__init__()
        command = [require_program("node"), str(Path(__file__).with_name("callers.mjs"))]
        self._process = self.enter_context(child_process(command))

    def __call__(self, command: str, **arguments: Any) -> Any:  # noqa: ANN401  # varies by command
        """Run a command, and return its result."""
        self.start(command, **arguments)
        return self.finish()

    def start(self, command: str, **arguments: Any) -> None:  # noqa: ANN401  # varies by command
        """Start a command."""
        assert self._process.stdin is not None
        self._process.stdin.write(msgspec.json.encode([command, arguments]) + b"\n")
        self._process.stdin.flush()

    def finish(self) -> Any:  # noqa: ANN401  # varies by command
        """Return the result of the running command, or raise `InvalidRun`."""
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline()):
            raise InvalidRun("the caller in Node.js has failed")
        return json.loads(line)


class _Stage(contextlib.ExitStack):
    """A server with its users, at the small size 0 or the large size 1.

    Triggers need a webhook. A long `debounce` keeps those of statuses out of the other figures.
    """

    def __init__(self, context: RunContext, size: int, *, debounce: str) -> None:
        super().__init__()
        (folder := context.folder / f"{size}-{debounce}").mkdir()
        self._size, self.users, self._names = size, _USERS[size], itertools.count()
        with contextlib.ExitStack() as stack:
            self.app = stack.enter_context(OwnProcess(App, "app"))
            flags = (*_FLAGS, f"--knob=webhook_debounce={debounce}")
            serving = running_serve(folder, None, *flags, webhook=self.app("listen"))
            running = stack.enter_context(serving)
            self.server, self.url = Processes(running.process_ids), f"127.0.0.1:{running.ports[0]}"
            self.others = stack.enter_context(OwnProcess(Others, "users"))
            self.others("open", port=running.ports[0], count=self.users, at_once=50)
            self.others("enter", rooms=self.users // 2, hall="hall")
            self.others("keep_alive")
            self.push(stack.pop_all())

    def play(self, caller: OwnProcess | NodeCaller, interface: str, name: str) -> Cost:
        """Measure one round."""
        count = FEATURES[name].items[self._size]
        scene = Scene.of(self.url, f"caller-{next(self._names)}", self.users, count)
        caller("prepare", interface=interface, feature=name, scene=scene)
        self.server.start()
        caller.start("measure")
        changed = self.others("change", feature=name, count=count) if FEATURES[name].change else 0
        cpu_s, began, ended = caller.finish()
        wait_s = ended - changed if changed else (ended - began) / count
        cost = Cost(cpu_s * 1e6 / count, self.server.used().per(count), wait_s * 1e6)
        caller("end")
        return cost


def _growth(row: str, count: int, small: Cost, large: Cost) -> Iterator[Figure]:
    for part, value, baseline in zip(Cost._fields, large, small, strict=True):
        aim = None if part == "wait" else _GROWTH_MAX
        yield Figure(f"{row}: {part}", count, value, "µs", baseline, "small", aim=aim)


def features(context: RunContext) -> Iterator[Figure]:
    """Play every script at both sizes."""
    costs: dict[tuple[str, str], list[Cost]] = {}
    with OwnProcess(Caller, "caller") as python, NodeCaller() as node:
        callers: dict[tuple[str, str], OwnProcess | NodeCaller] = {}
        for caller, scripts in ((python, SCRIPTS), (node, node("scripts"))):
            callers |= {(name, one): caller for one in scripts for name in scripts[one]}
        rows = [row for row in callers if context.options.case in ", ".join(row)]
        rows.sort(key=lambda row: [*FEATURES].index(row[0]))
        # The large size is first, and so warms the callers up.
        for size in (0,) if context.options.quick else (1, 0):
            with _Stage(context, size, debounce="10m") as stage:
                for name, interface in rows:
                    context.step(f"{stage.users:,} users: {name}, {interface}")
                    rounds = [
                        stage.play(callers[name, interface], interface, name)
                        for _ in range(1 if context.options.quick else 3)
                    ]
                    least = Cost(*map(min, zip(*rounds, strict=True)))
                    costs.setdefault((name, interface), []).append(least)
    both = {row: large.caller + large.server for row, (large, *_) in costs.items()}
    for (name, interface), found in costs.items():
        row, count = f"{name}, {interface}", FEATURES[name].items[len(found) - 1]
        yield from _growth(row, count, found[-1], found[0])
        usual = median(cost for (other, _), cost in both.items() if other == name)
        aim = None if interface == "command line" else _DEARNESS_MAX
        yield Figure(f"{row}: both", count, both[name, interface], "µs", usual, "median", aim=aim)


def _posted(context: RunContext, size: int) -> dict[str, Cost]:
    with _Stage(context, size, debounce="1ms") as stage:
        app, count, receiver = stage.app, stage.users, Processes([stage.app.process_id])

        def cost_of(report: str, cause: Callable[[], float]) -> Cost:
            receiver.start()
            stage.server.start()
            due = cause()
            wait_s = app("until", report=report, count=count) - due
            return Cost(receiver.used().per(count), stage.server.used().per(count), wait_s * 1e6)

        app("until", report="online", count=count)
        change = {"feature": "status change", "count": count, "pause_s": 0}
        costs = {"status change": cost_of("away", lambda: stage.others("change", **change))}
        wanted, after_s = [Wanted(f"seat-{n}", f"absent-{n}", None) for n in range(count)], 5
        due = time.monotonic() + after_s  # Of the first one.
        app("arm", url=f"http://{stage.url}", key=None, triggers=wanted, after_s=after_s)
        return costs | {"triggers": cost_of("gone", lambda: due)}


def webhooks(context: RunContext) -> Iterator[Figure]:
    """Let all users change at once, and as many triggers fire. The caller is the receiver."""
    small = _posted(context, 0)
    large = small if context.options.quick else _posted(context, 1)
    for name, cost in large.items():
        yield from _growth(f"{name}, webhooks", _USERS[large is not small], small[name], cost)


if __name__ == "__main__":
    runner = Runner("Each item", [features, webhooks], quick="one round at the small size")
    runner.add_argument("--case", default="", metavar="WORDS", help="only the matching features")
    if missed := [figure for figure in runner.run() if figure.met is False]:
        print(grid_of("Missed", missed).as_markdown())
