"""Plays a schedule in real time on a testbed, and records what the watchers show.

Three tasks keep to the schedule side by side: the users' actions, the faults, and the samples of
the traffic. A failure of the player or of a process ends the run with an error. Otherwise the judge
would count its effects against the service.
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.losses import Strays
from presence_actors.lab.experiments.ours import Recorder
from presence_actors.lab.experiments.schedule import (
    PLAYING,
    TRAFFIC_STEP_MS,
    Action,
    FellBehind,
    History,
    Progress,
    Schedule,
    SiteFault,
    Status,
    Verb,
)


class Testbed(Protocol):
    """Running sites, and the means to impair them. All calls block."""

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Make exactly these faults active."""
        ...

    def fault_hits(self) -> int:
        """Return the number of frames, packets, connections or machines that faults have hit."""
        ...

    def bytes_between_sites(self) -> int:
        """Return the bytes that sites have sent to each other so far."""
        ...


class Stage(NamedTuple):
    """What the player offers to the users of a system."""

    schedule: Schedule
    recorder: Recorder
    now_ms: Callable[[], int]
    #: Ends the run with an error, from a callback.
    fail: Callable[[Exception], None]


class Users(Protocol):
    """The devices and the watchers of one system."""

    #: What the system says that it is.
    version: str
    #: Whether to judge a system that never shows the initial users. Otherwise that is an error.
    may_start_wrong: bool
    #: Whether it tells the recorder which devices are served.
    reports_service: bool

    def connected(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Start the watchers, and end all on exit."""
        ...

    async def do(self, action: Action) -> None:
        """Carry out an action, without waiting for the system."""
        ...

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Take note of the active faults, before the testbed does."""
        ...

    async def finish(self) -> int:
        """Return the hits of faults on devices, or raise if the recording cannot be trusted."""
        ...


#: A run fails if an action, a fault or the recording is later than this.
_LATE_MS_MAX: Final = 1_000
#: The wait for the initial users, and the same if the run may start without them.
_CONNECT_SECONDS: Final = 60.0
_START_ANYWAY_SECONDS: Final = 15.0
#: The set-up ends with this pause, so that its traffic does not count as steady traffic.
_SETTLE_SECONDS: Final = 1.0
_TICK_MS: Final = 100


class Player:
    """Plays one schedule once."""

    def __init__(
        self,
        schedule: Schedule,
        testbed: Testbed,
        users: Callable[[Stage], Users],
        progress: Progress,
        strategy: Strategy | None = None,
    ) -> None:
        self._schedule = schedule
        self._testbed = testbed
        self._progress = progress
        self._recorder = Recorder(schedule, strategy)
        self._strays = Strays(schedule)
        self._traffic = [(0, 0)]
        #: Errors from callbacks, which the next tick raises.
        self._errors: list[Exception] = []
        #: Time 0, by the monotonic clock.
        self._began = time.monotonic()
        self._users = users(Stage(schedule, self._recorder, self._now_ms, self._errors.append))

    def play(self) -> History:
        """Connect the initial users, play the schedule, and disconnect. Needs the main thread.

        Raises:
            Unavailable: The run failed for a reason other than the schedule's faults.
        """
        try:
            with self._sigterm_deferred():
                return asyncio.run(self._play())
        except Unavailable as error:
            kind = FellBehind if isinstance(error, FellBehind) else Unavailable
            raise kind(what=f"the run has no result: {error}", where="") from error

    @contextlib.contextmanager
    def _sigterm_deferred(self) -> Iterator[None]:
        """End the run before SIGTERM takes effect. A handler must not raise inside a task."""
        terminated = Unavailable(what="it was terminated", where="")
        handler = signal.signal(signal.SIGTERM, lambda *_: self._errors.append(terminated))
        try:
            yield
        finally:
            signal.signal(signal.SIGTERM, handler)
            if terminated in self._errors:
                signal.raise_signal(signal.SIGTERM)

    async def _play(self) -> History:
        async with self._users.connected():
            for user, site in enumerate(self._schedule.initial):
                if site is not None:
                    await self._users.do(Action(0, user, Verb.SIGN_IN, site, Status.ONLINE))
                    await asyncio.sleep(0)
            await self._wait_for_initial_state()
            self._began = time.monotonic()
            self._recorder.start()
            await self._run_tasks()
            beliefs = [one for one in self._recorder.beliefs if one.at_ms <= self._schedule.end_ms]
            service = self._recorder.service.copy()
            hits = await self._users.finish()
            hits += await asyncio.to_thread(self._testbed.fault_hits)
            return History(
                beliefs=beliefs,
                traffic=self._traffic,
                fault_hits=hits,
                version=self._users.version,
                service=service if self._users.reports_service else None,
                stranded=tuple(self._strays.stranded),
            )

    async def _run_tasks(self) -> None:
        steps = self._tick(), self._act(), self._impair(), self._sample()
        tasks = [asyncio.create_task(step) for step in steps]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _wait_for_initial_state(self) -> None:
        may_be_wrong = self._users.may_start_wrong
        wrong_at = time.monotonic()
        deadline = wrong_at + (_START_ANYWAY_SECONDS if may_be_wrong else _CONNECT_SECONDS)
        while time.monotonic() < deadline:
            self._raise_errors()
            if not self._recorder.shows_initial:
                wrong_at = time.monotonic()
            elif time.monotonic() >= wrong_at + _SETTLE_SECONDS:
                return
            self._progress("connecting users", 0)
            await asyncio.sleep(_TICK_MS / 1_000)
        if not may_be_wrong:
            what = f"the sites did not show the initial users within {_CONNECT_SECONDS:g} s"
            raise Unavailable(what=what, where="")

    # --- the tasks ------------------------------------------------------------------------------

    async def _tick(self) -> None:
        """Move the strays, report the progress, and notice a stall between two actions."""
        end_ms = self._schedule.end_ms
        for at_ms in (*range(0, end_ms, _TICK_MS), end_ms):
            await self._sleep_until(at_ms)
            self._require_on_time(at_ms)
            self._raise_errors()
            for move in self._strays.take_moves(at_ms, self._recorder.serving):
                await self._users.do(move)
            self._progress(PLAYING, at_ms / end_ms)

    async def _act(self) -> None:
        for action in self._schedule.actions:
            await self._sleep_until(action.at_ms)
            self._strays.note(action)
            await self._users.do(action)
            self._require_on_time(action.at_ms)

    async def _impair(self) -> None:
        faults = self._schedule.faults
        times = {at for one in faults for at in (one.start_ms, one.end_ms) if at is not None}
        for at_ms in sorted(times):
            await self._sleep_until(at_ms)
            active = [fault for fault in faults if fault.holds_at(at_ms)]
            self._users.set_faults(active)
            await asyncio.to_thread(self._testbed.set_faults, active)
            self._require_on_time(at_ms)

    async def _sample(self) -> None:
        """Sample the traffic. A slow sample skips its steps."""
        sent_before = await asyncio.to_thread(self._testbed.bytes_between_sites)
        at_ms, end_ms = 0, self._schedule.end_ms
        while at_ms < end_ms:
            await self._sleep_until((at_ms // TRAFFIC_STEP_MS + 1) * TRAFFIC_STEP_MS)
            sent = await asyncio.to_thread(self._testbed.bytes_between_sites)
            at_ms = min(self._now_ms(), end_ms)
            self._traffic.append((at_ms, sent - sent_before))

    def _raise_errors(self) -> None:
        if self._errors:
            raise self._errors[0]

    # --- time -----------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return round((time.monotonic() - self._began) * 1_000)

    async def _sleep_until(self, at_ms: int) -> None:
        await asyncio.sleep(self._began + at_ms / 1_000 - time.monotonic())

    def _require_on_time(self, at_ms: int) -> None:
        late_ms = self._now_ms() - at_ms
        if late_ms > _LATE_MS_MAX:
            raise FellBehind(
                what=f"it fell {late_ms / 1_000:.1f} s behind its schedule at {at_ms / 1_000:.1f} "
                "s; free this machine's processors, or use fewer users, actions or sites",
                where="",
            )
