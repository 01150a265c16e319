"""Measures what triggers cost while they are armed, when they are set, and when they fire.

`day` plays the day of `presence bench` against two `presence serve` at once, one of them with
triggers. Each that fires is one more webhook. `growth` compares a server with one that has a tenth
of the users, so linear work has a ratio of 10.

In `burst`, 5,000 users sign off over 10 s, and their triggers fall due at one moment. The run fails
unless exactly those are posted, each once, and no watcher gets a mark. Two cores have little to
spare for it, so run it on an idle machine.
"""

import asyncio
import contextlib
import os
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from aiohttp import web
from msgspec import UNSET

from benchmarks import bench_webhooks
from benchmarks.crowd import Crowd
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.backend import AsyncBackend
from presence_actors.lab.bench.day_schedule import Schedule
from presence_actors.lab.bench.day_together import measure_together
from presence_actors.lab.bench.figures import Figure, medians_of
from presence_actors.lab.bench.meters import Meter
from presence_actors.lab.bench.plan import DayPlan
from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.systems import DaySystem, Running, running_serve
from presence_actors.lab.clusters import scratch_cluster

_ONLINE, _GONE = "online", "gone"
_CALLS_AT_ONCE: Final = 500
#: The triggers of one command, which must end within the patience of `OwnProcess`.
_PER_COMMAND: Final = 5_000
_USERS_PER_ROOM: Final = 5
_TRIGGERS_PER_USER: Final = 10
#: The users of a burst leave over this many seconds, and later ones have a shorter `after`.
#: Thousands of goodbyes in one instant would cause a mark before any trigger is due.
_WAVES: Final = 10
#: The `after` of the triggers outside the day. The default would only lengthen the run.
_SHORT_AFTER_S: Final = 5.0
#: Connecting and setting can take so long that the day's users would turn `away` by themselves.
_NEVER_IDLE: Final = "--knob=auto_away=1d"


class Wanted(NamedTuple):
    """A trigger that the app sets."""

    id: str
    user: str | None
    room: str | None


class App(bench_webhooks.App):
    """A backend that also sets triggers, and counts the webhooks of each."""

    def __init__(self) -> None:
        super().__init__()
        self._posted: Counter[str] = Counter()

    async def arm(
        self, *, url: str, key: bytes | None, triggers: list[Wanted], after_s: float
    ) -> None:
        """Set triggers, and return once all are saved."""
        waiting = iter(triggers)

        async def set_in_turn() -> None:
            for one in waiting:
                user, room = one.user or UNSET, one.room or UNSET
                await backend.when_gone(one.id, user=user, room=room, after_s=after_s)

        async with AsyncBackend(url, key=key or UNSET, timeout_s=60) as backend:
            await asyncio.gather(*(set_in_turn() for _ in range(_CALLS_AT_ONCE)))

    async def posted(self) -> Counter[str]:
        """Return how often each trigger has been posted."""
        return self._posted

    async def _take(self, request: web.BaseRequest) -> web.Response:
        event = msgspec.json.decode(await request.read())
        if event["type"] != "presence.gone":
            return await super()._take(request)
        self._posted[event["data"]["id"]] += 1
        self._counts[_GONE], self._last_at = len(self._posted), time.monotonic()
        return web.Response(status=204)


def _arm(
    app: OwnProcess,
    port: int,
    triggers: list[Wanted],
    *,
    key: bytes | None = None,
    after_s: float = _SHORT_AFTER_S,
) -> None:
    for start in range(0, len(triggers), _PER_COMMAND):
        some = triggers[start : start + _PER_COMMAND]
        app("arm", url=f"http://127.0.0.1:{port}", key=key, triggers=some, after_s=after_s)


def _await(app: OwnProcess, report: str, count: int) -> None:
    """Wait for this many webhooks of one kind, for as long as they keep coming."""
    for part in (*range(_PER_COMMAND, count, _PER_COMMAND), count):
        app("until", report=report, count=part)


def _require_posted_once(posted: Counter[str], expected: Iterable[Wanted]) -> None:
    if posted != (once := Counter(one.id for one in expected)):
        lacking, wrong = len(once.keys() - posted), len(posted.keys() - once)
        raise InvalidRun(
            f"{lacking:,} triggers were not posted, {wrong:,} were posted wrongly, "
            f"and {posted.total() - len(posted):,} posts were repeats"
        )


def _of_user(user: str, rooms: Iterable[str | None]) -> list[Wanted]:
    return [Wanted(f"{user}-{number}", user, room) for number, room in enumerate(rooms)]


def _of_rooms(rooms: Iterable[str]) -> list[Wanted]:
    return [Wanted(f"empty-{number}", None, room) for number, room in enumerate(rooms)]


class _DayService:
    """A `presence serve` for the day, which reports to an app of its own."""

    def __init__(self, title: str, app: OwnProcess) -> None:
        self.app, self.port, self.key = app, 0, b""
        self.system = DaySystem(name=title, title=title, setup="", run=self._run)

    @contextlib.contextmanager
    def _run(self, folder: Path, key: bytes, _nodes: int) -> Iterator[Running]:
        with running_serve(folder, key, _NEVER_IDLE, webhook=self.app("listen")) as running:
            self.port, self.key = running.ports[0], key
            yield running


def day(context: RunContext) -> Iterator[Figure]:
    """Play the day against two services at once. In one, each user and room has triggers."""
    plan = DayPlan(users=19_000, nodes=1, warm_up_s=30, seconds=75)
    if context.options.quick:
        plan = DayPlan(users=300, nodes=1, seconds=4, dropped_share=0)
    counts: list[Figure] = []

    @contextlib.contextmanager
    def with_triggers(schedule: Schedule) -> Iterator[None]:
        rooms = [[one.removeprefix("room:") for one in its.rooms] for its in schedule.sessions]
        own = [
            _of_user(f"u{schedule.sessions[at].user}", [None, *rooms[at]])
            for at in range(plan.users)
        ]
        triggers = [one for its in own for one in its]
        triggers += _of_rooms(sorted({one for its in rooms for one in its}))
        context.step(f"setting {len(triggers):,} triggers")
        _arm(armed.app, armed.port, triggers, key=armed.key, after_s=context.options.after)
        for service in (armed, plain):
            _await(service.app, _ONLINE, plan.users)
        yield
        events = (*schedule.warm_up.events, *schedule.day.events)
        ended = {one.session for one in events if one.action in ("bye", "drop")}
        may_fire = {one.id for at in ended if at < plan.users for one in own[at]}
        posted = armed.app("posted")
        if wrong := posted.keys() - may_fire:
            raise InvalidRun(f"{len(wrong):,} triggers were posted although nobody had left")
        counts.append(Figure("day: triggers that fired", 1, len(posted), ""))
        counts.append(Figure("day: armed at its end", 1, len(triggers) - len(posted), ""))

    with OwnProcess(App, "app") as one, OwnProcess(App, "app") as other:
        armed, plain = _DayService("with triggers", one), _DayService("without", other)
        systems = [armed.system, plain.system]
        found = measure_together(systems, plan, 0, context.step, with_triggers)
    for figure in medians_of(*found):
        if figure.name.startswith(("CPU of", "Memory", "Marks")):
            aim = 1.05 if figure.name.startswith("CPU") else None
            yield msgspec.structs.replace(figure, yardstick="without triggers", aim=aim)
    yield from counts


def burst(context: RunContext) -> Iterator[Figure]:
    """Let many triggers of two nodes fall due at one moment. One node alone would never doubt."""
    users, leaving = (1_000, 300) if context.options.quick else (19_000, 5_000)
    tickets = users // _USERS_PER_ROOM
    with contextlib.ExitStack() as stack:
        app = stack.enter_context(OwnProcess(App, "app"))
        running = scratch_cluster(
            nodes=2, webhook=app("listen"), webhook_key=os.urandom(16).hex().encode()
        )
        cluster = stack.enter_context(running).cluster
        urls, port, knobs = [*cluster.gateway_urls], cluster.config.port, cluster.config.knobs
        cluster.disconnect()  # Otherwise Ray's threads would take CPU.
        crowds = [stack.enter_context(OwnProcess(Crowd, "crowd")) for _ in range(2)]

        context.step(f"connecting {users:,} users")
        firing: list[Wanted] = []
        staying = _of_rooms(f"ticket-{number}" for number in range(tickets))
        for index, crowd in enumerate(crowds):
            crowd("keep_alive")
            crowd("open", port=port + index, count=users // 2, at_once=50, prefix=f"node{index}")
            crowd("enter", rooms=tickets, hall="hall")
            for number in range(users // 2):
                its = _of_user(
                    f"node{index}-{number}", [f"ticket-{number % tickets}", "hall", None]
                )
                if index == 0 and number < leaving:
                    firing.append(its[0])
                else:
                    staying += its
        _await(app, _ONLINE, users)
        armed = len(firing) + len(staying)
        context.step(f"setting {armed:,} triggers")
        _arm(app, port, staying)
        for wave in range(_WAVES):
            its = firing[wave * leaving // _WAVES : (wave + 1) * leaving // _WAVES]
            _arm(app, port, its, after_s=_SHORT_AFTER_S + _WAVES - wave)

        context.step(f"{leaving:,} users leave")
        app("watch", urls=urls)
        left_at = time.monotonic()
        for wave in range(_WAVES):
            time.sleep(max(0, left_at + wave - time.monotonic()))
            crowds[0]("sign_off", count=leaving // _WAVES)
        _await(app, _GONE, leaving)
        late_s = time.monotonic() - left_at - _SHORT_AFTER_S - _WAVES
        time.sleep(2 * knobs.unreachable_after_ms / 1_000)
        marks, posted = app("marks"), app("posted")
    yield Figure(f"{leaving:,} of {armed:,} fire: the last is late by", 1, late_s, "s")
    yield Figure("marks meanwhile", len(marks), sum(marks), "", aim=0)
    _require_posted_once(posted, firing)
    if any(marks):
        raise InvalidRun(f"no watcher should get a mark, but those at the two gateways got {marks}")


def growth(context: RunContext) -> Iterator[Figure]:
    """Set and fire many triggers in a new server, and a tenth of them in another."""
    most = 1_000 if context.options.quick else 50_000
    for shape, is_hall in (("in small rooms", False), ("in one room", True)):
        used = []
        for count in (most, most // 10):
            context.step(f"{count:,} triggers {shape}")
            folder = Path(tempfile.mkdtemp(dir=context.folder))
            used.append(_set_and_fire(folder, count, is_hall=is_hall))
        for verb, many_s, few_s in zip(("set", "fire"), *used, strict=True):
            yield Figure(f"CPU to {verb} {most:,} {shape}", 1, many_s, "s", few_s, "a tenth", 15)


def _set_and_fire(folder: Path, count: int, *, is_hall: bool) -> tuple[float, float]:
    """Return the server's CPU seconds for setting triggers, and for the leaves that fire them."""
    users = count // _TRIGGERS_PER_USER
    rooms = users // _USERS_PER_ROOM
    triggers: list[Wanted] = []
    for number in range(users):
        room = "hall" if is_hall else f"ticket-{number % rooms}"
        triggers += _of_user(f"user-{number}", [room] * _TRIGGERS_PER_USER)
    with (
        OwnProcess(App, "app") as app,
        running_serve(folder, None, webhook=app("listen")) as running,
        OwnProcess(Crowd, "crowd") as crowd,
    ):
        crowd("keep_alive")
        crowd("open", port=running.ports[0], count=users, at_once=50)
        crowd("enter", rooms=rooms, hall="hall")
        _await(app, _ONLINE, users)
        meter = Meter(running)
        _arm(app, running.ports[0], triggers)
        setting, _ = meter.used()
        meter.start()
        crowd("sign_off", count=users)
        _await(app, _GONE, count)
        firing, _ = meter.used()
        _require_posted_once(app("posted"), triggers)
    return setting.cpu_s, firing.cpu_s


if __name__ == "__main__":
    runner = Runner("Triggers", [day, burst, growth], quick="at most 1,000 users")
    about = "the `after` of the day's triggers; with 3600, none fires"
    runner.add_argument("--after", type=float, default=15, metavar="SECONDS", help=about)
    runner.run()
