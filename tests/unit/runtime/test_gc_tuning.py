"""Tuning of the garbage collector."""

import gc

from presence_actors.runtime.gc_tuning import tune_collector


def test_existing_objects_are_frozen_and_the_threshold_is_raised() -> None:
    """A collection still finds cycles that are created later."""
    # An earlier test may have run a command in this process, which tunes the collector too.
    gc.unfreeze()
    gc.set_threshold(700, 10, 10)
    before = gc.get_threshold()
    try:
        tune_collector()
        assert gc.get_freeze_count() > 0
        assert gc.get_threshold()[0] > before[0]
        cycle: list[object] = []
        cycle.append(cycle)
        del cycle
        assert gc.collect() >= 1
    finally:
        gc.unfreeze()
        gc.set_threshold(*before)
