"""Tests the deltas for one peer, and the effect of its answers."""

from __future__ import annotations

import pytest

from crdt import LWWMap, Origin, PackedDelta, VersionVector
from presence_actors.core.instants import Instant
from presence_actors.core.replica import repair as module
from presence_actors.core.replica.repair import Transfer
from tests.unit.core.builders import (
    NOTHING,
    W1,
    W2,
    WALL,
    delta_of,
    entry,
    keys_of,
    map_of,
    stamp,
)

CLOCK = stamp(0)
PEER = Origin(W2)
USERS = [entry(f"user{number}", written=number + 1) for number in range(5)]


def step(transfer: Transfer, source: LWWMap, now: int = 0) -> tuple[PackedDelta, int] | None:
    """Return the next delta and its number, or None."""
    found = transfer.next_delta(
        source,
        VersionVector(),
        clock=CLOCK,
        now=Instant(now),
        repeat_at=Instant(now + 500),
        idle=True,
        greet=False,
    )
    return None if found is None else found[:2]


def sent(transfer: Transfer, source: LWWMap, now: int = 0) -> tuple[PackedDelta, int]:
    """Return the next delta, which must exist, and its number."""
    found = step(transfer, source, now)
    assert found is not None
    return found


def users(delta: PackedDelta) -> list[str]:
    """Return the users of the rows that have their full key."""
    return [key[1] for key in keys_of(delta) if key is not None]


@pytest.fixture
def transfer() -> Transfer:
    """Return a transfer to a peer with an empty vector."""
    found = Transfer()
    found.note_seen(NOTHING, PEER)
    return found


@pytest.fixture
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 2)


# Deltas and answers.


def test_a_peer_of_which_nothing_is_known_is_greeted_without_rows() -> None:
    """The missing rows cannot be computed without its vector."""
    delta, number = sent(Transfer(), map_of(*USERS))
    assert (len(delta.rows), delta.base, delta.new, number) == (0, NOTHING, NOTHING, 0)
    assert delta.clock == CLOCK


def test_a_peer_gets_what_it_has_not_seen(transfer: Transfer) -> None:
    """The delta leads from its vector to ours."""
    source = map_of(*USERS)
    seen = VersionVector({USERS[0].origin: stamp(3)})
    transfer.note_seen(seen, PEER)
    delta, number = sent(transfer, source)
    assert (users(delta), delta.base, delta.new, number) == (
        ["user3", "user4"],
        seen,
        source.vector,
        1,
    )


def test_the_next_delta_waits_for_the_answer_but_not_for_ever(transfer: Transfer) -> None:
    """Without an answer it is repeated, under a new number."""
    source = map_of(*USERS)
    sent(transfer, source)
    assert step(transfer, source, 499) is None
    delta, number = sent(transfer, source, 500)
    assert (len(delta.rows), number) == (5, 2)


def test_after_the_answer_only_what_changed_since_is_sent(transfer: Transfer) -> None:
    """Without changes, a promise is sent, which needs no answer."""
    source = map_of(*USERS)
    _, number = sent(transfer, source)
    assert transfer.lags(source)
    transfer.note_seen(source.vector, PEER)
    assert transfer.note_answer(number, accepted=True)
    assert not transfer.lags(source)
    delta, number = sent(transfer, source)
    assert (len(delta.rows), number, delta.new) == (0, 0, source.vector)
    source.apply(delta_of(entry("carol", written=9), base=source.vector), wall_ms=WALL)
    assert transfer.lags(source)
    assert users(sent(transfer, source)[0]) == ["carol"]


def test_an_answer_to_an_unknown_or_answered_delta_is_ignored(transfer: Transfer) -> None:
    source = map_of(*USERS)
    assert not transfer.note_answer(1, accepted=True)
    sent(transfer, source)
    assert not transfer.note_answer(2, accepted=True)
    assert transfer.note_answer(1, accepted=True)
    assert not transfer.note_answer(1, accepted=True)


def test_a_refused_delta_is_made_again(transfer: Transfer) -> None:
    """The new delta starts from the vector that the peer reported."""
    source = map_of(*USERS)
    _, number = sent(transfer, source)
    transfer.note_seen(VersionVector({USERS[0].origin: stamp(4)}), PEER)
    assert transfer.note_answer(number, accepted=False)
    assert transfer.lags(source)
    assert users(sent(transfer, source)[0]) == ["user4"]


@pytest.mark.usefixtures("_small_parts")
def test_all_parts_but_the_last_leave_the_vector_where_it_is(transfer: Transfer) -> None:
    """Otherwise the receiver's vector would cover rows that have not arrived."""
    source = map_of(*USERS)
    told: list[str] = []
    ends: list[VersionVector] = []
    for _ in range(3):
        delta, number = sent(transfer, source)
        told += users(delta)
        ends.append(delta.new)
        assert delta.base == NOTHING
        assert transfer.note_answer(number, accepted=True)
    assert told == [f"user{index}" for index in range(5)]
    assert ends == [NOTHING, NOTHING, source.vector]


@pytest.mark.usefixtures("_small_parts")
def test_a_row_that_changes_between_parts_comes_in_a_later_one(transfer: Transfer) -> None:
    """Only its newest version is sent, no later than the vector that covers it."""
    source = map_of(*USERS)
    first, number = sent(transfer, source)
    assert users(first) == ["user0", "user1"]
    transfer.note_answer(number, accepted=True)
    source.apply(delta_of(entry("user0", written=20), base=source.vector), wall_ms=WALL)
    rest: list[str] = []
    while True:
        delta, number = sent(transfer, source)
        rest += users(delta)
        transfer.note_answer(number, accepted=True)
        if delta.new == source.vector:
            break
    assert rest == ["user2", "user3", "user4", "user0"]


@pytest.mark.usefixtures("_small_parts")
def test_a_transfer_progresses_even_if_each_answer_arrives_after_the_resend(
    transfer: Transfer,
) -> None:
    """A late answer to an earlier copy counts, or a slow link would stay at the first part."""
    source = map_of(*USERS)
    told: list[list[str]] = []
    for round_ in range(6):
        delta, number = sent(transfer, source, round_ * 1_000)
        told.append(users(delta))
        again, _ = sent(transfer, source, round_ * 1_000 + 500)
        assert users(again) == users(delta)
        assert transfer.note_answer(number, accepted=True)
        if delta.new == source.vector:
            break
    assert told == [["user0", "user1"], ["user2", "user3"], ["user4"]]


def crowd(count: int) -> LWWMap:
    """Return a map with `count` entries, enough to exceed the rounding of their log positions."""
    return map_of(*(entry(f"user{number}", written=number + 1) for number in range(count)))


def change(source: LWWMap, user: str, written: int) -> None:
    """Write a new version of a user's entry."""
    source.apply(delta_of(entry(user, written=written), base=source.vector), wall_ms=WALL)


def test_full_keys_are_omitted_after_a_complete_transfer(transfer: Transfer) -> None:
    """The peer can then resolve every hash. Only new entries carry their key."""
    source = crowd(2_000)
    delta, number = sent(transfer, source)
    assert None not in keys_of(delta)
    transfer.note_seen(source.vector, PEER)
    transfer.note_answer(number, accepted=True)
    change(source, "user0", 3_000)
    change(source, "carol", 3_001)
    assert [key and key[1] for key in keys_of(sent(transfer, source)[0])] == [None, "carol"]


def test_a_peer_that_refuses_gets_all_keys_again(transfer: Transfer) -> None:
    """It may have forgotten an entry that it knew."""
    source = crowd(2_000)
    _, number = sent(transfer, source)
    transfer.note_seen(source.vector, PEER)
    transfer.note_answer(number, accepted=True)
    change(source, "user0", 3_000)
    delta, number = sent(transfer, source)
    assert keys_of(delta) == [None]
    transfer.restart()
    transfer.note_answer(number, accepted=False)
    assert users(sent(transfer, source)[0]) == ["user0"]


def test_an_entry_that_changed_late_has_its_key_in_the_part_that_brings_it(
    transfer: Transfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry was added within the first part's range, but its row is in the second part.

    Without the key, the peer would refuse the second part and the transfer would restart forever.
    """
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 1_500)
    source = crowd(2_000)
    change(source, "user0", 3_000)
    first, number = sent(transfer, source)
    assert users(first)[0] == "user1"
    transfer.note_answer(number, accepted=True)
    second, _ = sent(transfer, source)
    assert users(second)[-1] == "user0"
    assert None not in keys_of(second)


def test_unanswered_transfers_are_bounded(transfer: Transfer) -> None:
    """The oldest are forgotten."""
    source = map_of(*USERS)
    for round_ in range(100):
        sent(transfer, source, round_ * 500)
    assert len(transfer._reached) <= 16
    assert not transfer.note_answer(1, accepted=True)
    assert transfer.note_answer(100, accepted=True)


def test_an_interrupted_transfer_does_not_wait_for_its_answer(transfer: Transfer) -> None:
    source = map_of(*USERS)
    sent(transfer, source)
    transfer.interrupt()
    assert len(sent(transfer, source, 1)[0].rows) == 5


def test_what_a_peer_has_seen_never_shrinks(transfer: Transfer) -> None:
    """A late report does not lower a component."""
    transfer.note_seen(VersionVector({USERS[0].origin: stamp(3)}), PEER)
    transfer.note_seen(VersionVector({USERS[0].origin: stamp(1)}), PEER)
    assert transfer.acked == VersionVector({USERS[0].origin: stamp(3)})


def test_an_overtaken_report_is_ignored(transfer: Transfer) -> None:
    """Otherwise all rows of the origins missing from it would be sent again."""
    own, other = VersionVector({PEER: stamp(3)}), USERS[0].origin
    later = own.with_component(other, stamp(3))
    transfer.note_seen(later, PEER)
    transfer.interrupt()
    transfer.note_seen(VersionVector({PEER: stamp(2)}), PEER)
    assert (transfer.acked, transfer.is_outdated) == (later, True)
    transfer.note_seen(own, PEER)
    assert (transfer.acked, transfer.is_outdated) == (own, False)


# Rescans.


def test_a_peer_that_stops_trusting_an_origin_gets_its_rows_again(transfer: Transfer) -> None:
    """It keeps other rows, even if it refuses an earlier delta. A later refusal resends all."""
    theirs = entry("zoe", origin=W1)
    source = map_of(*USERS, theirs)
    counted = VersionVector.at(USERS[0].origin, stamp(0))
    transfer.note_seen(counted, PEER)
    _, number = sent(transfer, source)
    transfer.note_answer(number, accepted=True)
    transfer.note_seen(counted.with_component(theirs.origin, stamp(1)), PEER)
    transfer.note_seen(counted, PEER)
    transfer.note_refusal(0)
    delta, number = sent(transfer, source)
    assert users(delta) == ["zoe"]
    transfer.note_refusal(number)
    assert len(sent(transfer, source)[0].rows) == len(USERS) + 1


@pytest.mark.usefixtures("_small_parts")
def test_a_rescan_resends_every_origin_that_the_peer_may_fully_resync(
    transfer: Transfer,
) -> None:
    """The peer has rows from earlier parts, and would drop those that are not sent again."""
    theirs = entry("zoe", origin=W1)
    source = map_of(*USERS, theirs)
    transfer.note_seen(VersionVector.at(theirs.origin, stamp(1)), PEER)
    _, number = sent(transfer, source)
    transfer.note_answer(number, accepted=True)
    transfer.note_seen(NOTHING, PEER)
    told: list[str] = []
    for _ in range(3):
        delta, number = sent(transfer, source)
        transfer.note_answer(number, accepted=True)
        told += users(delta)
    assert sorted(told) == sorted([*(row.key[1] for row in USERS), "zoe"])
