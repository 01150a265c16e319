"""Other people's work on a machine of a shared Ray. It runs there as a script, with only Ray.

Usage: neighbours.py compute SECONDS | move-in RAY_NODE | grow | mock-memory MEGABYTES
"""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import ray

_NAME = {"name": "trainer", "namespace": "neighbours"}
_STEP_MB, _MOST_MB = 100, 2_500


def burn(until: float) -> float:
    began = time.process_time()
    while time.time() < until:
        pass
    return time.process_time() - began


class Trainer:
    def __init__(self) -> None:
        self._held: list[bytes] = []

    def grow(self, megabytes: int) -> None:
        self._held.append(b"x" * megabytes * 10**6)


def compute(seconds: str) -> str:
    """Keep every CPU of Ray busy. Return the CPU time that each task has had."""
    task, cpus = ray.remote(burn), int(ray.cluster_resources()["CPU"])
    until = time.time() + float(seconds)
    return " ".join(f"{one:.0f}" for one in ray.get([task.remote(until) for _ in range(cpus)]))


def move_in(ray_node: str) -> str:
    """Start an actor that has Ray's defaults, and is small so far."""
    there = {"ray.io/node-id": ray_node}
    actor = ray.remote(Trainer).options(lifetime="detached", label_selector=there, **_NAME).remote()
    ray.get(actor.grow.remote(1))
    return "started"


def grow() -> str:
    """Let that actor take memory until it dies."""
    actor = ray.get_actor(**_NAME)
    for taken in range(_STEP_MB, _MOST_MB, _STEP_MB):
        try:
            ray.get(actor.grow.remote(_STEP_MB))
        except ray.exceptions.RayError as error:
            return f"{type(error).__name__} at {taken} MB"
        time.sleep(0.5)
    ray.kill(actor)
    return "alive"


def _used_kb() -> int:
    pages = 0
    for path in Path("/proc").glob("[0-9]*/statm"):
        with contextlib.suppress(OSError):
            _, resident, shared, *_ = map(int, path.read_text().split())
            pages += resident - shared
    return pages * os.sysconf("SC_PAGE_SIZE") // 1_024


def mock_memory(megabytes: str) -> None:
    """Show this machine 95 % full, where Ray acts, once its processes have grown by so much."""
    total = int(Path("/proc/meminfo").read_text().split()[1])
    full = _used_kb() + int(megabytes) * 1_000
    file = os.open("meminfo", os.O_CREAT | os.O_WRONLY, 0o644)

    def update() -> None:
        free = max(0, total // 20 + full - _used_kb())
        sizes = {"MemTotal": total, "MemFree": free, "MemAvailable": free}
        sizes |= dict.fromkeys(("Buffers", "Cached", "SwapTotal", "SwapFree"), 0)
        os.pwrite(file, "".join(f"{key}: {kb:12} kB\n" for key, kb in sizes.items()).encode(), 0)

    update()
    subprocess.run(["/bin/mount", "--bind", "meminfo", "/proc/meminfo"], check=True)
    while os.path.ismount("/proc/meminfo"):
        update()
        time.sleep(0.1)


if __name__ == "__main__":
    _, verb, *arguments = sys.argv
    if verb == "mock-memory":
        mock_memory(*arguments)
    else:
        ray.init("auto", log_to_driver=False)
        work = {"compute": compute, "move-in": move_in, "grow": grow}[verb]
        sys.stdout.write(f"{work(*arguments)}\n")
