"""One worker with a disk: how it drops void records, purges its file, and confirms that."""

from presence_actors.core.effects import RestoreResult, Save
from presence_actors.core.events import DiskRead, RestoreRequested
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared import rules
from presence_actors.core.shared.rules import Marker, marker_row
from presence_actors.core.stored import StoredShard
from tests.golden.records import AT, W0
from tests.unit.core.replica.test_persistence import FOREIGN, OWN, Lone, last_seen, of_kind, stored

MARKER = marker_row("default", "ann", Marker(AT, b"secret"), kept_ms=10**9)._replace(
    stamp=(AT << 16) + 8, origin=W0
)
ANN = ("default/user:ann", "ann", "last_seen")


def awaited(lone: Lone) -> list[str]:
    return lone.machine.replica(0).erasure.awaited(MARKER.key, [])


def dropped(effects) -> list:
    return [key for save in of_kind(effects, Save) for one in save.changes for key in one.dropped]


def purges(effects) -> int:
    return sum(save.purges for save in of_kind(effects, Save))


def test_the_receipt_follows_a_successful_purge_and_spares_the_next_start_a_sweep() -> None:
    lone = Lone(DiskRead([stored(OWN, [*last_seen("ann", "bob"), MARKER])]))
    lone.answer = False
    assert ANN in dropped(lone.run(2 * SAVE_INTERVAL_MS))
    assert awaited(lone) == ["a/w0"]
    lone.answer = True
    effects = lone.run(40_000)
    assert (dropped(effects), purges(effects), awaited(lone)) == ([ANN], 1, [])
    assert [user for user in lone.users() if user != rules.ALL] == ["bob"]
    durable, file = lone.machine.replica(0).maps()[DURABLE], stored(OWN, [])
    restarted = Lone(None)
    restarted.ms = lone.ms
    restarted.post(DiskRead([StoredShard(OWN, durable.all_rows(), durable.vector, file.sessions)]))
    assert (purges(restarted.run(2 * SAVE_INTERVAL_MS)), awaited(restarted)) == (0, [])


def test_void_records_of_a_stray_or_a_backup_are_refused() -> None:
    ended = rules.revocation(rules.rule_key("default", "eve", "revoked_room/a"), 5, ends=AT)
    lone = Lone(DiskRead([stored(OWN, [MARKER])], [stored(FOREIGN, [MARKER, *last_seen("ann")])]))
    lone.run(2 * SAVE_INTERVAL_MS)
    lone.post(RestoreRequested(0, [ended, *last_seen("ann", "bob", at=AT + 5)], replace=True))
    assert of_kind(lone.run(1), RestoreResult) == [RestoreResult({"added": 1, "void": 2})]
    assert [user for user in lone.users() if user != rules.ALL] == ["bob"]


def test_a_stored_rule_is_dropped_after_its_end_without_a_purge() -> None:
    key = rules.rule_key("default", "eve", "revoked_room/a")
    rule = rules.revocation(key, 5, ends=AT + 13_000)._replace(stamp=1, origin=W0)
    lone = Lone(DiskRead([stored(OWN, [rule])]))
    assert (dropped(lone.run(2_500)), lone.users()) == ([], ["eve"])
    effects = lone.run(2 * SAVE_INTERVAL_MS)
    assert (dropped(effects), purges(effects), lone.users()) == ([key], 0, [])
