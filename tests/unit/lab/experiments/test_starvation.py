"""Which counts of the kernel void a run."""

from itertools import accumulate
from types import SimpleNamespace

import pytest

from presence_actors.lab.experiments.real import starvation
from presence_actors.lab.experiments.schedule import FellBehind


class Machine:
    name = "b"

    def __init__(self, waits_s):
        self._counts = accumulate(waits_s)

    def waits_for_cpu(self):
        return {7: next(self._counts)}


def watch(monkeypatch, waits_s):
    seconds = iter(range(len(waits_s)))
    monkeypatch.setattr(starvation, "time", SimpleNamespace(monotonic=seconds.__next__))
    check = starvation.Starvation([Machine(waits_s)])
    for _ in waits_s:
        check.require_none()


@pytest.mark.parametrize("waits_s", [[0] + [0.6] * 5, [0, 0, 1, 1, 1], [0, 2, 1, 1]])
def test_a_thread_that_waits_for_over_half_of_five_seconds_voids_the_run(monkeypatch, waits_s):
    with pytest.raises(FellBehind, match="the machine b waited for a CPU"):
        watch(monkeypatch, waits_s)


@pytest.mark.parametrize("waits_s", [[40] + [0.4] * 20, [0, 0, 26.5, 0, 0, 0, 0]])
def test_shorter_waits_and_a_sleep_that_is_booked_as_a_wait_do_not(monkeypatch, waits_s):
    watch(monkeypatch, waits_s)
