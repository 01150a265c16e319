"""Tunes the garbage collector for a process with many long-lived objects and few cycles.

By default the collector scans all live objects whenever their number has grown by a fraction. With
20,000 connections each scan takes a tenth of a second and finds nothing.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Iterator
from typing import Final

__all__ = ["collector_paused", "tune_collector"]

_THRESHOLDS: Final = (5_000, 1_000, 100)


def tune_collector() -> None:
    """Freeze the existing objects and collect the rest rarely. Call this after startup."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_THRESHOLDS)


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
