"""Admission during a storm: for any mix of clients, the rate holds and all are admitted."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

from hypothesis import example, given
from hypothesis import strategies as st

from presence_actors.edge.driver.admission_rate import AdmissionRate

_WAIT_MS_MAX = 60_000


_STOCK, _NATIVE = True, False


@example(
    arrivals=[
        *[(0, _NATIVE)] * 7,
        (0, _STOCK),
        (10, _STOCK),
        (10, _STOCK),
        (90, _NATIVE),
        (100, _NATIVE),
    ],
    per_s=100,
    burst=1,
).via("waiting and retrying clients must not exceed the rate together")
@given(
    st.lists(st.tuples(st.integers(0, 300), st.booleans()), max_size=60),
    st.integers(1, 20).map(lambda tens: tens * 10),
    st.integers(1, 5),
)
def test_all_clients_are_admitted_at_the_rate_whether_they_wait_or_retry(
    arrivals: list[tuple[int, bool]], per_s: int, burst: int
) -> None:
    """Stock clients wait for a reserved slot. Native clients retry after the given delay."""
    slots = AdmissionRate(per_s=per_s, burst=burst, wait_ms_max=_WAIT_MS_MAX)
    coming = [(float(at), index, is_stock) for index, (at, is_stock) in enumerate(arrivals)]
    heapify(coming)
    came: list[float] = []
    tries = 0
    while coming:
        at, index, is_stock = heappop(coming)
        tries += 1
        if is_stock:
            wait_ms = slots.reserve(at, wait_ms_max=_WAIT_MS_MAX)
            assert wait_ms is not None
            came.append(at + wait_ms)
        elif wait_ms := slots.take(at):
            heappush(coming, (at + wait_ms, index, is_stock))
        else:
            came.append(at)
    assert len(came) == len(arrivals)
    # A retrying client may find its slot taken, at most once per other client.
    assert tries <= len(arrivals) * (len(arrivals) + 1)
    came.sort()
    for first, start in enumerate(came):
        for last in range(first, len(came)):
            # Both times may be rounded to a whole millisecond.
            most = burst + (came[last] - start + 2) * per_s / 1_000 + 1
            assert last - first + 1 <= most
