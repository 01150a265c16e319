"""Stretches the two parts of a node's ticks that no setting reaches, for `growth_real`.

A node near its limit works in batches, and its peers' frames arrive within 1 ms. A slowed node
would take itself for quiet, and give up on its peers. Python imports this file by itself, also in
another installation, so it uses only what release 0.5.0 has.
"""

import os
from typing import Any

from presence_actors.core.instants import Instant
from presence_actors.core.shared import ticks

_LATER_MS = int(os.environ["PRESENCE_BENCH_SLOW"]) - 1
_usual_limit, _note_input = ticks.busy_above, ticks.TickSchedule.note_input


def _limit(frames_per_batch: float) -> float:
    """Be busy from the first turn on, which sets this policy. Until then, users connect."""
    return -1 if os.sched_getscheduler(0) == os.SCHED_BATCH else _usual_limit(frames_per_batch)


def _note_later(self: ticks.TickSchedule[Any], now: Instant, **others: bool) -> None:
    _note_input(self, Instant(now + _LATER_MS * self._awaits_peers), **others)


ticks.busy_above = _limit
ticks.TickSchedule.note_input = _note_later  # type: ignore[method-assign]
