"""The ring of transitions: its order, its bound in bytes, and the erasure of forgotten users."""

import tracemalloc

import pytest

from presence_actors.core.explanation import Cause, Recorded
from presence_actors.core.instants import Now
from presence_actors.core.limits import TRANSITION_RING_BYTES_MAX
from presence_actors.core.shared.rules import Marker, Markers, marker_row
from presence_actors.core.shared.transition_ring import TransitionRing

ALICE = "default/user:alice"
BYTES_MAX = 200_000


def add(ring: TransitionRing, topic: str, at: int, session: str = "s", **options) -> None:
    ring.add(topic, Recorded(at, Cause.CONNECTED, session), Now(at, at), **options)


def times(ring: TransitionRing, topic: str = ALICE) -> list[int]:
    return [recorded.at for recorded in ring.latest(topic)]


def forget(ring: TransitionRing, markers: Markers, at: int) -> None:
    markers.add(marker_row("default", "alice", Marker(at, b"secret"), kept_ms=10**9))
    ring.note_marker()


def sweep(ring: TransitionRing) -> None:
    while (due := ring.deadline()) is not None:
        ring.run_due(Now(due, due))


def test_a_lookup_returns_the_last_61_of_one_user_in_one_namespace():
    ring = TransitionRing(Markers(), 7)
    for at in range(5_000):
        add(ring, ALICE if at % 10 == 0 else "other/user:alice", at)
    assert times(ring) == list(range(4_390, 5_000, 10))
    assert times(ring, "default/user:bob") == []
    assert (ring.since, ring.is_full) == (7, False)


@pytest.mark.slow
def test_a_full_ring_has_exactly_the_transitions_since_the_time_that_it_states():
    ring = TransitionRing(Markers(), 0, bytes_max=BYTES_MAX)
    for at in range(10_000):
        add(ring, f"default/user:{at}", at)
    kept = [at for at in range(10_000) if times(ring, f"default/user:{at}")]
    assert ring.is_full
    assert 0 < ring.since < 9_000
    assert kept == list(range(ring.since, 10_000))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["", "\N{PENGUIN}" * 120], ids=["short", "longest"])
def test_the_memory_grows_with_use_up_to_the_limit(name):
    tracemalloc.start()
    try:
        ring = TransitionRing(Markers(), 0, bytes_max=BYTES_MAX)
        empty, _ = tracemalloc.get_traced_memory()
        for at in range(10_000):
            add(ring, f"default/user:{name}{at}", at, name)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert empty < 5_000
    assert 0.8 * BYTES_MAX < peak - empty <= BYTES_MAX + 5_000  # with the record being added


def test_the_two_rings_of_a_node_have_at_most_64_mb():
    assert 2 * TRANSITION_RING_BYTES_MAX <= 64_000_000


def test_a_record_longer_than_a_page_is_left_out():
    ring = TransitionRing(Markers(), 0)
    add(ring, ALICE, 1, "s" * 40_000)
    assert times(ring) == []


def test_a_marker_hides_a_user_at_once_and_the_sweep_overwrites_the_bytes():
    markers = Markers()
    ring = TransitionRing(markers, 0)
    for at in range(3_000):
        add(ring, ALICE if at % 2 else "other/user:alice", at)
    forget(ring, markers, 3_000)
    add(ring, ALICE, 3_001)
    assert times(ring) == []
    sweep(ring)
    assert not any(ALICE.encode() in page.data for page in ring._pages)
    assert len(times(ring, "other/user:alice")) == 61


def test_a_user_who_signs_up_again_is_recorded_until_the_next_marker():
    markers = Markers()
    ring = TransitionRing(markers, 0)
    add(ring, ALICE, 1)
    forget(ring, markers, 2)
    add(ring, ALICE, 3, forgotten_at=2)
    sweep(ring)
    assert times(ring) == [3]
    forget(ring, markers, 4)
    assert times(ring) == []


def test_a_sweep_skips_the_pages_that_were_dropped_meanwhile():
    markers = Markers()
    ring = TransitionRing(markers, 0, bytes_max=BYTES_MAX)
    for at in range(3_000):
        add(ring, ALICE, at)
    forget(ring, markers, 3_000)
    for at in range(3_000):
        add(ring, "default/user:bob", at)
    sweep(ring)
    assert ring.is_full
    assert not any(ALICE.encode() in page.data for page in ring._pages)
