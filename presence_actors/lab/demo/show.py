"""Runs the demo: starts zones and users, and causes the faults of its script or of the visitor.

The display is fed by one ordinary watching client per zone, so it shows what any user there would
see. Only the header uses the operator's inspections.
"""

import asyncio
import contextlib
import signal
import threading
import time
import webbrowser
from collections import Counter
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Final, Literal, Self

import msgspec
from rich.console import Console

from presence_actors.actors.local.state_folder import states_folder
from presence_actors.client import (
    Event,
    EventStream,
    Join,
    Leave,
    PresenceClient,
    Status,
    Update,
    connect,
)
from presence_actors.config import Knobs
from presence_actors.core.vocabulary import UserStatus
from presence_actors.errors import Unavailable
from presence_actors.lab.demo.caption import Caption, Recovery, Situation, caption_of
from presence_actors.lab.demo.crowd import Crowd
from presence_actors.lab.demo.screen import (
    Frame,
    PlainScreen,
    Scene,
    Screen,
    TableScreen,
    people_table,
)
from presence_actors.lab.demo.script import ROOMS, cues, homes, names
from presence_actors.lab.demo.site import Button, PageState, Site
from presence_actors.lab.demo.zones import GATEWAYS, Zones, ZoneSummary, running_zones

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


#: Shorter timeouts than in production, so that a minute shows what would otherwise take an hour.
KNOBS: Final = Knobs(
    heartbeat_ms=2_000,
    client_lease_ms=6_000,
    grace_connection_ms=4_000,
    grace_gateway_ms=8_000,
    reconnect_jitter_ms=2_000,
    reconnect_ms_max=5_000,
)
_WATCHER: Final = "dev:the-audience"
_MANUAL_FAULT: Final = "the fault that you injected holds until you run: presence heal"
_FRAME_S: Final = 0.125
_SUMMARY_S: Final = 1.0
_CLOSE_S: Final = 5.0
#: A shorter demo has no time for the partition and the gateway kill.
_FAULTS_FOR_S_MIN: Final = 15.0
#: For an endless demo: the start and duration of the partition, and the time of the gateway kill.
_FAULT_TIMES_S: Final = (15.0, 12.0, 40.0)
#: The same for a demo of fixed duration, as fractions of that duration.
_FAULT_FRACTIONS: Final = (0.2, 0.3, 0.65)
#: How long missed changes may still arrive after the zones regain contact.
_CATCH_UP_S: Final = 1.0
_LOSS_S: Final = 3.0
_RETURN_S: Final = 15.0
_POLL_S: Final = 0.05


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The options of one demo run."""

    #: The duration, or None to run until interrupted.
    for_s: float | None
    people: int
    zones: int
    port: int
    seed: int
    #: Whether to draw a live table instead of plain lines.
    table: bool
    #: Whether to partition and heal the zones, then kill a gateway.
    drama: bool
    #: Whether to open the page in a browser.
    opens: bool = False

    @property
    def fault_times_s(self) -> tuple[float, float, float] | None:
        """The start and duration of the partition and the time of the gateway kill, if any."""
        if not self.drama:
            return None
        if self.for_s is None:
            return _FAULT_TIMES_S
        if self.for_s <= _FAULTS_FOR_S_MIN:
            return None
        partition, span, kill = (part * self.for_s for part in _FAULT_FRACTIONS)
        return partition, span, kill


def run(plan: Plan, console: Console) -> None:
    """Run the demo. No process is left running, however the demo ends.

    Raises:
        PresenceError: A cluster could not start, or failed during the demo.
    """
    with Interruption() as end:
        with contextlib.ExitStack() as running:
            site = Site(plan.port + plan.zones * GATEWAYS)
            running.callback(site.close)
            try:
                zones = _start(plan, site, console, end, running)
            except KeyboardInterrupt:
                console.print("interrupted during startup")
                return
            end.listen()
            show = Show(plan, zones, console, site.url)
            asyncio.run(show.run(site, end))
        console.print(*people_table(show.scenes, show.homes, console.width), sep="\n")
        console.print(show.summary, soft_wrap=not console.is_terminal)


def _start(
    plan: Plan, site: Site, console: Console, end: Interruption, running: contextlib.ExitStack
) -> Zones:
    with console.status("Starting Ray") as line:

        def progress(stage: str) -> None:
            end.stop_here()
            line.update(f"Waiting for {stage}")

        zones = running_zones(
            plan.zones,
            states=states_folder(),
            port=plan.port,
            knobs=KNOBS,
            origins=site.origins,
            progress=progress,
        )
        return running.enter_context(zones)


class Show:
    """Runs one demo on zones that are already started."""

    def __init__(self, plan: Plan, zones: Zones, console: Console, url: str) -> None:
        self._plan = plan
        self._zones = zones
        self._people = names(plan.people)
        self.homes = homes(self._people, zones.names)
        self._screen: Screen = (
            TableScreen(console, url=url, homes=self.homes, for_s=plan.for_s)
            if plan.table
            else PlainScreen(console)
        )
        self.scenes = [Scene(self._people, zone) for zone in zones.names]
        self._crowd = Crowd(
            lambda user: zones.urls[self.homes[user]], knobs=KNOBS, note=self._note, seed=plan.seed
        )
        self._summaries: dict[str, ZoneSummary] = {}
        #: {(zone, whether the user is local to it): number of room changes seen in the zone}
        self._changes: Counter[tuple[str, bool]] = Counter()
        self._started = time.monotonic()
        #: The number of devices and users falsely reported as gone.
        self._false_leaves = 0
        #: Held from a press to the next look at the zones, so that no older look replaces that one.
        self._looking = asyncio.Lock()
        #: Set from the wish for a kill until the zone is whole again.
        self._killing = asyncio.Event()
        self._last: Literal["cut"] | Recovery | None = None
        self._is_automatic = plan.fault_times_s is not None
        self.summary = ""

    async def run(self, site: Site, end: Interruption) -> None:
        """Run until the planned duration is over or the demo is interrupted."""
        ended = asyncio.Event()
        loop = asyncio.get_running_loop()
        # Called from a signal handler. `call_soon_threadsafe` wakes a loop that waits for I/O.
        end.wake(lambda: loop.call_soon_threadsafe(ended.set))
        self._started = time.monotonic()
        self._screen.start()
        try:
            async with site.serving(self.page_state, self.press):
                self._note(f"open {site.url}/ to join, cut and heal (seed {self._plan.seed})")
                if self._plan.opens:
                    # With some browsers, the call returns only when they are closed.
                    threading.Thread(target=webbrowser.open, args=[site.url], daemon=True).start()
                await self._play(ended)
        finally:
            self._screen.stop()
            end.wake(_already_ending)

    async def _play(self, end: asyncio.Event) -> None:
        async with contextlib.AsyncExitStack() as watchers:
            streams = []
            for scene in self.scenes:
                client = connect(self._zones.urls[scene.zone], _WATCHER, device="web", knobs=KNOBS)
                watcher = await watchers.enter_async_context(client)
                streams.append(await self._begin_to_watch(watcher, scene))
            jobs = [
                *map(self._watch, self.scenes, streams, strict=False),
                self._crowd.play(cues(self._plan.seed, self._plan.people)),
                self._draw(),
                self._poll_zones(),
                self._inject_faults(),
                self._kill_when_asked(),
            ]
            tasks = [asyncio.create_task(job) for job in jobs]
            ending = asyncio.create_task(end.wait())
            try:
                # A task that fails ends the demo; a task that finishes does not.
                running = {ending, *tasks}
                until = None if self._plan.for_s is None else self._started + self._plan.for_s
                while not ending.done():
                    left = None if until is None else max(0.0, until - time.monotonic())
                    done, running = await asyncio.wait(
                        running, timeout=left, return_when=asyncio.FIRST_COMPLETED
                    )
                    for task in done:
                        task.result()
                    if not done:
                        break
                self.summary = self._summary()
            finally:
                for task in [*tasks, ending]:
                    task.cancel()
                await asyncio.wait([*tasks, ending], timeout=_CLOSE_S)
                await self._crowd.close()

    # --- the page -------------------------------------------------------------------------------

    def page_state(self) -> PageState:
        """Return what the page shows besides the statuses."""
        return PageState(
            zones=self._zones.urls,
            homes=self.homes,
            caption=self._caption(),
            cuts=self._cuts(),
            buttons=self._buttons(),
            is_automatic=self._is_automatic,
        )

    async def press(self, button: Button) -> None:
        """Do what the visitor asks, and end the automatic faults. A cut that is under way stays."""
        self._is_automatic = False
        if button not in self._buttons():
            return
        self._note(f"the visitor presses {button}")
        if button == "kill":
            self._killing.set()
        elif button != "join":
            await self._look(after=self._zones.cut if button == "cut" else self._zones.heal_all)

    def _buttons(self) -> list[Button]:
        buttons: list[Button] = ["join"]
        if len(self.scenes) > 1:
            buttons.append("heal" if self._cuts() else "cut")
        if not self._killing.is_set():
            buttons.append("kill")
        return buttons

    # --- tasks ----------------------------------------------------------------------------------

    async def _begin_to_watch(self, watcher: PresenceClient, scene: Scene) -> EventStream[Event]:
        for room in ROOMS:
            found = await watcher.observe(room)
            for entry in found.entries.values():
                scene.take_entry(found.topic, entry)
        watch = await watcher.watch(self._people)
        for status in watch.statuses.values():
            scene.take_status(status)
        return watcher.events()

    async def _watch(self, scene: Scene, stream: EventStream[Event]) -> None:
        first = scene is self.scenes[0]
        async for event in stream:
            is_false_leave = self._is_false_leave(event)
            self._false_leaves += is_false_leave
            if isinstance(event, Join | Update | Leave):
                self._changes[scene.zone, self.homes.get(event.user) == scene.zone] += 1
            line = scene.handle(event, self._now_s())
            # For other zones, log only zone-level events. Otherwise user events would appear twice.
            if line is not None and first:
                self._screen.line(line)
            elif line is not None and line.kind in ("lost", "note"):
                self._note(line.text, kind=line.kind)
            if is_false_leave:
                self._note("that report was false", kind="lost")

    def _is_false_leave(self, event: Event) -> bool:
        """Return whether the event reports a connected or reconnecting device or user as gone."""
        match event:
            case Leave(entry=entry):
                return self._crowd.owns_entry(entry.ref)
            case Status(user=user, status=UserStatus.OFFLINE, previous=previous):
                # A mark that comes or goes on a user who was offline already reports no leave.
                return previous is not UserStatus.OFFLINE and self._crowd.is_here(user)
            case _:
                return False

    async def _draw(self) -> None:
        while True:
            self._screen.draw(Frame(self.scenes, self._summaries, self._caption(), self._now_s()))
            await asyncio.sleep(_FRAME_S)

    async def _poll_zones(self) -> None:
        while True:
            with contextlib.suppress(Unavailable):
                await self._look()
            await asyncio.sleep(_SUMMARY_S)

    async def _look(self, *, after: Callable[[], None] | None = None) -> None:
        async with self._looking:
            if after is not None:
                await asyncio.to_thread(after)
            self._summaries = await asyncio.to_thread(self._zones.summaries)
        if self._cuts():
            self._last = "cut"

    async def _inject_faults(self) -> None:
        if self._plan.fault_times_s is None:
            return
        partition_s, span_s, kill_s = self._plan.fault_times_s
        if len(self.scenes) > 1:
            await self._sleep_until(partition_s)
            await self._partition_and_heal(span_s)
        await self._sleep_until(kill_s)
        if self._is_automatic:
            self._killing.set()
        self._is_automatic = False

    async def _partition_and_heal(self, span_s: float) -> None:
        if not await self._has_free_hand():
            return
        names = " and ".join(self._zones.names)
        false_before, changes = self._false_leaves, self._changes.copy()
        self._note(f"zones {names} are partitioned; each keeps serving")
        await asyncio.to_thread(self._zones.cut)
        await asyncio.sleep(span_s)
        made, before_heal = self._changes - changes, self._changes.copy()
        is_held = await asyncio.to_thread(self._zones.has_manual_faults)
        if not self._is_automatic:
            return
        self._note(_MANUAL_FAULT if is_held else f"the links between {names} are restored")
        healed = time.monotonic()
        await asyncio.to_thread(self._zones.heal)
        if is_held:
            return
        in_contact = await _until(lambda: not any(scene.silent for scene in self.scenes), _RETURN_S)
        took_s = time.monotonic() - healed
        await asyncio.sleep(_CATCH_UP_S)
        net = self._changes - before_heal
        own = ", ".join(f"{zone} {made[zone, True]}" for zone in self._zones.names)
        far = ", ".join(f"{zone} {net[zone, False]}" for zone in self._zones.names)
        after = f"back in contact after {took_s:.1f} s" if in_contact else "not all in contact yet"
        self._note(
            f"{after}; room changes during the partition: {own}; net changes delivered after "
            f"the heal: {far}; reported offline: {self._false_leaves - false_before or 'none'}"
        )

    async def _has_free_hand(self) -> bool:
        if self._is_automatic and await asyncio.to_thread(self._zones.has_manual_faults):
            self._note(f"the demo skips its own faults; {_MANUAL_FAULT}")
            self._is_automatic = False
        return self._is_automatic

    async def _kill_when_asked(self) -> None:
        while await self._killing.wait():
            try:
                await self._kill_gateway()
            except (Unavailable, ProcessLookupError) as error:
                self._note(f"the kill has failed: {error}", kind="lost")
            self._killing.clear()

    async def _kill_gateway(self) -> None:
        losses, false_before = self._crowd.losses, self._false_leaves
        where = f" of zone {self._zones.names[0]}" if len(self.scenes) > 1 else ""
        self._note(
            f"{self._zones.victim_with_seats}{where} is killed (kill -9); {self._crowd.active} "
            "devices are online"
        )
        killed = time.monotonic()
        await asyncio.to_thread(self._zones.kill_gateway)
        await _until(lambda: self._crowd.losses > losses, _LOSS_S)
        all_back = await _until(lambda: self._crowd.reconnecting == 0, _RETURN_S)
        back_s = time.monotonic() - killed if all_back else None
        self._last = Recovery(self._crowd.losses - losses, back_s)
        self._note(f"{self._last}; reported offline: {self._false_leaves - false_before or 'none'}")
        await self._look()
        await _until(lambda: self._summaries[self._zones.names[0]].is_whole, None)

    async def _sleep_until(self, at_s: float) -> None:
        await asyncio.sleep(max(0.0, at_s - self._now_s()))

    # --- output ---------------------------------------------------------------------------------

    def _note(self, text: str, *, kind: str = "note") -> None:
        self._screen.line(self.scenes[0].note(text, self._now_s(), kind=kind))

    def _cuts(self) -> list[tuple[str, str]]:
        return sorted({pair for zone in self._summaries.values() for pair in zone.cuts})

    def _caption(self) -> Caption:
        situation = Situation(
            zones=self._zones.names,
            cuts=self._cuts(),
            is_silent=not all(map(_hears_all, self._summaries.values())),
            is_partial=any(scene.silent for scene in self.scenes),
            killed=self._zones.victim if self._killing.is_set() else None,
            last=self._last,
            false_leaves=self._false_leaves,
        )
        return caption_of(situation)

    def _now_s(self) -> float:
        return time.monotonic() - self._started

    def _summary(self) -> str:
        scene, crowd = self.scenes[0], self._crowd
        reasons = ", ".join(f"{reason} {count}" for reason, count in sorted(scene.leaves.items()))
        leaves = f"{scene.leaves.total()} leaves" + (f" ({reasons})" if reasons else "")
        false_leaves = (
            "no false leaves" if not self._false_leaves else f"{self._false_leaves} false leaves"
        )
        failed = f", {crowd.failures} actions failed" if crowd.failures else ""
        return (
            f"summary: {len(self._people)} users, {scene.joins} joins, {leaves}, {scene.updates} "
            f"updates, {crowd.losses} lost connections, {false_leaves}{failed}"
        )


class Interruption:
    """Tracks whether a shutdown was requested by Ctrl-C, by `kill` or by closing the terminal.

    The signal handler sets a flag instead of raising, because Ray does not survive an exception
    while it connects. Running code checks the flag at its next safe point.
    """

    def __init__(self) -> None:
        #: Set by the first signal, and never cleared.
        self.requested = False
        self._wake: Callable[[], object] | None = None
        self._previous_handlers = {number: signal.getsignal(number) for number in _SIGNALS}

    def __enter__(self) -> Self:
        self.listen()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def listen(self) -> None:
        """Install the signal handlers, replacing any that a library has installed."""
        for number in _SIGNALS:
            signal.signal(number, self._on_signal)

    def wake(self, wake: Callable[[], object]) -> None:
        """Call `wake` when a signal arrives, or immediately if one already has."""
        self._wake = wake
        if self.requested:
            wake()

    def stop_here(self) -> None:
        """Mark a point where it is safe to stop.

        Raises:
            KeyboardInterrupt: A shutdown was requested.
        """
        if self.requested:
            raise KeyboardInterrupt

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.requested = True
        if self._wake is not None:
            self._wake()


async def _until(condition: Callable[[], bool], timeout_s: float | None) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not condition():  # noqa: ASYNC110  # a one-off poll over many clients
                await asyncio.sleep(_POLL_S)
    return condition()


def _hears_all(zone: ZoneSummary) -> bool:
    timely = (lag is not None and lag < KNOBS.unreachable_after_ms for lag in zone.lags.values())
    return zone.is_whole and all(timely)


def _already_ending() -> None:
    """Ignore a second Ctrl-C: an incomplete shutdown is worse than a slow one."""
