"""Runs anybody's real system through its adapter, an executable that speaks JSON lines.

`docs/rivals.md` defines the protocol. A system may be as wrong as it likes, and is judged for that.
An adapter that exits, stops answering or breaks the protocol fails the run instead, because the
judge would blame the system for its silence.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.lab.experiments.real.hosts import Hosts
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.experiments.real.player import Stage
from presence_actors.lab.experiments.schedule import Action, SiteFault, Status, StrategyFailed

__all__ = ["AdapterUsers"]

#: The wait for the first `ready`, and for the answer to a later ping.
_START_SECONDS: Final = 60.0
_ANSWER_SECONDS: Final = 5.0
_PING_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 0.05
_QUOTED_LINES: Final = 8
_QUOTED_CHARACTERS: Final = 200
_SHOWN: Final = {status.name.lower().replace("_", "-"): status for status in Status}


class _Line(msgspec.Struct):
    """A line of an adapter: either `ready`, or what a watcher shows."""

    ready: bool = False
    version: str = ""
    site: int = -1
    user: int = -1
    shown: str = ""
    why: str = "the adapter gave no reason"


class _Call:
    """One process of the adapter, on a machine."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: Path) -> None:
        self.name, self.process, self._log = name, process, log
        self.is_ready = False
        self.version = ""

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
        else:
            take(line)


class AdapterUsers:
    """The adapter's `serve` on the machine of each site, and its `drive` on that of the devices."""

    may_start_wrong = True

    def __init__(self, path: Path, hosts: Hosts, stage: Stage) -> None:
        self._path, self._hosts, self._stage = path, hosts, stage
        self.version = ""
        #: The processes that must be running.
        self._calls: dict[Machine, _Call] = {}
        self._readers: list[asyncio.Task[None]] = []
        self._pinging = asyncio.Lock()

    @contextlib.asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Start the servers and then the driver, and kill all that they have started on exit."""
        machines, users = self._hosts.machines, len(self._stage.schedule.initial)
        async with contextlib.AsyncExitStack() as stack:
            for site, machine in enumerate(machines):
                await stack.enter_async_context(self._running(machine, "serve", site, _refuse))
            await self._until_ready(_START_SECONDS, 'did not print {"ready":true}')
            self.version = self._calls[machines[0]].version
            devices = self._hosts.devices
            await stack.enter_async_context(self._running(devices, "drive", users, self._note))
            await self._ping(_START_SECONDS)
            stack.callback(asyncio.create_task(self._keep_pinging()).cancel)
            yield

    async def do(self, action: Action) -> None:
        """Pass an action to the driver."""
        self._calls[self._hosts.devices].send(
            do=action.verb, user=action.user, site=action.site, status=action.status.name.lower()
        )

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Expect the end of the server whose site is lost."""
        if any(fault.kind.is_loss_of_site for fault in faults):
            del self._calls[self._hosts.machines[-1]]

    async def finish(self) -> int:
        """Make sure that the adapter has lasted until the end. No fault hits its devices."""
        await self._ping(_ANSWER_SECONDS)
        return 0

    @contextlib.asynccontextmanager
    async def _running(
        self, machine: Machine, verb: str, number: int, take: Callable[[_Line], None]
    ) -> AsyncIterator[None]:
        addresses = (one.address for one in self._hosts.machines)
        words = machine.program(str(self._path), verb, str(number), *addresses)
        log, pipe = machine.disk.with_name("errors"), asyncio.subprocess.PIPE
        with log.open("wb") as errors:
            process = await asyncio.create_subprocess_exec(
                *words, stdin=pipe, stdout=pipe, stderr=errors, start_new_session=True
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
                await asyncio.wait([ending], timeout=_PING_SECONDS)

    def _note(self, line: _Line) -> None:
        stage, schedule = self._stage, self._stage.schedule
        counts = {"site": schedule.layout.sites, "user": len(schedule.initial)}
        for name, count in counts.items():
            if not 0 <= getattr(line, name) < count:
                raise ValueError(f"{name} must be a number from 0 to {count - 1}")
        if line.shown not in _SHOWN:
            raise ValueError(f"shown must be one of {', '.join(_SHOWN)}")
        if line.site in schedule.watched_sites:
            shown, why = _SHOWN[line.shown], line.why[:_QUOTED_CHARACTERS]
            stage.recorder.note_shown(stage.now_ms(), line.site, line.user, shown, why)

    async def _keep_pinging(self) -> None:
        try:
            while True:
                await asyncio.sleep(_PING_SECONDS)
                await self._ping(_ANSWER_SECONDS)
        except StrategyFailed as error:
            self._stage.fail(error)

    async def _ping(self, seconds: float) -> None:
        async with self._pinging:
            driver = self._calls[self._hosts.devices]
            driver.is_ready = False
            driver.send(do="ping")
            await self._until_ready(seconds, 'did not answer a ping with {"ready":true}')

    async def _until_ready(self, seconds: float, otherwise: str) -> None:
        """Wait for all processes. Counting the polls keeps our own stall from being blamed."""
        for _ in range(round(seconds / _POLL_SECONDS)):
            await asyncio.sleep(_POLL_SECONDS)
            for reader in filter(asyncio.Task.done, self._readers):
                reader.result()
            for call in self._calls.values():
                if (status := call.process.returncode) is not None:
                    raise call.failure(f"exited with the status {status}")
            if all(call.is_ready for call in self._calls.values()):
                return
        late = next(call for call in self._calls.values() if not call.is_ready)
        raise late.failure(f"{otherwise} within {seconds:g} s; does it flush its output?")


def _refuse(_line: _Line) -> None:
    raise ValueError('a server prints only {"ready":true}')
