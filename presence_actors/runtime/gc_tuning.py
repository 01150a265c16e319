"""Tunes the garbage collector for a process with many long-lived objects and few cycles.

By default the collector scans all live objects whenever their number has grown by a fraction. With
20,000 connections each scan takes a tenth of a second and finds nothing.

A server cannot afford even a rare scan of everything, so it scans each object only while it is
young. What lives as long as a connection must therefore end without a cycle.
"""

import asyncio
import contextlib
import gc
import sys
from collections.abc import Iterator
from typing import Final

_THRESHOLDS: Final = (5_000, 1_000, 100)
#: A server collects after this growth. New objects that replace old ones are no growth, so it also
#: collects at an interval.
_YOUNG_OBJECTS: Final = 10_000
_YOUNG_SECONDS: Final = 5
#: A server scans everything after this many intervals, if its objects have grown by this factor.
_FULL_SCAN_INTERVALS: Final = 720
_FULL_SCAN_GROWTH: Final = 2


def tune_collector() -> None:
    """Freeze the existing objects and collect the rest rarely. Call this after startup."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_THRESHOLDS)


async def collect_in_slices() -> None:
    """Keep the collections of a server short until cancelled, including those that Ray requests."""
    before, blocks = gc.get_threshold(), sys.getallocatedblocks()
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
    gc.callbacks.append(_freeze_survivors)
    try:
        while True:
            for _ in range(_FULL_SCAN_INTERVALS):
                await asyncio.sleep(_YOUNG_SECONDS)
                gc.collect(0)
            if sys.getallocatedblocks() >= _FULL_SCAN_GROWTH * blocks:
                gc.unfreeze()  # A library may have left old cycles behind.
                gc.collect()
                blocks = sys.getallocatedblocks()
    finally:
        gc.callbacks.remove(_freeze_survivors)
        gc.set_threshold(*before)


def _freeze_survivors(phase: str, _collection: dict[str, int]) -> None:
    if phase == "stop":
        gc.freeze()


@contextlib.contextmanager
def collector_paused() -> Iterator[None]:
    """Pause the collector while many long-lived objects are created."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
