"""Notices that this host has too little CPU for a real system, which would make it look wrong."""

import time
from collections import deque
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.experiments.schedule import FellBehind

#: A thread is starved if it has been ready to run, but without a CPU, for half of so long.
_WINDOW_SECONDS: Final = 5.0


class Starvation:
    """Compares the kernel's counts of the time that each thread has waited for a CPU."""

    def __init__(self, machines: Sequence[Machine]) -> None:
        self._machines = machines
        #: (time, {(machine, thread): seconds waited}), back to the start of the window.
        self._samples: deque[tuple[float, dict[tuple[Machine, int], float]]] = deque()

    def require_none(self) -> None:
        """Take a sample, and raise `FellBehind` if a thread is starved. Call it every second."""
        now, samples = time.monotonic(), self._samples
        waits = {
            (machine, thread): seconds
            for machine in self._machines
            for thread, seconds in machine.waits_for_cpu().items()
        }
        samples.append((now, waits))
        while len(samples) > 1 and samples[1][0] <= now - _WINDOW_SECONDS:
            samples.popleft()
        began, totals = samples[0][0], dict.fromkeys(waits, 0.0)
        for (earlier, before), (later, after) in pairwise(samples):
            for key in totals.keys() & before.keys() & after.keys():
                # A count can jump by more than the time that has passed, probably by a sleep.
                totals[key] += min(after[key] - before[key], later - earlier)
        for key, waited in totals.items():
            if waited > max(_WINDOW_SECONDS, now - began) / 2:
                raise FellBehind(
                    what=f"a program on the machine {key[0].name} waited for a CPU for "
                    f"{waited:.1f} s of {now - began:.1f} s; free this machine's processors, or "
                    "use fewer jobs, users or sites",
                    where="",
                )
