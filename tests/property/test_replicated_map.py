"""Copies converge to a plain model, whatever becomes of their deltas and however clocks differ."""

import contextlib
import copy
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import ReplicatedMap, StampTooFar

pytestmark = pytest.mark.slow

COPIES = st.integers(0, 3)
STEPS = st.one_of(
    st.tuples(st.just("write"), COPIES, st.sampled_from("abcde"), st.booleans()),
    st.tuples(st.just("ask"), COPIES, COPIES, st.sampled_from([1, 1, 2, None])),
    st.tuples(st.just("sync"), COPIES, COPIES, st.sampled_from([1, 1, 2, None])),
    # Any delta so far, to its asker or to another copy. Those that are never drawn are lost.
    st.tuples(st.just("deliver"), st.just(-1) | st.integers(0, 99), st.none() | COPIES),
    st.tuples(st.just("skew"), COPIES, st.integers(-20, 20)),
    st.tuples(st.just("restart"), COPIES),
)
DAY = 86_400
WRONG_CLOCKS = st.one_of(
    st.tuples(st.just("skew"), COPIES, st.sampled_from([0, DAY, DAY, -DAY])),
    st.tuples(st.just("restamp"), COPIES),
)


class Play:
    """Four copies beside the model: a list of all writes, each with the time that decides.

    A write's time is that of its copy's clock, but after that of all that the copy has heard of.
    """

    def __init__(self) -> None:
        self.now_s, self.skews_s = 1_000_000, [0] * 4
        self.copies = [ReplicatedMap(clock=lambda n=n: self.clock(n)) for n in range(4)]
        self.heard = [(0, 0)] * 4
        self.writes, self.deltas = [], []

    def clock(self, n):
        return self.now_s + self.skews_s[n]

    def write(self, n, key, is_delete):
        self.now_s += len(self.writes) % 2
        self.heard[n] = max((self.clock(n), 0), (self.heard[n][0], self.heard[n][1] + 1))
        value = None if is_delete else len(self.writes)
        self.writes.append((self.heard[n], n, key, value))
        self.copies[n].delete(key) if is_delete else self.copies[n].set(key, value)
        assert self.copies[n].get(key) == value

    def ask(self, asker, sender, limit):
        delta = self.copies[sender].delta_for(self.copies[asker].seen(), limit=limit)
        self.deltas.append((asker, delta, self.heard[sender] if delta else (0, 0)))
        return delta

    def sync(self, asker, sender, limit):
        delta = self.ask(asker, sender, limit)
        self.deliver(-1, asker)
        return delta

    def deliver(self, index, to):
        if self.deltas:
            asker, delta, time = self.deltas[index % len(self.deltas)]
            to = asker if to is None else to
            self.copies[to].merge(delta)
            self.heard[to] = max(self.heard[to], time)

    def skew(self, n, seconds):
        self.skews_s[n] = seconds

    def restart(self, n):
        self.copies[n] = copy.copy(self.copies[n])

    def restamp(self, n):
        before = self.copies[n].items()
        self.copies[n].restamp()
        assert self.copies[n].items() == before

    def settle(self, copies):
        for asker, sender in 2 * [*permutations(copies, 2)]:
            assert not all(self.sync(asker, sender, 2) for _ in range(5)), "it never ends"
        first, *others = (self.copies[n].items() for n in copies)
        assert all(other == first for other in others)
        return dict(first)


@given(st.lists(STEPS, min_size=10, max_size=60))
def test_copies_converge_to_the_last_write_of_each_key(steps) -> None:
    play = Play()
    for name, *arguments in steps:
        getattr(play, name)(*arguments)
    play.settle(range(3))  # They agree even if the fourth never returns.
    settled = play.settle(range(4))
    for key in "abcde":
        writes = [(time, value) for time, _, at, value in play.writes if at == key]
        last = max((time for time, _ in writes), default=None)
        assert settled.get(key) in ([value for time, value in writes if time == last] or [None])


@given(st.lists(STEPS | WRONG_CLOCKS, min_size=10, max_size=60), st.booleans())
def test_copies_converge_after_wrong_clocks_once_they_restamp_or_that_day_has_come(
    steps, restamps
) -> None:
    play = Play()
    for name, *arguments in steps:
        with contextlib.suppress(StampTooFar):
            getattr(play, name)(*arguments)
    for n in range(4):
        play.skew(n, 0 if restamps else DAY)
        play.restamp(n)
    play.settle(range(4))
