"""Tests the trace hash that identifies a run."""

import pytest

from tests.simulation.steering import arrive, small_world

pytestmark = pytest.mark.simulation


def test_the_trace_tells_runs_apart():
    first, second = small_world(), small_world()
    assert first.trace_hash == second.trace_hash
    arrive(first, "alice", [0])
    arrive(second, "bob", [0])
    assert first.trace_hash != second.trace_hash
