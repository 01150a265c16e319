"""Compares our peer links with pyzmq: CPU per frame on both sides, and throughput.

    python -m benchmarks.compare_links [--quick] [--json FILE]

Runs two processes on loopback. One sends and the other acknowledges every few frames, so that every
transport has the same number of bytes in flight. CPU time covers all threads of both processes. The
figures are medians over rounds in which the transports alternate.

pyzmq is not a dependency of the project; without it, only our links are measured. It is measured
twice: with asyncio, as a service with other sockets must use it, and blocking, its best case.
"""

import argparse
import asyncio
import importlib
import importlib.util
import json
import multiprocessing
import statistics
import time
from collections.abc import Callable, Coroutine
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from presence_actors.core.ids import NodeId
from presence_actors.links.hub import LinkHub

SECRET = b"nothing to hide in a benchmark"
WINDOW_BYTES = 4 * 1024 * 1024
WINDOW_FRAMES_MAX = 512
#: (payload size, frames in a full run)
LOADS = ((320, 200_000), (32 * 1024, 20_000), (320 * 1024, 3_000))
ROUNDS = 5
QUICK_SHARE = 10


class Load(msgspec.Struct, frozen=True):
    """The size and number of frames in one run. Every half window is acknowledged."""

    size: int
    frames: int

    @property
    def acknowledged_every(self) -> int:
        """The number of frames per acknowledgement: half of the window."""
        window = max(2, min(WINDOW_FRAMES_MAX, WINDOW_BYTES // self.size))
        return min(window // 2, self.frames)

    @property
    def copied(self) -> bool:
        """Whether pyzmq should copy frames, which is cheaper than zero-copy below 64 KiB."""
        return self.size < 64 * 1024


class Figures(msgspec.Struct, frozen=True):
    """The result of one run."""

    cpu_us_per_frame: float
    frames_per_second: float


# ------------------------------------------------------------------------------------ our links


def _hub(name: str, on_frame: Callable[[NodeId, bytes], None], opened: asyncio.Event) -> LinkHub:
    return LinkHub(
        node=NodeId(f"{name}/1"),
        role="worker",
        cluster="benchmark",
        secret=SECRET,
        host="127.0.0.1",
        port=0,
        on_frame=on_frame,
        on_link=lambda _node, is_open, _reason: opened.set() if is_open else None,
    )


async def _links_receive(pipe: Connection, load: Load) -> None:
    opened, finished = asyncio.Event(), asyncio.Event()
    every, last = load.acknowledged_every, load.frames
    count = 0

    def on_frame(_node: NodeId, payload: bytes) -> None:
        nonlocal count
        assert len(payload) == load.size
        count += 1
        if count % every == 0 or count == last:
            hub.send("z/send", b"acknowledged")
        if count == last:
            finished.set()

    hub = _hub("z/receive", on_frame, opened)
    pipe.send(await hub.start())
    await opened.wait()
    begun = time.process_time()
    await finished.wait()
    # Let the last acknowledgement be sent.
    await asyncio.sleep(0)
    pipe.send(time.process_time() - begun)
    await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
    await hub.close()


async def _links_send(port: int, load: Load) -> tuple[float, float]:
    opened = asyncio.Event()
    acknowledged = asyncio.Queue[None]()
    hub = _hub("z/send", lambda _node, _payload: acknowledged.put_nowait(None), opened)
    await hub.start()
    hub.set_targets({"z/receive": ("127.0.0.1", port)})
    await opened.wait()
    payload = bytes(load.size)
    begun, begun_cpu = time.perf_counter(), time.process_time()
    for first, last in _bursts(load):
        for _ in range(first, last):
            assert hub.send("z/receive", payload)
        if first:
            await acknowledged.get()
    await acknowledged.get()
    spent = time.process_time() - begun_cpu, time.perf_counter() - begun
    await hub.close()
    return spent


def _bursts(load: Load) -> list[tuple[int, int]]:
    """Split the frames into bursts. Burst n + 2 starts only after burst n is acknowledged."""
    every = load.acknowledged_every
    return [(at, min(at + every, load.frames)) for at in range(0, load.frames, every)]


# ---------------------------------------------------------------------------------------- pyzmq


def _import_zmq(module: str) -> Any:  # noqa: ANN401  # optional package, so no types
    """Import `module` by name, since pyzmq is optional, and return the `zmq` package."""
    importlib.import_module(module)
    return importlib.import_module("zmq")


async def _zmq_receive(pipe: Connection, load: Load) -> None:
    zmq = _import_zmq("zmq.asyncio")
    context = zmq.asyncio.Context()
    router = context.socket(zmq.ROUTER)
    pipe.send(router.bind_to_random_port("tcp://127.0.0.1"))
    # Exchange one message first, so that both sides start timing on an open connection.
    sender, _ = await router.recv_multipart()
    await router.send_multipart([sender, b"open"])
    begun = time.process_time()
    every, last = load.acknowledged_every, load.frames
    for count in range(1, last + 1):
        _, payload = await router.recv_multipart(copy=load.copied)
        assert len(payload) == load.size
        if count % every == 0 or count == last:
            await router.send_multipart([sender, b"acknowledged"])
    pipe.send(time.process_time() - begun)
    await asyncio.get_running_loop().run_in_executor(None, pipe.recv)
    context.destroy(linger=0)


async def _zmq_send(port: int, load: Load) -> tuple[float, float]:
    zmq = _import_zmq("zmq.asyncio")
    context = zmq.asyncio.Context()
    dealer = context.socket(zmq.DEALER)
    dealer.connect(f"tcp://127.0.0.1:{port}")
    await dealer.send(b"knock")
    await dealer.recv()
    payload = bytes(load.size)
    begun, begun_cpu = time.perf_counter(), time.process_time()
    for first, last in _bursts(load):
        for _ in range(first, last):
            await dealer.send(payload, copy=load.copied)
        if first:
            await dealer.recv()
    await dealer.recv()
    spent = time.process_time() - begun_cpu, time.perf_counter() - begun
    context.destroy(linger=0)
    return spent


async def _blocking_receive(pipe: Connection, load: Load) -> None:
    zmq = _import_zmq("zmq")
    context = zmq.Context()
    router = context.socket(zmq.ROUTER)
    pipe.send(router.bind_to_random_port("tcp://127.0.0.1"))
    sender, _ = router.recv_multipart()
    router.send_multipart([sender, b"open"])
    begun = time.process_time()
    every, last = load.acknowledged_every, load.frames
    for count in range(1, last + 1):
        _, payload = router.recv_multipart(copy=load.copied)
        assert len(payload) == load.size
        if count % every == 0 or count == last:
            router.send_multipart([sender, b"acknowledged"])
    pipe.send(time.process_time() - begun)
    pipe.recv()
    context.destroy(linger=0)


async def _blocking_send(port: int, load: Load) -> tuple[float, float]:
    zmq = _import_zmq("zmq")
    context = zmq.Context()
    dealer = context.socket(zmq.DEALER)
    dealer.connect(f"tcp://127.0.0.1:{port}")
    dealer.send(b"knock")
    dealer.recv()
    payload = bytes(load.size)
    begun, begun_cpu = time.perf_counter(), time.process_time()
    for first, last in _bursts(load):
        for _ in range(first, last):
            dealer.send(payload, copy=load.copied)
        if first:
            dealer.recv()
    dealer.recv()
    spent = time.process_time() - begun_cpu, time.perf_counter() - begun
    context.destroy(linger=0)
    return spent


# -------------------------------------------------------------------------------------- running

Receive = Callable[[Connection, Load], Coroutine[Any, Any, None]]
Send = Callable[[int, Load], Coroutine[Any, Any, tuple[float, float]]]
TRANSPORTS: dict[str, tuple[Receive, Send]] = {
    "links": (_links_receive, _links_send),
    "pyzmq asyncio": (_zmq_receive, _zmq_send),
    "pyzmq blocking": (_blocking_receive, _blocking_send),
}


def _receiver_process(pipe: Connection, transport: str, load: Load) -> None:
    uvloop.run(TRANSPORTS[transport][0](pipe, load))


def _run(transport: str, load: Load) -> Figures:
    context = multiprocessing.get_context("spawn")
    pipe, far_end = context.Pipe()
    process = context.Process(target=_receiver_process, args=(far_end, transport, load))
    process.start()
    port = pipe.recv()
    cpu_sender, seconds = uvloop.run(TRANSPORTS[transport][1](port, load))
    cpu_receiver = pipe.recv()
    pipe.send("done")
    process.join()
    return Figures(
        cpu_us_per_frame=(cpu_sender + cpu_receiver) / load.frames * 1e6,
        frames_per_second=load.frames / seconds,
    )


def _measure(transports: list[str], *, quick: bool) -> list[dict[str, object]]:
    rows: list[dict[str, object]] = []
    for size, frames in LOADS:
        load = Load(size, frames // QUICK_SHARE if quick else frames)
        runs: dict[str, list[Figures]] = {transport: [] for transport in transports}
        for _ in range(1 if quick else ROUNDS):
            for transport in transports:
                runs[transport].append(_run(transport, load))
        ours = _median(runs["links"])
        for transport in transports:
            theirs = _median(runs[transport])
            for name, unit in (("cpu_us_per_frame", "us"), ("frames_per_second", "1/s")):
                value, baseline = getattr(theirs, name), getattr(ours, name)
                rows.append(
                    {
                        "name": f"{transport} {size} B {name}",
                        "n": load.frames,
                        "value": round(value, 2),
                        "unit": unit,
                        "baseline": round(baseline, 2),
                        "ratio": round(value / baseline, 3),
                    }
                )
            print(
                f"{transport:15} {size:7} B {theirs.cpu_us_per_frame:9.1f} us/frame "
                f"{theirs.frames_per_second:10,.0f} frames/s "
                f"{theirs.frames_per_second * size / 1e6:8,.0f} MB/s",
                flush=True,
            )
    return rows


def _median(runs: list[Figures]) -> Figures:
    return Figures(
        statistics.median(run.cpu_us_per_frame for run in runs),
        statistics.median(run.frames_per_second for run in runs),
    )


def main() -> None:
    """Measure, print the figures, and write the JSON file if requested."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="a tenth of the frames, one round")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the figures to FILE")
    arguments = parser.parse_args()
    transports = list(TRANSPORTS)
    if importlib.util.find_spec("zmq") is None:
        print("pyzmq is not installed: only our links are measured")
        transports = ["links"]
    rows = _measure(transports, quick=arguments.quick)
    if arguments.json is not None:
        arguments.json.write_text(json.dumps(rows, indent=2) + "\n")


if __name__ == "__main__":
    main()
