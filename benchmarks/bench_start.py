"""Compares the start of `presence serve` with that of `presence up`, both with their defaults.

The time runs from the command until `/readyz` answers. Memory is the proportional set size of all
the service's processes, which counts a page that they share only once.
"""

import contextlib
import http.client
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import psutil

from benchmarks.runner import RunContext, Runner
from presence_actors.actors.local.addresses import free_ports
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun

_PRESENCE = (sys.executable, "-m", "presence_actors.cli")


def commands(context: RunContext) -> Iterator[Figure]:
    """Start the two commands in turn."""
    count = 1 if context.options.quick else 5
    runs: dict[str, list[tuple[float, ...]]] = {"serve": [], "up": []}
    for index in range(count):
        for command, results in runs.items():
            results.append(_start(command, context.folder / f"{command}-{index}"))
    for index, (name, unit) in enumerate((("until ready", "s"), ("CPU", "s"), ("memory", "MB"))):
        serve, up = (median(one[index] for one in results) for results in runs.values())
        yield Figure(f"presence serve, {name}", count, serve, unit, up, "presence up", aim=0.2)


def server(context: RunContext) -> Iterator[Figure]:
    """Start and stop a `Server`, as the fixture does for each test."""
    # Not before `commands`, whose servers would share its libraries and so look smaller.
    from presence_actors.embedded import Server  # noqa: PLC0415

    count = 10 if context.options.quick else 100
    for nodes in (1, 2):
        began = time.monotonic()
        for _ in range(count):
            Server(nodes=nodes).start().stop()
        mean_ms = (time.monotonic() - began) * 1_000 / count
        yield Figure(f"Server(nodes={nodes}), start and stop", count, mean_ms, "ms")


def _start(command: str, states: Path) -> tuple[float, float, float]:
    """Return the seconds until the service is ready, and its CPU seconds and megabytes."""
    port, environment = free_ports(2), {**os.environ, "PRESENCE_STATE_DIR": str(states)}
    words = [*_PRESENCE, command, f"--port={port}", "--log-level=error"]
    began, ended_s = time.monotonic(), sum(os.times()[2:4])
    with subprocess.Popen(words, env=environment, stdout=subprocess.DEVNULL) as process:
        try:
            while not _is_ready(port):
                if process.poll():
                    raise InvalidRun(f"presence {command} has failed")
                time.sleep(0.01)
            ready_s = time.monotonic() - began
            if command == "up":
                process.wait()
            cpu_s, memory = sum(os.times()[2:4]) - ended_s, 0
            for one in psutil.process_iter():
                with contextlib.suppress(psutil.Error):
                    if one.environ().get("PRESENCE_STATE_DIR") == str(states):
                        cpu_s += sum(one.cpu_times()[:4])
                        memory += one.memory_full_info().pss
            return ready_s, cpu_s, memory / 1e6
        finally:
            subprocess.run([*_PRESENCE, "down"], env=environment, capture_output=True, check=False)
            process.terminate()


def _is_ready(port: int) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    with contextlib.closing(connection), contextlib.suppress(OSError):
        connection.request("GET", "/readyz")
        return connection.getresponse().status == http.client.OK
    return False


if __name__ == "__main__":
    Runner("The start", [commands, server], quick="one start of each command").run()
