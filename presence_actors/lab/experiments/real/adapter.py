"""Runs anybody's real system through its adapter, an executable that speaks JSON lines.

`docs/rivals.md` defines the protocol. A system may be as wrong as it likes, and is judged for that.
An adapter that exits, stops answering or breaks the protocol fails the run instead, because the
judge would blame the system for its silence. So does one that the schedule asks for more than it
says that it can do. A run in which this host has starved the system of CPU has no result.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.real.hosts import Hosts
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.experiments.real.outages import Outages
from presence_actors.lab.experiments.real.player import Stage
from presence_actors.lab.experiments.real.starvation import Starvation
from presence_actors.lab.experiments.schedule import (
    Action,
    FellBehind,
    Schedule,
    SiteFault,
    Status,
    StrategyFailed,
)

#: The wait for the first `ready`, the most that a process can ask for instead, and the wait for the
#: answer to a later ping.
_START_SECONDS: Final = 60.0
_START_SECONDS_MAX: Final = 3_600
_ANSWER_SECONDS: Final = 5.0
_PING_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 0.05
_QUOTED_LINES: Final = 8
_QUOTED_CHARACTERS: Final = 200
_NO_SITE: Final = -1
_FLUSH: Final = "does it flush its output?"
_ASK_FOR_TIME: Final = 'if it needs longer, first print {"start_s":300}; and flush each line'
_SHOWN: Final = {status.name.lower().replace("_", "-"): status for status in Status}


class _Line(msgspec.Struct):
    """A line of an adapter: `ready`, what a watcher shows, or whether a device is served."""

    ready: bool = False
    start_s: Annotated[float, msgspec.Meta(gt=0, le=_START_SECONDS_MAX)] | None = None
    version: str = ""
    can: list[str] = []
    site: int = _NO_SITE
    user: int = -1
    shown: str = ""
    why: str = "the adapter gave no reason"
    device: int = 0
    served: bool | None = None


class _Call:
    """One process of the adapter, on a machine."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: Path) -> None:
        self.name, self.process, self._log = name, process, log
        self.is_ready = False
        #: The time that it has asked for, until it is ready.
        self.start_seconds = 0.0
        self.version = ""
        self.can: set[str] = set()

    def failure(self, what: str) -> StrategyFailed:
        """Return an error that quotes the end of standard error."""
        with self._log.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _QUOTED_LINES * _QUOTED_CHARACTERS))
            lines = log.read().decode(errors="replace").splitlines()
        said = [line for line in lines if line.strip()][-_QUOTED_LINES:]
        return StrategyFailed(f"the adapter's `{self.name}` {what}", said)

    def send(self, **fields: object) -> None:
        if self.process.stdin and not self.process.stdin.is_closing():
            self.process.stdin.write(msgspec.json.encode(fields) + b"\n")

    def wake(self) -> None:
        """Continue the process outside the machine, which stops itself when its child is paused."""
        # `send_signal` would reap a process that has just ended, before asyncio can.
        with contextlib.suppress(ProcessLookupError):
            if self.process.returncode is None:
                os.kill(self.process.pid, signal.SIGCONT)

    async def read(self, take: Callable[[_Line], None]) -> None:
        """Read until the output ends. `take` raises `ValueError` for a line that it refuses."""
        while self.process.stdout:
            text = b"a very long line"
            try:
                if not (text := await self.process.stdout.readline()):
                    return
                if text.strip():
                    self._take(msgspec.json.decode(text, type=_Line), take)
            except (ValueError, msgspec.DecodeError, RecursionError) as error:
                quoted = text.decode(errors="replace").strip()[:_QUOTED_CHARACTERS]
                what = f"printed {quoted!r}: {error}; logs belong on standard error"
                raise self.failure(what) from error

    def _take(self, line: _Line, take: Callable[[_Line], None]) -> None:
        if line.ready:
            self.is_ready, self.version = True, line.version[:_QUOTED_CHARACTERS]
            self.can.update(line.can)
            self.start_seconds = 0
        elif line.start_s is not None:
            self.start_seconds = line.start_s
        else:
            take(line)


class AdapterUsers:
    """The adapter's `serve` on the machine of each site, and its `drive` on that of the devices."""

    may_start_wrong = True

    def __init__(
        self, command: Sequence[str], experiment: Experiment, hosts: Hosts, stage: Stage
    ) -> None:
        self._command, self._hosts, self._stage = command, hosts, stage
        self._environment = os.environ | {"PRESENCE_EXPERIMENT": _facts(experiment, stage.schedule)}
        self.version, self.reports_service = "", False
        self._stack = contextlib.AsyncExitStack()
        self._outages = Outages()
        self._restarts: list[asyncio.Task[None]] = []
        #: The processes that must be running.
        self._calls: dict[Machine, _Call] = {}
        self._readers: list[asyncio.Task[None]] = []
        self._pinging = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Start the servers and then the driver, and kill all that they have started on exit."""
        machines, users = self._hosts.machines, len(self._stage.schedule.initial)
        async with self._stack as stack:
            for site, machine in enumerate(machines):
                await stack.enter_async_context(self._running(machine, "serve", site, _refuse))
            await self._until_ready(_START_SECONDS, 'did not print {"ready":true}', _ASK_FOR_TIME)
            self.version = self._calls[machines[0]].version
            devices = self._hosts.devices
            await stack.enter_async_context(self._running(devices, "drive", users, self._note))
            await self._ping(_START_SECONDS, _ASK_FOR_TIME)
            self._require_abilities(self._calls[devices])
            stack.callback(asyncio.create_task(self._keep_pinging()).cancel)
            try:
                yield
            finally:
                await asyncio.gather(*self._restarts)

    def _require_abilities(self, driver: _Call) -> None:
        schedule, self.reports_service = self._stage.schedule, "service" in driver.can
        needs = {
            "devices": any(action.device for action in schedule.actions),
            "restart": any(one.kind.is_loss_of_site and one.end_ms for one in schedule.faults),
        }
        if lacking := [
            name for name, is_needed in needs.items() if is_needed and name not in driver.can
        ]:
            what = "second devices" if lacking[0] == "devices" else "a restart"
            raise StrategyFailed(
                f'the experiment has {what}, and the adapter does not say "can":["{lacking[0]}"]',
                [],
            )

    async def do(self, action: Action) -> None:
        """Pass an action to the driver."""
        driver, status = self._calls[self._hosts.devices], action.status.name.lower()
        more = {"device": action.device} if "devices" in driver.can else {}
        driver.send(do=action.verb, user=action.user, site=action.site, status=status, **more)

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Expect the end of the servers whose sites are lost, and start those that return."""
        before, machines = self._outages.stopped, self._hosts.machines
        lost, returned = self._outages.update(faults)
        for site in before - self._outages.stopped:
            if site in returned:
                self._restarts.append(asyncio.create_task(self._restart(site)))
            elif call := self._calls.get(machines[site]):
                call.wake()
        for site in lost:
            self._calls.pop(machines[site], None)
            self._stage.recorder.close(self._stage.now_ms(), site)

    async def _restart(self, site: int) -> None:
        machine = self._hosts.machines[site]
        await self._stack.enter_async_context(self._running(machine, "serve", site, _refuse))
        self._calls[machine].is_ready = True  # It may have to wait for other sites.
        self._stage.recorder.open(site)
        self._calls[self._hosts.devices].send(do="watch", site=site)

    async def finish(self) -> int:
        """Make sure that the adapter has lasted until the end. No fault hits its devices."""
        await self._ping(_ANSWER_SECONDS)
        return 0

    @contextlib.asynccontextmanager
    async def _running(
        self, machine: Machine, verb: str, number: int, take: Callable[[_Line], None]
    ) -> AsyncIterator[None]:
        addresses = (one.address for one in self._hosts.machines)
        words = machine.program(*self._command, verb, str(number), *addresses)
        log, pipe = machine.disk.with_name("errors"), asyncio.subprocess.PIPE
        with log.open("wb") as errors:
            process = await asyncio.create_subprocess_exec(
                *words,
                stdin=pipe,
                stdout=pipe,
                stderr=errors,
                env=self._environment,
                start_new_session=True,
            )
        call = self._calls[machine] = _Call(f"{verb} {number}", process, log)
        self._readers.append(reader := asyncio.create_task(call.read(take)))
        try:
            yield
        finally:
            reader.cancel()
            await asyncio.gather(reader, return_exceptions=True)
            ending = asyncio.create_task(process.communicate())
            while not ending.done():  # The process may not have reached its machine yet.
                machine.kill()
                call.wake()
                await asyncio.wait([ending], timeout=_PING_SECONDS)

    def _note(self, line: _Line) -> None:
        stage, schedule = self._stage, self._stage.schedule
        counts = {"site": schedule.layout.sites} if line.served is None else {"device": 2}
        if line.site != _NO_SITE:
            counts["site"] = schedule.layout.sites
        for name, count in (counts | {"user": len(schedule.initial)}).items():
            if not 0 <= getattr(line, name) < count:
                raise ValueError(f"{name} must be a number from 0 to {count - 1}")
        if line.served is not None:
            key, site = (line.user, line.device), None if line.site == _NO_SITE else line.site
            stage.recorder.note_served(stage.now_ms(), key, site, is_served=line.served)
        elif line.shown in _SHOWN:
            shown, why = _SHOWN[line.shown], line.why[:_QUOTED_CHARACTERS]
            stage.recorder.note_shown(stage.now_ms(), line.site, line.user, shown, why)
        else:
            raise ValueError(f"shown must be one of {', '.join(_SHOWN)}")

    async def _keep_pinging(self) -> None:
        starvation = Starvation([*self._hosts.machines, self._hosts.devices])
        try:
            while True:
                await asyncio.sleep(_PING_SECONDS)
                if self._stage.recorder.is_started:
                    await asyncio.to_thread(starvation.require_none)
                await self._ping(_ANSWER_SECONDS)
        except (StrategyFailed, FellBehind) as error:
            self._stage.fail(error)

    async def _ping(self, seconds: float, advice: str = _FLUSH) -> None:
        async with self._pinging:
            driver = self._calls[self._hosts.devices]
            driver.is_ready = False
            driver.send(do="ping")
            await self._until_ready(seconds, 'did not answer a ping with {"ready":true}', advice)

    async def _until_ready(self, seconds: float, otherwise: str, advice: str) -> None:
        """Wait for all processes. Counting the polls keeps our own stall from being blamed."""
        polls = 0
        while (polls := polls + 1) * _POLL_SECONDS <= seconds:
            await asyncio.sleep(_POLL_SECONDS)
            for reader in filter(asyncio.Task.done, self._readers):
                reader.result()
            for call in self._calls.values():
                if (status := call.process.returncode) is not None:
                    raise call.failure(f"exited with the status {status}")
                # A server may wait for the others, so the time that one asks for holds for all.
                seconds = seconds if call.is_ready else max(seconds, call.start_seconds)
            if all(call.is_ready for call in self._calls.values()):
                return
        late = next(call for call in self._calls.values() if not call.is_ready)
        raise late.failure(f"{otherwise} within {seconds:g} s; {advice}")


def _facts(experiment: Experiment, schedule: Schedule) -> str:
    """Return what an operator would know of her deployment. It tells nothing about the faults."""
    layout = schedule.layout
    facts = {
        "zones": [site // layout.zone_size for site in range(layout.sites)],
        "pinned": schedule.pinned,
        "grace_s": experiment.knobs.grace_connection_ms / 1_000,
    }
    return msgspec.json.encode(facts).decode()


def _refuse(_line: _Line) -> None:
    raise ValueError('a server prints only {"start_s":N} and {"ready":true}')
