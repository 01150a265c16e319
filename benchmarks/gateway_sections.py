"""The sections of `bench_gateway`. README.md explains each figure."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

import numpy as np
import psutil

from benchmarks.crowd import Clients, Done
from benchmarks.gateway_plans import Plan
from benchmarks.gateway_rows import Aim, Row
from benchmarks.lone_gateway import LoneGateway
from benchmarks.raw_servers import RawServer

__all__ = ["SECTIONS", "Bench"]

ROOM = "room:measured"


class Contestant:
    """Tracks the CPU and memory of one server under test."""

    def __init__(self, name: str, server: LoneGateway | RawServer) -> None:
        self.name = name
        self.server = server
        self.is_ours = isinstance(server, LoneGateway)
        self._before = 0.0

    def start(self) -> None:
        """Start a measurement."""
        self._before = cpu_s(self.server.process_id)

    def used_us(self, count: int) -> float:
        """Return the server's CPU microseconds since `start`, divided by `count`."""
        return (cpu_s(self.server.process_id) - self._before) * 1e6 / max(1, count)

    @property
    def memory(self) -> int:
        """The server's resident memory in bytes."""
        return psutil.Process(self.server.process_id).memory_info().rss


def cpu_s(process_id: int) -> float:
    """Return the total CPU seconds of all threads of a process, with microsecond precision."""
    spent = 0
    for task in Path(f"/proc/{process_id}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            spent += int((task / "schedstat").read_text().split()[0])
    return spent / 1e9


class Bench:
    """Runs the servers under test and their clients, and collects the rows."""

    def __init__(
        self, plan: Plan, report: Callable[[str], None], contestants: dict[str, list[str]]
    ) -> None:
        self.plan = plan
        self.report = report
        self.rows: list[Row] = []
        self._commands = contestants

    @contextlib.contextmanager
    def running(self, name: str) -> Iterator[tuple[Contestant, Clients]]:
        """Run one server with its own clients, and stop both on exit."""
        server: LoneGateway | RawServer
        server = LoneGateway() if name == "gateway" else RawServer(name, self._commands[name])
        clients = Clients()
        try:
            yield Contestant(name, server), clients
        finally:
            clients.close()
            server.close()

    @contextlib.contextmanager
    def alone(self) -> Iterator[tuple[LoneGateway, Contestant, Clients]]:
        """Run the gateway without baseline servers."""
        with self.running("gateway") as (contestant, clients):
            assert isinstance(contestant.server, LoneGateway)
            yield contestant.server, contestant, clients

    @property
    def yardsticks(self) -> list[str]:
        """The names of the available baseline servers."""
        return list(self._commands)

    def add(
        self,
        name: str,
        value: float,
        unit: str,
        *,
        n: int = 1,
        beside: dict[str, float] | None = None,
        aims: dict[str, Aim] | None = None,
    ) -> None:
        """Add a row, or one row for each baseline in `beside`."""
        aims = aims or {}
        if "" in aims or not beside:
            self.rows.append(Row(name, n, value, unit, aim=aims.get("")))
        for yardstick, baseline in (beside or {}).items():
            self.rows.append(
                Row(name, n, value, unit, yardstick, baseline, aim=aims.get(yardstick))
            )

    # --- rows with a baseline -------------------------------------------------------------------

    def fan_out(self) -> None:
        """Measure delivering one change to all subscribers of a room, and ten in one tick."""
        plan, each, coalesced, size = self.plan, {}, 0.0, 0
        for name in ("gateway", *self.yardsticks):
            self.report(f"fan-out: {name}")
            with self.running(name) as (server, clients):
                is_ours = server.is_ours
                # Ten clients join and make the changes; the rest only watch.
                if is_ours:
                    clients("open", ports=[server.server.port], count=10, topic=ROOM)
                clients(
                    "open",
                    ports=[server.server.port],
                    count=plan.subscribers - 10 * is_ours,
                    hello=is_ours,
                    topic=ROOM if is_ours else "",
                    joins=False,
                )
                clients("listen", seconds=0.5)
                spent = []
                for _ in range(plan.rounds):
                    server.start()
                    if isinstance(server.server, RawServer):
                        clients("listen", seconds=0)
                        server.server(f"fanout {size}")
                        done = clients("gather", frames=plan.subscribers)
                    else:
                        done = clients("change", topic=ROOM, frames=plan.subscribers)
                        size = done.frame_bytes // max(1, done.frames)
                    spent.append(server.used_us(_require_frames(done, plan.subscribers)))
                each[name] = median(spent)
                if is_ours:
                    coalesced = self._coalesced(server, clients)
        ours = each.pop("gateway")
        self.add(
            f"delivery, {size} bytes, {plan.subscribers:,} subscribers",
            ours,
            "us",
            n=plan.subscribers * plan.rounds,
            beside=each,
            aims={"C send loop": Aim(1.25), "Node ws": Aim(0.85)},
        )
        self.add(
            "diff, ten per frame",
            coalesced,
            "us",
            n=10 * plan.subscribers * plan.rounds,
            beside={"one per frame": ours},
            aims={"one per frame": Aim(0.15)},
        )

    def _coalesced(self, server: Contestant, clients: Clients) -> float:
        spent = []
        for _ in range(self.plan.rounds):
            server.start()
            done = clients("change", topic=ROOM, authors=10, frames=self.plan.subscribers)
            # Ten changes that straddle a tick arrive as two frames, so count diffs, not frames.
            clients("listen", seconds=0.2)
            spent.append(server.used_us(10 * _require_frames(done, self.plan.subscribers)))
        return median(spent)

    def heartbeats(self) -> None:
        """Measure rounds of heartbeats from all clients, without and with replies."""
        plan = self.plan
        counted: dict[str, float] = {}
        answered: dict[str, float] = {}
        for name in ("gateway", *self.yardsticks):
            self.report(f"heartbeats: {name}")
            with self.running(name) as (server, clients):
                clients(
                    "open", ports=[server.server.port], count=plan.subscribers, hello=server.is_ours
                )
                counted[name] = self._beat(server, clients, plan.subscribers, answers=False)
                answered[name] = self._beat(server, clients, plan.subscribers, answers=True)
        beats = self._rounds_for(plan.subscribers) * plan.subscribers
        self.add(
            f"heartbeat without a reply, {plan.subscribers:,} clients",
            counted.pop("gateway"),
            "us",
            n=beats,
            beside=counted,
            aims={"C send loop": Aim(2.0), "Node ws": Aim(0.85)},
        )
        self.add(
            f"heartbeat with a reply, {plan.subscribers:,} clients",
            answered.pop("gateway"),
            "us",
            n=beats,
            beside=answered,
        )
        at = {}
        for count in (plan.few, plan.many):
            self.report(f"heartbeats: {count:,} clients")
            with self.running("gateway") as (server, clients):
                clients("open", ports=[server.server.port], count=count)
                at[count] = self._beat(server, clients, count, answers=False)
        self.add(
            f"heartbeat without a reply, {plan.many:,} clients",
            at[plan.many],
            "us",
            n=plan.many * self._rounds_for(plan.many),
            beside={f"{plan.few:,} clients": at[plan.few]},
            aims={f"{plan.few:,} clients": Aim(1.4)},
        )

    def _rounds_for(self, count: int) -> int:
        return max(3, self.plan.rounds * self.plan.subscribers // count // 2)

    def _beat(self, server: Contestant, clients: Clients, count: int, *, answers: bool) -> float:
        if isinstance(server.server, RawServer):
            server.server(f"answer {_PONG_BYTES if answers else 0}")
        spent = []
        for _ in range(self._rounds_for(count)):
            before = server.server("count")
            server.start()
            done = clients("beat", rounds=1, answered=answers)
            while server.server("count") - before < count:
                clients("listen", seconds=0.01)
            spent.append(server.used_us(count))
            if answers:
                _require_frames(done, count)
        return median(spent)

    def connections(self) -> None:
        """Measure the cost of accepting a connection, and of keeping an idle one."""
        plan, accept, memory_kb = self.plan, {}, {}
        for name in ("gateway", *self.yardsticks):
            self.report(f"accepting: {name}")
            with self.running(name) as (server, clients):
                # Send no hello, to keep the servers comparable. The first 100 connections allocate
                # memory that later ones share, so they are not counted.
                ports = [server.server.port]
                clients("open", ports=ports, count=100, hello=False, at_once=100)
                memory = server.memory
                server.start()
                done = clients("open", ports=ports, count=900, hello=False, at_once=100)
                accept[name] = server.used_us(done.opened)
                memory_kb[name] = (server.memory - memory) / done.opened / 1_000
        self.add(
            "memory of an idle connection",
            memory_kb.pop("gateway"),
            "kB",
            n=900,
            beside=memory_kb,
            aims={"": Aim(8.0)},
        )
        ours = accept.pop("gateway")
        self.add(
            "accept and upgrade",
            ours,
            "us",
            n=900,
            beside=accept,
            aims={"C send loop": Aim(7.0), "Node ws": Aim(1.0)},
        )
        self.report("idle connections")
        with self.alone() as (gateway, server, clients):
            clients("open", ports=[gateway.port], count=100)
            clients("listen", seconds=1)
            memory = server.memory
            clients("open", ports=[gateway.port], count=plan.many - 100)
            clients("listen", seconds=1)
            each = (server.memory - memory) / (plan.many - 100) / 1_000
            self.add("memory of an idle session", each, "kB", n=plan.many, aims={"": Aim(8.0)})
            server.start()
            clients("listen", seconds=plan.idle_s)
            share = server.used_us(1) / 1e6 / plan.idle_s * 100
            self.add(
                f"idle, {plan.many:,} sessions, with pings", share, "% core", aims={"": Aim(1.5)}
            )
            self.report("drain")
            gateway("drain", spread_ms=4_000)
            done = clients("keep_listening", seconds=9)
            others = plan.many - done.codes.get(1012, 0)
            self.add(
                f"drain of {plan.many:,}, not closed with 1012",
                others + gateway("counts")["connections"],
                "",
                n=plan.many,
                aims={"": Aim(0)},
            )

    def fleet(self) -> None:
        """Measure the memory of three gateways on one machine, with one session per connection."""
        count = self.plan.fleet // 3
        self.report(f"three gateways with {3 * count:,} sessions")
        with contextlib.ExitStack() as stack:
            trios = [stack.enter_context(self.alone()) for _ in range(3)]
            for gateway, _, clients in trios:
                clients("open", ports=[gateway.port], count=count, at_once=500)
            for _, _, clients in trios:
                clients("listen", seconds=2)
            memory = sum(server.memory for _, server, _ in trios)
        name = f"three gateways with {3 * count:,} sessions, together"
        self.add(name, memory / 1e6, "MB", n=3 * count, aims={"": Aim(600.0)})

    # --- rows with an absolute target -----------------------------------------------------------

    def storm(self) -> None:
        """Measure all clients connecting at once, then reconnecting at once after a disconnect."""
        plan = self.plan
        self.report(f"storm: {plan.storm:,} at once")
        with self.alone() as (gateway, _, clients):
            bystanders = Clients()
            try:
                bystanders("open", ports=[gateway.port], count=20, prefix="bystander")
                calm = _milliseconds(bystanders("ask", seconds=3, rate=100).times)
                done = clients("open", ports=[gateway.port], count=plan.storm, at_once=plan.storm)
                self.add(
                    f"storm of {plan.storm:,}, all welcomed",
                    done.seconds,
                    "s",
                    n=done.opened,
                    aims={"": Aim(4.0)},
                )
                self.add("storm, refused attempts", done.failed, "", n=plan.storm)
                self.add("storm, CPU of the load", done.cpu_s / done.seconds, "cores")
                clients("cut")
                clients("listen", seconds=1)
                bystanders.start("ask", seconds=8, rate=100)
                back = clients(
                    "reconnect",
                    port=gateway.port,
                    jitter_s=0.0,
                    count=plan.storm,
                    within_s=60,
                )
                busy = _milliseconds(bystanders.finish().times)
                self.add(
                    f"storm of {plan.storm:,}, all reconnected",
                    back.seconds,
                    "s",
                    n=back.opened,
                    aims={"": Aim(30.0)},
                )
                self.add(
                    "storm, replies to bystanders, p99",
                    _percentile(busy, 99),
                    "ms",
                    n=len(busy),
                    beside={"no storm": _percentile(calm, 99)},
                    aims={"no storm": Aim(2.0)},
                )
            finally:
                bystanders.close()

    def slow_reader(self) -> None:
        """Measure the buffers of a client that stops reading a busy room while others keep up."""
        self.report("a slow reader")
        with self.alone() as (gateway, _, clients):
            clients("open", ports=[gateway.port], count=10, topic=ROOM)
            clients("open", ports=[gateway.port], count=90, topic=ROOM, joins=False)
            clients("stop_reading", index=20)
            gateway.start("watch_unsent", seconds=self.plan.slow_s)
            until = time.monotonic() + self.plan.slow_s
            while time.monotonic() < until:
                clients("change", topic=ROOM, authors=10, frames=99, filler=3_000)
            unsent, kernel = gateway.finish()
            counts = gateway("counts")
            self.add(
                "stalled client, bytes in the gateway", unsent / 1_000, "kB", aims={"": Aim(128)}
            )
            steps = sum(count for name, count in counts.items() if name.startswith("lag_"))
            self.add("stalled client, bytes in the kernel", kernel / 1_000, "kB")
            self.add("stalled client, throttling steps", steps, "")

    def slices(self) -> None:
        """Measure how long a fan-out to a large room blocks the event loop."""
        plan = self.plan
        self.report("a slice of a fan-out")
        with self.alone() as (gateway, _, clients):
            clients("open", ports=[gateway.port], count=10, topic=ROOM)
            clients("open", ports=[gateway.port], count=plan.storm - 10, topic=ROOM, joins=False)
            clients("listen", seconds=1)
            gateway.start("watch_loop", seconds=4)
            clients("listen", seconds=0.3)
            for _ in range(5):
                _require_frames(clients("change", topic=ROOM, frames=plan.storm), plan.storm)
            blocked_ms = gateway.finish()
            self.add(
                f"loop blocked by a fan-out to {plan.storm:,}",
                blocked_ms,
                "ms",
                aims={"": Aim(10.0)},
            )

    def joins(self) -> None:
        """Measure 300 users joining and watching one room at once."""
        self.report("300 join one room")
        with self.alone() as (gateway, _, clients):
            done = clients("open", ports=[gateway.port], count=300, topic=ROOM, at_once=300)
            later = clients("listen", seconds=2)
            # Count only the frames after the initial snapshot.
            frames = (done.diffs + later.diffs) / 300
            self.add("300 join at once, diffs per client", frames, "", n=300, aims={"": Aim(3)})
            self.add("300 join at once, all in sync", done.seconds, "s", n=300, aims={"": Aim(1.5)})

    def huge_room(self) -> None:
        """Measure a large room of users without sockets, watched by 100 clients."""
        plan = self.plan
        self.report(f"a room of {plan.people:,}")
        with self.alone() as (gateway, _, clients):
            seconds = gateway("populate", topic=ROOM, count=plan.people)
            self.add(f"large room, {plan.people:,} join", seconds, "s", n=plan.people)
            clients("open", ports=[gateway.port], count=1, topic=ROOM, joins=False)
            clients("listen", seconds=5)
            done = clients("open", ports=[gateway.port], count=1, topic=ROOM, joins=False)
            rest = clients("listen", seconds=5)
            first = _milliseconds(done.times)
            self.add("large room, first page", _percentile(first, 50), "ms", aims={"": Aim(100)})
            self.add("large room, pages", done.frames + rest.frames - 1, "", n=plan.people)
            done = clients("open", ports=[gateway.port], count=98, topic=ROOM, joins=False)
            self.add("large room, 98 more subscribe", done.seconds, "s", aims={"": Aim(5.0)})
            clients("listen", seconds=10)
            gateway.start(
                "churn", topic=ROOM, rate=1_000.0, seconds=plan.churn_s, people=plan.people
            )
            done = clients("listen", seconds=plan.churn_s + 1)
            gateway.finish()
            late = _milliseconds(done.times)
            self.add(
                "large room, 1,000 changes/s to 100 subscribers, p99",
                _percentile(late, 99),
                "ms",
                n=len(late),
                aims={"": Aim(250.0)},
            )
            self.add("large room, CPU of the load", done.cpu_s / done.seconds, "cores")
            seconds = gateway.replace_worker()
            self.add("large room, worker replaced", seconds, "s", n=plan.people)


#: The size of our pong: {"type":"pong","t":1,"server_ms":1764000000000}.
_PONG_BYTES = 48


def _require_frames(done: Done, count: int) -> int:
    """Return `count`, or raise if fewer frames arrived."""
    if done.frames < count:
        raise RuntimeError(f"{done.frames:,} of {count:,} frames arrived before the timeout")
    return count


def _milliseconds(packed: bytes) -> np.ndarray[tuple[int], np.dtype[np.float64]]:
    return np.frombuffer(packed, dtype=np.int64) / 1e6


def _percentile(values: np.ndarray[tuple[int], np.dtype[np.float64]], share: float) -> float:
    return float(np.percentile(values, share)) if len(values) else float("nan")


SECTIONS = (
    Bench.fan_out,
    Bench.heartbeats,
    Bench.connections,
    Bench.fleet,
    Bench.storm,
    Bench.slow_reader,
    Bench.slices,
    Bench.joins,
    Bench.huge_room,
)
