"""Tests the deltas for one peer, and the effect of its answers."""

import pytest

from crdt import Key, LWWMap, Origin, PackedRows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.instants import Instant
from presence_actors.core.limits import GOSSIP_LISTED_MAX
from presence_actors.core.replica.peers import repair as module
from presence_actors.core.replica.peers.repair import Range, Transfer
from tests.unit.core.builders import (
    NOTHING,
    W1,
    W2,
    WALL,
    delta_of,
    entry,
    map_of,
    stamp,
)

KNOBS = Knobs()
START = Instant(0)
#: How long a delta that is not urgent waits for its acknowledgement.
PATIENCE_MS = KNOBS.resend_ms + KNOBS.gossip_idle_ms
PEER = Origin(W2)
USERS = [entry(f"user{number}", written=number + 1) for number in range(5)]


def step(
    transfer: Transfer, source: LWWMap, now: int = 0, *, urgent: bool = False, idle: bool = True
) -> Range | None:
    """Return the next range, or None."""
    return transfer.next_range(source, NOTHING, Instant(now), idle=idle, urgent=urgent)


def sent(transfer: Transfer, source: LWWMap, now: int = 0, *, urgent: bool = False) -> Range:
    """Return the next range, which must exist."""
    found = step(transfer, source, now, urgent=urgent)
    assert found is not None
    return found


def delivered(transfer: Transfer, source: LWWMap) -> Range:
    """Return the next range, and acknowledge it."""
    delta = sent(transfer, source)
    transfer.note_accepted(delta.number, START)
    return delta


def keys_of(delta: Range) -> list[Key | None]:
    """Return the full key of each row, or None where it is omitted."""
    rows = delta.rows
    if isinstance(rows, PackedRows):
        return [None] * len(rows) if rows.ids is None else rows.ids.tolist()
    return [row.key for row in rows or ()]


def users(delta: Range) -> list[str]:
    """Return the users of the rows that have their full key."""
    return [key[1] for key in keys_of(delta) if key is not None]


@pytest.fixture
def transfer() -> Transfer:
    """Return a transfer to a peer with an empty vector."""
    found = Transfer(KNOBS)
    found.note_seen(NOTHING, PEER)
    return found


@pytest.fixture
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 2)


@pytest.fixture
def _one_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 5_000)


@pytest.fixture
def _columns_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "GOSSIP_LISTED_MAX", 0)


# Deltas and answers.


def test_a_peer_of_which_nothing_is_known_gets_no_rows() -> None:
    """The missing rows cannot be computed without its vector."""
    assert step(Transfer(KNOBS), map_of(*USERS)) is None


def test_a_peer_gets_what_it_has_not_seen(transfer: Transfer) -> None:
    transfer.note_seen(VersionVector({USERS[0].origin: stamp(3)}), PEER)
    assert sent(transfer, map_of(*USERS)) == Range((0, 5), 0, 1, USERS[3:])


@pytest.mark.parametrize(("count", "kind"), [(0, list), (1, PackedRows)])
def test_few_changes_go_as_a_list_and_many_in_columns(
    transfer: Transfer, count: int, kind: type
) -> None:
    delta = sent(transfer, crowd(GOSSIP_LISTED_MAX + count))
    assert isinstance(delta.rows, kind)
    assert len(users(delta)) == GOSSIP_LISTED_MAX + count


def test_an_urgent_delta_waits_for_the_answer_but_not_for_ever(transfer: Transfer) -> None:
    """Without an answer it is repeated, under a new number."""
    source = map_of(*USERS)
    sent(transfer, source, urgent=True)
    change(source, "carol", 9)
    assert step(transfer, source, KNOBS.resend_ms - 1) is None
    delta = sent(transfer, source, KNOBS.resend_ms)
    assert (len(users(delta)), delta.number, delta.follows) == (6, 2, 0)


def test_after_the_answer_only_what_changed_since_is_sent(transfer: Transfer) -> None:
    """Without changes, a promise is sent, which needs no answer."""
    source = map_of(*USERS)
    assert transfer.lags(source)
    delivered(transfer, source)
    assert not transfer.lags(source)
    assert sent(transfer, source, 10 * PATIENCE_MS) == Range((5, 5), follows=0)
    change(source, "carol", 9)
    assert transfer.lags(source)
    assert users(sent(transfer, source)) == ["carol"]


def test_an_answer_to_an_unknown_or_answered_delta_is_ignored(transfer: Transfer) -> None:
    source = map_of(*USERS)
    assert not transfer.note_accepted(1, START)
    sent(transfer, source, urgent=True)
    assert not transfer.note_accepted(2, START)
    assert transfer.note_accepted(1, START)
    change(source, "carol", 9)
    sent(transfer, source, urgent=True)
    assert not transfer.note_accepted(1, START)


def test_a_refused_delta_is_made_again(transfer: Transfer) -> None:
    """The new delta starts from the vector that the peer reported."""
    source = map_of(*USERS)
    number = sent(transfer, source).number
    transfer.note_seen(VersionVector({USERS[0].origin: stamp(4)}), PEER)
    transfer.note_refusal(number)
    assert transfer.lags(source)
    assert users(sent(transfer, source)) == ["user4"]


# Deltas in flight.


def in_flight(transfer: Transfer, source: LWWMap, *names: str, now: int = 0) -> list[Range]:
    """Change one user after the other, and return the delta sent for each."""
    deltas: list[Range] = []
    for name in names:
        change(source, name, source.log_position + 1)
        deltas.append(sent(transfer, source, now))
    return deltas


def test_each_delta_and_promise_continues_the_unacknowledged_one(transfer: Transfer) -> None:
    """Once all are acknowledged, the next one depends on none."""
    source = map_of()
    deltas = in_flight(transfer, source, "a", "b")
    assert [(one.stretch, one.follows, users(one), one.urgent) for one in deltas] == [
        ((0, 1), 0, ["a"], False),
        ((1, 2), 1, ["b"], False),
    ]
    assert step(transfer, source, idle=False) is None
    transfer.note_accepted(1, START)
    assert sent(transfer, source) == Range((2, 2), follows=2)
    transfer.note_accepted(2, START)
    assert sent(transfer, source) == Range((2, 2), follows=0)


def test_after_a_loss_the_transfer_goes_back_to_the_last_acknowledgement(
    transfer: Transfer,
) -> None:
    """It asks for an answer once. Further reports of the same loss are ignored."""
    source = map_of()
    in_flight(transfer, source, "a", "b", "c", "d")
    transfer.note_accepted(1, START)
    assert transfer.note_loss(2)
    again = sent(transfer, source)
    assert (again.stretch, again.follows, again.urgent) == ((1, 4), 0, True)
    assert users(again) == ["b", "c", "d"]
    assert not transfer.note_loss(3)
    assert transfer.note_accepted(again.number, START)
    assert not in_flight(transfer, source, "e")[0].urgent


def test_later_deltas_do_not_postpone_the_resend_of_an_unacknowledged_one(
    transfer: Transfer,
) -> None:
    """The peer has time for one promise. Otherwise an idle peer would get every delta twice."""
    source = map_of()
    in_flight(transfer, source, "a")
    assert users(in_flight(transfer, source, "b", now=PATIENCE_MS - 1)[0]) == ["b"]
    assert users(sent(transfer, source, PATIENCE_MS)) == ["a", "b"]


def test_a_promise_behind_an_unacknowledged_delta_acknowledges_nothing(transfer: Transfer) -> None:
    source = map_of()
    in_flight(transfer, source, "a")
    assert sent(transfer, source).number == 0
    assert users(sent(transfer, source, PATIENCE_MS)) == ["a"]


def test_a_full_window_asks_for_an_answer_and_waits(transfer: Transfer) -> None:
    source = map_of()
    *early, last = in_flight(transfer, source, *(f"u{n}" for n in range(module._WINDOW)))
    assert (any(one.urgent for one in early), last.urgent) == (False, True)
    change(source, "late", 99)
    assert step(transfer, source) is None
    assert transfer.note_accepted(last.number, START)
    assert users(sent(transfer, source)) == ["late"]


# Parts and keys.


@pytest.mark.usefixtures("_small_parts")
def test_all_parts_but_the_last_leave_the_vector_where_it_is(transfer: Transfer) -> None:
    """Otherwise the receiver's vector would cover rows that have not arrived. Each part waits."""
    source = map_of(*USERS)
    parts = [delivered(transfer, source) for _ in range(3)]
    assert [user for part in parts for user in users(part)] == [row.key[1] for row in USERS]
    assert [(part.more, part.urgent) for part in parts] == [(True, True)] * 2 + [(False, False)]


@pytest.mark.usefixtures("_small_parts")
def test_a_row_that_changes_between_parts_comes_in_a_later_one(transfer: Transfer) -> None:
    """Only its newest version is sent, no later than the vector that covers it."""
    source = map_of(*USERS)
    assert users(delivered(transfer, source)) == ["user0", "user1"]
    source.apply(delta_of(entry("user0", written=20), base=source.vector), wall_ms=WALL)
    rest: list[str] = []
    while True:
        delta = delivered(transfer, source)
        rest += users(delta)
        if not delta.more:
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
        delta = sent(transfer, source, round_ * 2_000)
        told.append(users(delta))
        again = sent(transfer, source, round_ * 2_000 + PATIENCE_MS)
        assert users(again) == users(delta)
        assert transfer.note_accepted(delta.number, Instant(round_ * 2_000 + 1_999))
        if not delta.more:
            break
    assert told == [["user0", "user1"], ["user2", "user3"], ["user4"]]


def crowd(count: int) -> LWWMap:
    """Return a map with `count` entries, enough to exceed the rounding of their log positions."""
    return map_of(*(entry(f"user{number}", written=number + 1) for number in range(count)))


def change(source: LWWMap, user: str, written: int) -> None:
    """Write a new version of a user's entry."""
    source.apply(delta_of(entry(user, written=written), base=source.vector), wall_ms=WALL)


@pytest.mark.usefixtures("_columns_only", "_one_part")
def test_full_keys_are_omitted_after_a_complete_transfer(transfer: Transfer) -> None:
    """The peer can then resolve every hash. Only new entries carry their key."""
    source = crowd(2_000)
    delta = sent(transfer, source)
    assert None not in keys_of(delta)
    transfer.note_seen(source.vector, PEER)
    transfer.note_accepted(delta.number, START)
    change(source, "user0", 3_000)
    change(source, "carol", 3_001)
    assert [key and key[1] for key in keys_of(sent(transfer, source))] == [None, "carol"]


@pytest.mark.usefixtures("_columns_only", "_one_part")
def test_a_peer_that_refuses_gets_all_keys_again(transfer: Transfer) -> None:
    """It may have forgotten an entry that it knew."""
    source = crowd(2_000)
    number = sent(transfer, source).number
    transfer.note_seen(source.vector, PEER)
    transfer.note_accepted(number, START)
    change(source, "user0", 3_000)
    delta = sent(transfer, source)
    assert keys_of(delta) == [None]
    transfer.note_refusal(delta.number)
    assert users(sent(transfer, source)) == ["user0"]


def test_an_entry_that_changed_late_has_its_key_in_the_part_that_brings_it(
    transfer: Transfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry was added within the first part's range, but its row is in the second part.

    Without the key, the peer would refuse the second part and the transfer would restart forever.
    """
    monkeypatch.setattr(module, "GOSSIP_ROWS_MAX", 1_500)
    source = crowd(2_000)
    change(source, "user0", 3_000)
    first = sent(transfer, source)
    assert users(first)[0] == "user1"
    transfer.note_accepted(first.number, START)
    second = sent(transfer, source)
    assert users(second)[-1] == "user0"
    assert None not in keys_of(second)


def test_unanswered_transfers_are_bounded(transfer: Transfer) -> None:
    """The oldest are forgotten."""
    source = map_of(*USERS)
    for round_ in range(100):
        sent(transfer, source, round_ * PATIENCE_MS)
    assert len(transfer._reached) <= module._UNANSWERED_MAX
    assert not transfer.note_accepted(1, START)
    assert transfer.note_accepted(100, START)


def test_an_interrupted_transfer_does_not_wait_for_its_answer(transfer: Transfer) -> None:
    source = map_of(*USERS)
    sent(transfer, source, urgent=True)
    transfer.interrupt()
    assert len(users(sent(transfer, source, 1))) == 5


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
    number = sent(transfer, source).number
    transfer.note_accepted(number, START)
    transfer.note_seen(counted.with_component(theirs.origin, stamp(1)), PEER)
    transfer.note_seen(counted, PEER)
    transfer.note_refusal(0)
    delta = sent(transfer, source)
    assert users(delta) == ["zoe"]
    transfer.note_refusal(delta.number)
    assert len(users(sent(transfer, source))) == len(USERS) + 1


@pytest.mark.usefixtures("_small_parts")
def test_a_rescan_resends_every_origin_that_the_peer_may_fully_resync(
    transfer: Transfer,
) -> None:
    """The peer has rows from earlier parts, and would drop those that are not sent again."""
    theirs = entry("zoe", origin=W1)
    source = map_of(*USERS, theirs)
    transfer.note_seen(VersionVector.at(theirs.origin, stamp(1)), PEER)
    number = sent(transfer, source).number
    transfer.note_accepted(number, START)
    transfer.note_seen(NOTHING, PEER)
    told: list[str] = []
    for _ in range(3):
        delta = sent(transfer, source)
        transfer.note_accepted(delta.number, START)
        told += users(delta)
    assert sorted(told) == sorted([*(row.key[1] for row in USERS), "zoe"])


def test_withheld_rows_are_sent_once_their_origin_is_active_again(transfer: Transfer) -> None:
    """The transfer has passed their place in the log."""
    source = map_of(entry("zoe", origin=W1), *USERS)
    withheld = VersionVector.at(Origin(W1), stamp(1))
    delta = transfer.next_range(source, withheld, START, idle=True, urgent=False)
    assert delta is not None
    assert "zoe" not in users(delta)
    assert "zoe" in users(sent(transfer, source))
