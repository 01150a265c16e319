"""What goes to one peer, in parts, and what its answers change."""

from __future__ import annotations

import pytest

from crdt import LWWMap, Origin, PackedDelta, VersionVector
from presence_actors.core.instants import Instant
from presence_actors.core.replica import transfer as module
from presence_actors.core.replica.transfer import Transfer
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
PEOPLE = [entry(f"user{number}", written=number + 1) for number in range(5)]


def step(flow: Transfer, source: LWWMap, now: int = 0) -> tuple[PackedDelta, int] | None:
    """What the flow would send now."""
    found = flow.next_delta(
        source,
        VersionVector(),
        clock=CLOCK,
        now=Instant(now),
        repeat_at=Instant(now + 500),
        idle=True,
        greet=False,
    )
    return None if found is None else found[:2]


def sent(flow: Transfer, source: LWWMap, now: int = 0) -> tuple[PackedDelta, int]:
    """What the flow sends now."""
    found = step(flow, source, now)
    assert found is not None
    return found


def users(delta: PackedDelta) -> list[str]:
    """Whom a delta is about; it names them all."""
    return [key[1] for key in keys_of(delta) if key is not None]


@pytest.fixture
def flow() -> Transfer:
    """Towards a peer that knows nothing."""
    found = Transfer()
    found.note_seen(NOTHING, PEER)
    return found


@pytest.fixture
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 2)


# A flow.


def test_a_peer_of_which_nothing_is_known_is_greeted_without_rows() -> None:
    """What it lacks cannot be said yet."""
    delta, transfer = sent(Transfer(), map_of(*PEOPLE))
    assert (len(delta.rows), delta.base, delta.new, transfer) == (0, NOTHING, NOTHING, 0)
    assert delta.clock == CLOCK


def test_a_peer_gets_what_it_has_not_seen(flow: Transfer) -> None:
    """Up to our vector, from its own."""
    source = map_of(*PEOPLE)
    seen = VersionVector({PEOPLE[0].origin: stamp(3)})
    flow.note_seen(seen, PEER)
    delta, transfer = sent(flow, source)
    assert (users(delta), delta.base, delta.new, transfer) == (
        ["user3", "user4"],
        seen,
        source.vector,
        1,
    )


def test_the_next_delta_waits_for_the_answer_but_not_for_ever(flow: Transfer) -> None:
    """Without an answer it is repeated, under a new number."""
    source = map_of(*PEOPLE)
    sent(flow, source)
    assert step(flow, source, 499) is None
    delta, transfer = sent(flow, source, 500)
    assert (len(delta.rows), transfer) == (5, 2)


def test_after_the_answer_only_what_changed_since_is_sent(flow: Transfer) -> None:
    """And while nothing did, a promise that wants no answer."""
    source = map_of(*PEOPLE)
    _, transfer = sent(flow, source)
    assert flow.lags(source)
    flow.note_seen(source.vector, PEER)
    assert flow.note_answer(transfer, accepted=True)
    assert not flow.lags(source)
    delta, number = sent(flow, source)
    assert (len(delta.rows), number, delta.new) == (0, 0, source.vector)
    source.apply(delta_of(entry("carol", written=9), base=source.vector), wall_ms=WALL)
    assert flow.lags(source)
    assert users(sent(flow, source)[0]) == ["carol"]


def test_an_answer_to_nothing_is_no_answer(flow: Transfer) -> None:
    """Neither to what was never sent nor to what was answered before."""
    source = map_of(*PEOPLE)
    assert not flow.note_answer(1, accepted=True)
    sent(flow, source)
    assert not flow.note_answer(2, accepted=True)
    assert flow.note_answer(1, accepted=True)
    assert not flow.note_answer(1, accepted=True)


def test_a_refused_delta_is_made_again(flow: Transfer) -> None:
    """From what the peer says that it has seen."""
    source = map_of(*PEOPLE)
    _, transfer = sent(flow, source)
    flow.note_seen(VersionVector({PEOPLE[0].origin: stamp(4)}), PEER)
    assert flow.note_answer(transfer, accepted=False)
    assert flow.lags(source)
    assert users(sent(flow, source)[0]) == ["user4"]


@pytest.mark.usefixtures("_small_parts")
def test_all_parts_but_the_last_leave_the_vector_where_it_is(flow: Transfer) -> None:
    """A receiver of some of them must not claim the others."""
    source = map_of(*PEOPLE)
    told: list[str] = []
    ends: list[VersionVector] = []
    for _ in range(3):
        delta, transfer = sent(flow, source)
        told += users(delta)
        ends.append(delta.new)
        assert delta.base == NOTHING
        assert flow.note_answer(transfer, accepted=True)
    assert told == [f"user{number}" for number in range(5)]
    assert ends == [NOTHING, NOTHING, source.vector]


@pytest.mark.usefixtures("_small_parts")
def test_a_row_that_changes_between_parts_comes_in_a_later_one(flow: Transfer) -> None:
    """The newest version of it only, and before the vector that covers it."""
    source = map_of(*PEOPLE)
    first, transfer = sent(flow, source)
    assert users(first) == ["user0", "user1"]
    flow.note_answer(transfer, accepted=True)
    source.apply(delta_of(entry("user0", written=20), base=source.vector), wall_ms=WALL)
    rest: list[str] = []
    while True:
        delta, transfer = sent(flow, source)
        rest += users(delta)
        flow.note_answer(transfer, accepted=True)
        if delta.new == source.vector:
            break
    assert rest == ["user2", "user3", "user4", "user0"]


@pytest.mark.usefixtures("_small_parts")
def test_parts_get_on_even_if_each_answer_comes_after_the_repetition(flow: Transfer) -> None:
    """A late answer to an earlier copy counts, or a slow link would stay at the first part."""
    source = map_of(*PEOPLE)
    told: list[list[str]] = []
    for round_ in range(6):
        delta, transfer = sent(flow, source, round_ * 1_000)
        told.append(users(delta))
        again, _ = sent(flow, source, round_ * 1_000 + 500)
        assert users(again) == users(delta)
        assert flow.note_answer(transfer, accepted=True)
        if delta.new == source.vector:
            break
    assert told == [["user0", "user1"], ["user2", "user3"], ["user4"]]


def crowd(count: int) -> LWWMap:
    """A map of so many entries, more than the birth of an entry is rounded by."""
    return map_of(*(entry(f"user{number}", written=number + 1) for number in range(count)))


def change(source: LWWMap, user: str, written: int) -> None:
    """An entry that has been there for long changes."""
    source.apply(delta_of(entry(user, written=written), base=source.vector), wall_ms=WALL)


def test_full_keys_are_left_out_once_a_peer_got_a_transfer_to_its_end(flow: Transfer) -> None:
    """It knows every entry by its hash then; of one that is new the key goes along."""
    source = crowd(2_000)
    delta, transfer = sent(flow, source)
    assert None not in keys_of(delta)
    flow.note_seen(source.vector, PEER)
    flow.note_answer(transfer, accepted=True)
    change(source, "user0", 3_000)
    change(source, "carol", 3_001)
    assert [key and key[1] for key in keys_of(sent(flow, source)[0])] == [None, "carol"]


def test_a_peer_that_refuses_gets_all_keys_again(flow: Transfer) -> None:
    """It may have forgotten an entry that it knew."""
    source = crowd(2_000)
    _, transfer = sent(flow, source)
    flow.note_seen(source.vector, PEER)
    flow.note_answer(transfer, accepted=True)
    change(source, "user0", 3_000)
    delta, transfer = sent(flow, source)
    assert keys_of(delta) == [None]
    flow.begin_again()
    flow.note_answer(transfer, accepted=False)
    assert users(sent(flow, source)[0]) == ["user0"]


def test_an_entry_that_changed_late_has_its_key_in_the_part_that_brings_it(
    flow: Transfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It came before the end of the first part, but was not in it: the peer does not know it.

    Without, the peer refused the second part, and the first one was sent again, for ever.
    """
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 1_500)
    source = crowd(2_000)
    change(source, "user0", 3_000)
    first, transfer = sent(flow, source)
    assert users(first)[0] == "user1"
    flow.note_answer(transfer, accepted=True)
    second, _ = sent(flow, source)
    assert users(second)[-1] == "user0"
    assert None not in keys_of(second)


def test_unanswered_transfers_are_bounded(flow: Transfer) -> None:
    """The oldest are forgotten."""
    source = map_of(*PEOPLE)
    for round_ in range(100):
        sent(flow, source, round_ * 500)
    assert len(flow._reached) <= 16
    assert not flow.note_answer(1, accepted=True)
    assert flow.note_answer(100, accepted=True)


def test_a_flow_that_broke_off_begins_at_once(flow: Transfer) -> None:
    """Without waiting for the answer that was due."""
    source = map_of(*PEOPLE)
    sent(flow, source)
    flow.break_off()
    assert len(sent(flow, source, 1)[0].rows) == 5


def test_what_a_peer_has_seen_never_shrinks(flow: Transfer) -> None:
    """An old message says less than a new one."""
    flow.note_seen(VersionVector({PEOPLE[0].origin: stamp(3)}), PEER)
    flow.note_seen(VersionVector({PEOPLE[0].origin: stamp(1)}), PEER)
    assert flow.acked == VersionVector({PEOPLE[0].origin: stamp(3)})


def test_a_word_that_a_later_one_has_overtaken_says_nothing_more(flow: Transfer) -> None:
    """Else what the peer had yet to count then would all be sent to it again."""
    own, other = VersionVector({PEER: stamp(3)}), PEOPLE[0].origin
    later = own.with_component(other, stamp(3))
    flow.note_seen(later, PEER)
    flow.break_off()
    flow.note_seen(VersionVector({PEER: stamp(2)}), PEER)
    assert (flow.acked, flow.is_outdated) == (later, True)
    flow.note_seen(own, PEER)
    assert (flow.acked, flow.is_outdated) == (own, False)


# A peer.


def test_a_peer_that_no_longer_counts_an_origin_gets_again_what_is_of_it(flow: Transfer) -> None:
    """It has kept the rest, also if it refuses for that reason; what it refuses later, it lacks."""
    theirs = entry("zoe", origin=W1)
    source = map_of(*PEOPLE, theirs)
    counted = VersionVector.at(PEOPLE[0].origin, stamp(0))
    flow.note_seen(counted, PEER)
    _, transfer = sent(flow, source)
    flow.note_answer(transfer, accepted=True)
    flow.note_seen(counted.with_component(theirs.origin, stamp(1)), PEER)
    flow.note_seen(counted, PEER)
    flow.note_refusal(0)
    delta, transfer = sent(flow, source)
    assert users(delta) == ["zoe"]
    flow.note_refusal(transfer)
    assert len(sent(flow, source)[0].rows) == len(PEOPLE) + 1


@pytest.mark.usefixtures("_small_parts")
def test_of_who_may_be_replaced_as_a_whole_all_comes_again_with_what_is_looked_for(
    flow: Transfer,
) -> None:
    """The peer holds rows of earlier parts, and takes what is not told from now on for gone."""
    theirs = entry("zoe", origin=W1)
    source = map_of(*PEOPLE, theirs)
    flow.note_seen(VersionVector.at(theirs.origin, stamp(1)), PEER)
    _, transfer = sent(flow, source)
    flow.note_answer(transfer, accepted=True)
    flow.note_seen(NOTHING, PEER)
    told: list[str] = []
    for _ in range(3):
        delta, transfer = sent(flow, source)
        flow.note_answer(transfer, accepted=True)
        told += users(delta)
    assert sorted(told) == sorted([*(row.key[1] for row in PEOPLE), "zoe"])
