"""Tuning of the garbage collector."""

import gc
import weakref

import pytest

from presence_actors.runtime import gc_tuning
from presence_actors.runtime.gc_tuning import tune_collector


@pytest.mark.slow
def test_existing_objects_are_frozen_and_the_threshold_is_raised() -> None:
    """A collection still finds cycles that are created later."""
    # An earlier test may have run a command in this process, which tunes the collector too.
    gc.unfreeze()
    before = gc.get_threshold()
    gc.set_threshold(700, 10, 10)
    try:
        tune_collector()
        assert gc.get_freeze_count() > 0
        assert gc.get_threshold()[0] > 700
        cycle: list[object] = []
        cycle.append(cycle)
        del cycle
        assert gc.collect() >= 1
    finally:
        gc.unfreeze()
        gc.set_threshold(*before)


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.mark.slow
def test_a_server_scans_old_objects_only_after_its_memory_has_doubled(monkeypatch) -> None:
    blocks = 100
    monkeypatch.setattr(gc_tuning, "_YOUNG_SECONDS", 0)
    monkeypatch.setattr(gc_tuning, "_FULL_SCAN_INTERVALS", 1)
    monkeypatch.setattr(gc_tuning.sys, "getallocatedblocks", lambda: blocks)
    server = gc_tuning.collect_in_slices()
    server.send(None)
    try:
        kept = Cycle()
        young, old = weakref.ref(Cycle()), weakref.ref(kept)
        server.send(None)
        del kept
        gc.collect()
        server.send(None)
        assert (young(), old() is None) == (None, False)
        blocks = 200
        server.send(None)
        assert old() is None
    finally:
        server.close()
        gc.unfreeze()
