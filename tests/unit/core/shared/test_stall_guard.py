"""Tests when the stall guard suspends expiry."""

from __future__ import annotations

from presence_actors.core.instants import Instant
from presence_actors.core.shared.stall_guard import StallGuard


def stall_guard() -> StallGuard:
    """Return a guard that is active for 500 ms after a stall of 1,000 ms."""
    return StallGuard(Instant(0), stall_ms=1_000, span_ms=500)


def test_a_short_delay_does_not_activate_the_guard() -> None:
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(1_099))
    assert not guard.is_active(Instant(1_099))


def test_a_stall_activates_the_guard_for_its_span() -> None:
    """The span includes its start and excludes its end."""
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(1_100))
    assert guard.is_active(Instant(1_100))
    assert guard.is_active(Instant(1_599))
    assert not guard.is_active(Instant(1_600))


def test_only_another_stall_extends_the_span() -> None:
    guard = stall_guard()
    guard.note(due=Instant(100), now=Instant(2_000))
    guard.note(due=Instant(2_010), now=Instant(2_020))
    assert guard.until == 2_500
    guard.note(due=Instant(2_100), now=Instant(4_000))
    assert guard.until == 4_500


def test_a_machine_without_a_deadline_cannot_be_late() -> None:
    """Nothing was due, so nothing was missed."""
    guard = stall_guard()
    guard.note(due=None, now=Instant(99_000))
    assert not guard.is_active(Instant(99_000))
