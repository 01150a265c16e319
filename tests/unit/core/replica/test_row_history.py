"""The transitions that a worker derives from merged rows."""

from crdt import Row
from presence_actors.core.entries import EntryStatus
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.row_history import RowHistory
from presence_actors.core.replica.store import MergeResult
from presence_actors.core.shared.rules import Marker, marker_row
from tests.unit.core.builders import G0, G1, W0, WALL, at, end, entry, intent, last_seen

ALICE = "default/user:alice"
FIRST = entry(topic=ALICE)


def merge(history: RowHistory, *versions: Row, which: int = PRESENCE, synced: bool = True) -> None:
    """Merge successive versions of one key."""
    for row, previous in zip(versions, (None, *versions), strict=False):
        result = MergeResult([(row, "")], has_changed=True, versions=[(row, previous)])
        history.note(which, result, at(100), is_synced=synced)


def causes(history: RowHistory, topic: str = ALICE) -> list[tuple[str, str]]:
    return [(one.cause, one.detail) for one in history.report(topic).transitions]


def test_only_versions_that_change_something_are_transitions():
    history = RowHistory(W0)
    reattached = entry(topic=ALICE, attachment=2)
    away = entry(topic=ALICE, attachment=2, status=EntryStatus.AWAY)
    moved = entry(topic=ALICE, resume=1, holder=G1)
    merge(history, FIRST, reattached, away, moved, end(moved, written=5), end(moved, written=6))
    assert causes(history) == [
        ("connected", ""),
        ("status_set", "away"),
        ("resumed", ""),
        ("ended", "left"),
    ]


def test_the_end_that_a_replica_writes_names_the_lost_gateway():
    history = RowHistory(W0)
    merge(history, FIRST, end(FIRST, written=9, reason="gateway_lost")._replace(holder=""))
    last = history.report(ALICE).transitions[-1]
    assert (last.at, last.cause, last.gateway) == (WALL + 9, "gateway_lost", G0)
    assert not last.is_derived


def test_rooms_and_the_rows_of_a_sync_are_not_recorded():
    history, room = RowHistory(W0), "default/room:a/user:alice"
    merge(history, entry(topic=room))
    merge(history, FIRST, synced=False)
    assert causes(history) == causes(history, room) == []


def test_an_intent_is_recorded_once_however_often_it_is_rewritten():
    history, busy = RowHistory(W0), intent(status="dnd", epoch=WALL)
    merge(history, busy, busy, intent(epoch=WALL + 1), which=DURABLE)
    merge(history, last_seen(when=1), which=DURABLE)
    assert causes(history) == [("intent_set", "dnd"), ("intent_cleared", "")]


def test_a_marker_erases_the_user_and_keeps_late_rows_out():
    history = RowHistory(W0)
    merge(history, FIRST)
    marker = marker_row("default", "alice", Marker(WALL + 50, b"secret"), kept_ms=10**6)
    merge(history, marker, which=DURABLE, synced=False)
    merge(history, FIRST, end(FIRST, written=60, reason="erased"))
    merge(history, intent(status="dnd", epoch=WALL), which=DURABLE)
    assert causes(history) == []
    assert history.deadline() is not None
    history.run_due(at(100))
    assert history.deadline() is None
