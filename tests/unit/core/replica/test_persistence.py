"""One worker with a disk: what it saves, loads, hands over and discards."""

import pytest

from crdt import KeyHasher, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.effects import Discard, RestoreResult, Save, Send
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    DiskRead,
    FlushRequested,
    MessagesReceived,
    OpenRequested,
    RestoreRequested,
    SaveAnswered,
)
from presence_actors.core.instants import Now
from presence_actors.core.limits import SAVE_INTERVAL_MS, SAVE_SLOW_MS, SAVE_URGENT_MS
from presence_actors.core.messages import DURABLE, Beat, Handover, HandoverAck, Worker
from presence_actors.core.replica import disk_writer
from presence_actors.core.replica.records.adoption import last_seen_records
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.stored import SessionNote, Sessions, ShardKey, StoredShard
from presence_actors.core.values import LastSeenValue
from tests.golden.records import AT, G0, VALUES, W0, W1, record

NODE, OTHER = "a/w0/02", "a/w1/02"
OWN, FOREIGN = ShardKey(1, 0), ShardKey(4, 3)


def last_seen(*users: str, at: int = AT):
    return [
        record(one, "last_seen", at, LastSeenValue(at), stamp=n + 1) for n, one in enumerate(users)
    ]


def stored(key: ShardKey, rows, notes=(), contacts=None) -> StoredShard:
    vector = VersionVector({W0: (AT << 16) + 9, W1: 1})
    return StoredShard(key, Rows.of(rows), vector, Sessions([*notes], contacts or {}))


class Lone:
    """The only worker of a cluster. Its disk answers with `answer`, or never if that is None."""

    def __init__(self, found: DiskRead | None, *, first: bool = True, joins: bool = False) -> None:
        self.ms, self.answer, self.effects = 0, True, []
        self.machine = WorkerMachine(
            NODE,
            shards=1,
            replicas=1,
            knobs=Knobs(),
            hasher=KeyHasher(),
            first=first,
            joins=joins,
            now=self.now,
            has_disk=True,
        )
        self.post(ClusterChanged([Worker("a/w0", "host")]))
        if found is not None:
            self.post(found)

    @property
    def now(self) -> Now:
        return Now(self.ms, AT + 10_000 + self.ms)

    def post(self, event) -> None:
        for effect in self.machine.handle(event, self.now):
            self.effects.append(effect)
            if isinstance(effect, Save) and self.answer is not None:
                self.post(SaveAnswered(self.answer))

    def run(self, span_ms: int) -> list:
        """Return the effects since the last call."""
        end = self.ms + span_ms
        while (due := self.machine.deadline()) is not None and due <= end:
            self.ms = max(self.ms, due)
            self.post(DeadlineReached())
        self.ms, effects, self.effects = end, self.effects, []
        return effects

    def users(self) -> list[str]:
        return [row.key[1] for row in self.machine.replica(0).maps()[DURABLE].live_rows()]


def saved(effects) -> list[list[str]]:
    """Return the users in each save that has records."""
    saves = [one.changes for one in effects if isinstance(one, Save)]
    users = [[row.key[1] for one in changes for row in one.records] for changes in saves]
    return [*filter(None, users)]


def of_kind(effects, kind: type) -> list:
    messages = [one for effect in effects if isinstance(effect, Send) for one in effect.messages]
    return [one for one in (*effects, *messages) if isinstance(one, kind)]


@pytest.fixture
def lone() -> Lone:
    lone = Lone(DiskRead([stored(OWN, last_seen("ann"))]))
    assert saved(lone.run(SAVE_INTERVAL_MS + 100)) == []
    assert lone.machine.inspect().ready
    return lone


def test_without_a_file_only_an_operator_lets_a_worker_serve() -> None:
    """Starting a zone counts, also one that cannot reach the zone that it joins."""
    joining, restarted = Lone(DiskRead(), joins=True), Lone(DiskRead(), first=False)
    for lone in (joining, restarted):
        lone.run(5_000)
    assert [lone.machine.inspect().ready for lone in (joining, restarted)] == [True, False]
    assert restarted.machine.inspect().replicas[0].awaits_records
    restarted.post(OpenRequested())
    restarted.run(1_000)
    assert restarted.machine.inspect().ready


@pytest.mark.parametrize("joins", [False, True])
def test_a_start_vouches_for_no_shard_if_a_file_was_not_read(joins: bool) -> None:
    lone = Lone(DiskRead(is_partial=True), joins=joins)
    saves = of_kind(lone.run(5_000), Save)
    assert lone.machine.inspect().replicas[0].awaits_records
    assert {one.vector for save in saves for one in save.changes} == {None}
    lone.post(DiskRead([stored(OWN, last_seen("ann"))]))
    lone.run(1_000)
    assert (lone.machine.inspect().ready, lone.users()) == (True, ["ann"])


def test_a_worker_neither_serves_nor_saves_before_its_disk_is_read() -> None:
    lone = Lone(None)
    lone.post(MessagesReceived("a/g0/01", [Beat(0, [])]))
    lone.post(RestoreRequested(0, last_seen("ann")))
    assert (lone.run(60_000), lone.machine.inspect().ready) == ([RestoreResult(None)], False)


def test_a_load_keeps_the_stamps_and_only_the_components_with_records(lone: Lone) -> None:
    durable = lone.machine.replica(0).maps()[DURABLE]
    assert list(durable.live_rows()) == last_seen("ann")
    assert sorted(durable.vector.origins()) == sorted([W0, NODE])


def test_an_urgent_record_is_saved_at_once_and_the_next_with_a_batch(lone: Lone) -> None:
    lone.post(RestoreRequested(0, last_seen("bob")))
    assert saved(lone.run(1)) == [["bob"]]
    for user in ("cat", "dan"):
        lone.post(RestoreRequested(0, last_seen(user)))
        assert saved(lone.run(10)) == []
    assert saved(lone.run(SAVE_URGENT_MS)) == [["cat", "dan"]]


def test_only_the_last_part_of_a_long_save_has_the_vector_and_the_sessions(
    lone, monkeypatch
) -> None:
    monkeypatch.setattr(disk_writer, "SAVED_ROWS_MAX", 2)
    lone.post(RestoreRequested(0, last_seen("bob", "cat", "dan")))
    lone.post(FlushRequested())
    assert not lone.machine.is_flushed(lone.now)
    first, last = (save.changes[0] for save in of_kind(lone.run(0), Save))
    assert (len(first.records), first.vector, first.sessions) == (2, None, None)
    assert last.vector.covers(NODE, last.records[0].stamp)
    assert last.sessions is not None
    assert lone.machine.is_flushed(lone.now)


def test_a_failed_save_is_repeated_at_the_slow_pace_with_all_sessions(lone: Lone) -> None:
    lone.answer = False
    lone.post(RestoreRequested(0, last_seen("bob")))
    assert saved(lone.run(SAVE_INTERVAL_MS - 1)) == [["bob"]]
    lone.answer = True
    (save,) = of_kind(lone.run(1), Save)
    assert (saved([save]), save.changes[0].sessions.is_whole) == ([["bob"]], True)


def test_a_reopened_file_is_adopted_and_filled_but_not_discarded(lone: Lone) -> None:
    lone.post(DiskRead([stored(OWN, last_seen("bob"))]))
    effects = lone.run(100)
    assert (saved(effects), of_kind(effects, Discard)) == ([["ann", "bob"]], [Discard([], [])])


@pytest.mark.parametrize("answer", [True, False, None], ids=["saved", "failed", "stuck"])
def test_strays_are_discarded_only_after_they_are_saved(answer) -> None:
    lone = Lone(
        DiskRead([stored(FOREIGN, last_seen("ann"))], [stored(OWN, last_seen("bob"))], ["f"])
    )
    lone.answer = answer
    assert lone.machine.inspect().handing_over == 1
    effects = lone.run(SAVE_SLOW_MS + 1_000)
    assert (sorted(lone.users()), lone.machine.inspect().ready) == (["ann", "bob"], True)
    assert of_kind(effects, Discard) == ([Discard([FOREIGN], ["f"])] if answer else [])


def test_a_batch_of_another_worker_is_acknowledged_after_the_save(lone: Lone) -> None:
    lone.answer = None
    lone.post(MessagesReceived(OTHER, [Handover(0, 7, last_seen("bob"))]))
    effects = lone.run(100)
    assert (saved(effects), of_kind(effects, HandoverAck)) == ([["bob"]], [])
    assert [save.syncs for save in of_kind(effects, Save)] == [True]
    lone.post(SaveAnswered(is_saved=True))
    assert of_kind(lone.run(0), HandoverAck) == [HandoverAck(OTHER, 7, is_saved=True)]


def test_a_session_was_last_seen_at_the_earlier_contact_of_its_two_nodes() -> None:
    def note(user: str, origin: str, holder: str = "a/g1/01") -> SessionNote:
        return SessionNote((f"default/user:{user}", user, origin), origin, holder)

    notes = [note("ann", W0), note("ann", W1), note("bob", W0, G0), note("cat", "c/w0/01")]
    invisible = record("eve", "intent", 1 << 42, VALUES["invisible"], holder="*")
    shard = stored(OWN, [invisible], [*notes, note("eve", W0)], {W0: 30, W1: 20, G0: 10})
    assert [(row.key[1], row.epoch) for row in last_seen_records(shard)] == [
        ("ann", 30),
        ("bob", 10),
    ]
