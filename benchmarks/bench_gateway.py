"""Measures one gateway: its costs beside a send(2) loop in C and npm's `ws`, and its extremes.

The gateway and its worker run without Ray, and the baselines only count and send frames. The
figures leave out the replicas and come from bursts, so take the service's costs from `presence
bench`.
"""

from __future__ import annotations

import contextlib
import functools
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
import numpy as np

from benchmarks.crowd import Crowd, Done
from benchmarks.lone_gateway import LoneGateway
from benchmarks.own_process import OwnProcess
from benchmarks.runner import RunContext, Runner
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.meters import Processes
from presence_actors.lab.bench.programs import build_c, build_node, child_process, wait_for_line
from presence_actors.lab.bench.results import Skipped

_ROOM: Final = "room:measured"
_OURS, _C, _NODE = "gateway", "C send loop", "Node ws"
#: The members of the room, which make its changes. All other clients only watch.
_AUTHORS: Final = 10
#: The size of our pong: {"type":"pong","t":1,"server_ms":1764000000000}.
_PONG_BYTES: Final = 48


class Sizes(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of clients, and the durations."""

    subscribers: int = 5_000
    rounds: int = 20
    few: int = 1_000
    many: int = 19_000
    fleet: int = 50_001
    storm: int = 10_000
    people: int = 100_000
    seconds: float = 20
    churn_s: float = 10


_QUICK: Final = Sizes(
    subscribers=500,
    rounds=5,
    few=200,
    many=1_000,
    fleet=1_500,
    storm=500,
    people=2_000,
    seconds=2,
    churn_s=2,
)


def _sizes(context: RunContext) -> Sizes:
    return _QUICK if context.options.quick else Sizes()


# --- servers ------------------------------------------------------------------------------------


class _RawServer:
    """A running baseline server, whose commands `raw/send_loop.c` describes."""

    def __init__(self, name: str, process: subprocess.Popen[bytes]) -> None:
        self._name, self._process = name, process
        self.process_id, self.port = process.pid, int(wait_for_line(process, name))

    def __call__(self, command: str) -> int:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{command}\n".encode())
        self._process.stdin.flush()
        return int(wait_for_line(self._process, self._name))


@functools.cache
def _baselines(folder: Path) -> dict[str, list[str]]:
    """Return the command of each baseline server that can be built."""
    commands = {}
    for name, build, source in ((_C, build_c, "send_loop"), (_NODE, build_node, "node_ws")):
        try:
            commands[name] = build(source, folder, sources=Path(__file__).with_name("raw"))
        except Skipped as reason:
            print(f"skipping the baseline server {name}: {reason}")
    return commands


def _crowd() -> OwnProcess:
    return OwnProcess(Crowd, "crowd")


def _each_server(context: RunContext) -> Iterator[tuple[str, LoneGateway | _RawServer, OwnProcess]]:
    """Run the gateway and then each baseline, with a new crowd."""
    with _crowd() as clients, LoneGateway() as gateway:
        yield _OURS, gateway, clients
    for name, command in _baselines(context.folder).items():
        with _crowd() as clients, child_process(command) as process:
            yield name, _RawServer(name, process), clients


def _beside(
    name: str, n: int, values: dict[str, float], unit: str, aims: dict[str, float]
) -> Iterator[Figure]:
    """Yield our value beside that of each baseline, and alone if it has a target of its own."""
    if _OURS in aims or len(values) == 1:
        yield Figure(name, n, values[_OURS], unit, aim=aims.get(_OURS))
    for other, value in values.items():
        if other != _OURS:
            yield Figure(name, n, values[_OURS], unit, value, other, aims.get(other))


def _fill_room(gateway: LoneGateway, clients: OwnProcess, count: int) -> None:
    clients("open", port=gateway.port, count=_AUTHORS, topic=_ROOM)
    clients("open", port=gateway.port, count=count - _AUTHORS, topic=_ROOM, joins=False)
    clients("listen", seconds=1)


def _p99_ms(done: Done) -> float:
    return float(np.percentile(done.latencies_ms, 99)) if done.latencies_ms else float("nan")


# --- sections with a baseline -------------------------------------------------------------------


def fan_out(context: RunContext) -> Iterator[Figure]:
    """Measure delivering one change to all subscribers of a room, and ten in one tick."""
    count, rounds = _sizes(context).subscribers, _sizes(context).rounds
    each, tenfold, size = {}, [], 0
    for name, server, clients in _each_server(context):
        cpu, spent = Processes([server.process_id]), []
        if isinstance(server, LoneGateway):
            _fill_room(server, clients, count)
        else:
            clients("open", port=server.port, count=count, hello=False)
        for _ in range(rounds):
            clients("listen", seconds=0)  # Resets the count of frames.
            cpu.start()
            if name == _OURS:
                done = clients("change", topic=_ROOM, frames=count)
                size = done.frame_bytes // done.frames
            else:
                server(f"fanout {size}")
                clients("gather", frames=count)
            spent.append(cpu.used().per(count))
        each[name] = median(spent)
        for _ in range(rounds if name == _OURS else 0):
            cpu.start()
            clients("change", topic=_ROOM, authors=_AUTHORS, frames=count)
            # Ten changes that straddle a tick arrive as two frames.
            clients("listen", seconds=0.2)
            tenfold.append(cpu.used().per(_AUTHORS * count))
    name, n = f"delivery, {size} bytes, {count:,} subscribers", count * rounds
    yield from _beside(name, n, each, "us", {_C: 1.25, _NODE: 0.85})
    name = "diff, ten per frame"
    yield Figure(name, _AUTHORS * n, median(tenfold), "us", each[_OURS], "one per frame", 0.15)


def heartbeats(context: RunContext) -> Iterator[Figure]:
    """Measure bursts of heartbeats from all clients, without and with replies."""
    sizes = _sizes(context)

    def rounds_for(count: int) -> int:
        return max(3, sizes.rounds * sizes.subscribers // count // 2)

    def beat_us(
        server: LoneGateway | _RawServer, clients: OwnProcess, count: int, *, answered: bool
    ) -> float:
        if isinstance(server, _RawServer):
            server(f"answer {_PONG_BYTES * answered}")
        spent = []
        for _ in range(rounds_for(count)):
            before, cpu = server("count"), Processes([server.process_id])
            clients("beat", answered=answered)
            while server("count") - before < count:
                time.sleep(0.01)
            spent.append(cpu.used().per(count))
        return median(spent)

    count, quiet, answered = sizes.subscribers, {}, {}
    for name, server, clients in _each_server(context):
        clients("open", port=server.port, count=count, hello=name == _OURS)
        quiet[name] = beat_us(server, clients, count, answered=False)
        answered[name] = beat_us(server, clients, count, answered=True)
    n, aims = rounds_for(count) * count, {_C: 2.0, _NODE: 0.85}
    yield from _beside(f"heartbeat without a reply, {count:,} clients", n, quiet, "us", aims)
    yield from _beside(f"heartbeat with a reply, {count:,} clients", n, answered, "us", {})
    at = {}
    for count in (sizes.few, sizes.many):
        with _crowd() as clients, LoneGateway() as gateway:
            clients("open", port=gateway.port, count=count)
            at[count] = beat_us(gateway, clients, count, answered=False)
    name, n = f"heartbeat without a reply, {count:,} clients", rounds_for(count) * count
    yield Figure(name, n, at[count], "us", at[sizes.few], f"{sizes.few:,} clients", 1.4)


def connections(context: RunContext) -> Iterator[Figure]:
    """Measure the cost of accepting a connection, of keeping an idle one, and of a drain."""
    accept, memory_kb = {}, {}
    for name, server, clients in _each_server(context):
        # Send no hello, to keep the servers comparable. The first 100 connections allocate memory
        # that later ones share, so they are not counted.
        clients("open", port=server.port, count=100, hello=False)
        process = Processes([server.process_id])
        memory = process.memory
        clients("open", port=server.port, count=900, hello=False, at_once=100)
        accept[name] = process.used().per(900)
        memory_kb[name] = (process.memory - memory) / 900 / 1e3
    yield from _beside("memory of an idle connection", 900, memory_kb, "kB", {_OURS: 8})
    yield from _beside("accept and upgrade", 900, accept, "us", {_C: 7, _NODE: 1})
    count = _sizes(context).many
    with _crowd() as clients, LoneGateway() as gateway:
        process = Processes([gateway.process_id])
        clients("open", port=gateway.port, count=100)
        time.sleep(1)
        memory = process.memory
        clients("open", port=gateway.port, count=count - 100)
        time.sleep(1)
        each_kb = (process.memory - memory) / (count - 100) / 1e3
        yield Figure("memory of an idle session", count, each_kb, "kB", aim=8)
        process.start()
        time.sleep(_sizes(context).seconds)
        name = f"idle, {count:,} sessions, with pings"
        yield Figure(name, 1, 100 * process.used().share, "% core", aim=1.5)
        gateway("drain", spread_ms=4_000)
        time.sleep(9)
        others = count - clients("gather", frames=0).codes[1012] + gateway("connections")
        yield Figure(f"drain of {count:,}, not closed with 1012", count, others, "", aim=0)


# --- sections without one -----------------------------------------------------------------------


def fleet(context: RunContext) -> Iterator[Figure]:
    """Measure the memory of three gateways on one machine, with one session per connection."""
    count = _sizes(context).fleet
    with contextlib.ExitStack() as stack:
        gateways = [stack.enter_context(LoneGateway()) for _ in range(3)]
        for gateway in gateways:
            stack.enter_context(_crowd())("open", port=gateway.port, count=count // 3, at_once=500)
        time.sleep(6)
        memory = Processes(gateway.process_id for gateway in gateways).memory
    name = f"three gateways with {count:,} sessions, together"
    yield Figure(name, count, memory / 1e6, "MB", aim=600)


def storm(context: RunContext) -> Iterator[Figure]:
    """Measure all clients connecting at once, then reconnecting at once after a disconnect."""
    count = _sizes(context).storm
    with _crowd() as clients, _crowd() as bystanders, LoneGateway() as gateway:
        bystanders("open", port=gateway.port, count=20, prefix="bystander")
        calm = bystanders("ask", seconds=3, rate=100)
        done = clients("open", port=gateway.port, count=count, at_once=count)
        clients("cut")
        time.sleep(1)
        bystanders.start("ask", seconds=8, rate=100)
        back, busy = clients("reconnect"), bystanders.finish()
    yield Figure(f"storm of {count:,}, all welcomed", count, done.seconds, "s", aim=4)
    yield Figure("storm, refused attempts", count, done.failed_attempts, "")
    yield Figure("storm, CPU of the load", 1, done.cpu_share, "cores")
    yield Figure(f"storm of {count:,}, all reconnected", count, back.seconds, "s", aim=30)
    name = "storm, replies to bystanders, p99"
    yield Figure(name, len(busy.latencies_ms), _p99_ms(busy), "ms", _p99_ms(calm), "no storm", 2)


def slow_reader(context: RunContext) -> Iterator[Figure]:
    """Measure the buffers of a client that stops reading a busy room while others keep up."""
    seconds = _sizes(context).seconds
    with _crowd() as clients, LoneGateway() as gateway:
        _fill_room(gateway, clients, 100)
        clients("stop_reading", index=20)
        gateway.start("watch_unsent", seconds=seconds)
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            clients("change", topic=_ROOM, authors=_AUTHORS, frames=99, filler=3_000)
        unsent, kernel = gateway.finish()
        yield Figure("stalled client, bytes in the gateway", 1, unsent / 1e3, "kB", aim=128)
        yield Figure("stalled client, bytes in the kernel", 1, kernel / 1e3, "kB")
        yield Figure("stalled client, throttling steps", 1, gateway("throttling_steps"), "")


def slices(context: RunContext) -> Iterator[Figure]:
    """Measure how long a fan-out to a large room blocks the event loop."""
    count = _sizes(context).storm
    with _crowd() as clients, LoneGateway() as gateway:
        _fill_room(gateway, clients, count)
        gateway.start("watch_loop", seconds=4)
        time.sleep(0.3)
        for _ in range(5):
            clients("change", topic=_ROOM, frames=count)
        yield Figure(f"loop blocked by a fan-out to {count:,}", 1, gateway.finish(), "ms", aim=10)


def joins(_context: RunContext) -> Iterator[Figure]:
    """Measure 300 users joining and watching one room at once."""
    with _crowd() as clients, LoneGateway() as gateway:
        clients("open", port=gateway.port, count=300, topic=_ROOM)
        time.sleep(2)
        done = clients("gather", frames=0)
    yield Figure("300 join at once, diffs per client", 300, done.diffs / 300, "", aim=3)
    yield Figure("300 join at once, all in sync", 300, done.seconds, "s", aim=1.5)


def huge_room(context: RunContext) -> Iterator[Figure]:
    """Measure a large room of users without sockets, watched by 100 clients."""
    people, churn_s = _sizes(context).people, _sizes(context).churn_s
    with _crowd() as clients, LoneGateway() as gateway:
        watch = functools.partial(clients, "open", port=gateway.port, topic=_ROOM, joins=False)
        seconds = gateway("populate", topic=_ROOM, count=people)
        yield Figure(f"large room, {people:,} join", people, seconds, "s")
        watch(count=1)  # Makes the gateway load the room.
        time.sleep(churn_s / 2)
        yield Figure("large room, first page", 1, 1e3 * watch(count=1).seconds, "ms", aim=100)
        time.sleep(churn_s / 2)
        yield Figure("large room, pages", people, clients("gather", frames=0).frames - 1, "")
        yield Figure("large room, 98 more subscribe", 1, watch(count=98).seconds, "s", aim=5)
        time.sleep(churn_s)
        clients.start("listen", seconds=churn_s + 1)
        gateway("churn", topic=_ROOM, rate=1_000.0, seconds=churn_s, people=people)
        done = clients.finish()
        name = "large room, 1,000 changes/s to 100 subscribers, p99"
        yield Figure(name, len(done.latencies_ms), _p99_ms(done), "ms", aim=250)
        yield Figure("large room, CPU of the load", 1, done.cpu_share, "cores")
        yield Figure("large room, worker replaced", people, gateway.replace_worker(), "s")


if __name__ == "__main__":
    Runner(
        "One gateway",
        [fan_out, heartbeats, connections, fleet, storm, slow_reader, slices, joins, huge_room],
        quick="a minute and a half, with fewer clients",
    ).run()
