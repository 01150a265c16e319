"""Two workers with disks, and one shard that moves between them."""

from crdt import KeyHasher
from presence_actors.config import Knobs
from presence_actors.core.effects import Save, Send
from presence_actors.core.events import (
    ClusterChanged,
    DeadlineReached,
    DiskRead,
    MessagesReceived,
    RestoreRequested,
    SaveAnswered,
)
from presence_actors.core.ids import mint_node_id
from presence_actors.core.instants import Now
from presence_actors.core.limits import SAVE_INTERVAL_MS
from presence_actors.core.messages import DURABLE, Beat, BeatAck, Layout, Worker
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.values import LastSeenValue
from tests.golden.records import AT, G0, record

OLD, NEW = "a/w0", "a/w1"
SAVED_MS = SAVE_INTERVAL_MS + 1_000


class Pair:
    """The shard is at `OLD`, with a record of ann."""

    def __init__(self) -> None:
        self.ms = self.version = 0
        self.full: set[str] = set()
        self.saves: dict[str, list[Save]] = {OLD: [], NEW: []}
        self.workers = {
            name: WorkerMachine(
                mint_node_id(name, start_wall_ms=AT, random_64=1),
                shards=1,
                replicas=1,
                knobs=Knobs(),
                hasher=KeyHasher(),
                first=True,
                now=self.now,
                has_disk=True,
            )
            for name in (OLD, NEW)
        }
        self.lay_out(OLD)
        for name in self.workers:
            self.post(name, DiskRead())
        self.run(1_000)
        self.write("ann")

    @property
    def now(self) -> Now:
        return Now(self.ms, AT + 10_000 + self.ms)

    def lay_out(self, placed: str, *leaving: str) -> None:
        layout = Layout({placed: "x"}, 1, {0: leaving} if leaving else {}, version=self.version)
        self.version += 1
        for name in self.workers:
            self.post(name, ClusterChanged([Worker(OLD, "x"), Worker(NEW, "x")], layout=layout))

    def write(self, user: str) -> None:
        self.post(OLD, RestoreRequested(0, [record(user, "last_seen", AT, LastSeenValue(AT))]))

    def post(self, name: str, event) -> None:
        for effect in self.workers[name].handle(event, self.now):
            if isinstance(effect, Send) and effect.to in self.workers:
                self.post(effect.to, MessagesReceived(self.workers[name].node, effect.messages))
            elif isinstance(effect, Save):
                self.saves[name].append(effect)
                self.post(name, SaveAnswered(name not in self.full))

    def run(self, span_ms: int) -> None:
        for _ in range(span_ms // 50):
            self.ms += 50
            for name in self.workers:
                self.post(name, DeadlineReached())

    def users(self, name: str) -> list[str]:
        return sorted(
            row.key[1] for row in self.workers[name].replica(0).maps()[DURABLE].live_rows()
        )

    def serves(self, name: str) -> bool:
        (send,) = self.workers[name].handle(MessagesReceived(G0, [Beat(0, [])]), self.now)
        (ack,) = send.messages
        assert isinstance(ack, BeatAck)
        return ack.ready == [0]

    def is_released(self, name: str = OLD) -> bool:
        return self.workers[name].progress().released == (0,)


def test_a_leaving_replica_closes_and_is_released_once_its_successor_has_saved() -> None:
    pair = Pair()
    pair.full.add(NEW)
    pair.lay_out(NEW, OLD)
    assert (pair.serves(OLD), pair.workers[NEW].progress().syncing) == (True, (0,))
    pair.run(2 * SAVED_MS)
    assert (pair.serves(OLD), pair.serves(NEW), pair.is_released()) == (False, True, False)
    pair.full.clear()
    pair.run(SAVED_MS)
    assert (pair.is_released(), pair.users(NEW)) == (True, ["ann"])


def test_a_released_replica_serves_again_if_its_successor_falls_silent() -> None:
    pair = Pair()
    pair.lay_out(NEW, OLD)
    pair.run(SAVED_MS)
    assert pair.is_released()
    del pair.workers[NEW]
    pair.run(1_500)
    assert (pair.is_released(), pair.serves(OLD)) == (False, True)


def test_a_worker_is_clearing_until_its_file_is_purged_of_a_dropped_shard() -> None:
    pair = Pair()
    pair.lay_out(NEW, OLD)
    pair.run(SAVED_MS)
    pair.full.add(OLD)
    pair.lay_out(NEW)
    pair.run(500)
    assert (pair.workers[OLD].replica(0), pair.workers[OLD].progress().is_clearing) == (None, True)
    pair.full.clear()
    pair.saves[OLD].clear()
    pair.run(30_000 + SAVED_MS)  # A failed purge is repeated only after a pause.
    assert [save.cleared for save in pair.saves[OLD] if save.cleared] == [[(1, 0)]]
    assert sum(save.purges for save in pair.saves[OLD]) == 1
    assert not pair.workers[OLD].progress().is_clearing


def test_a_replica_that_is_dropped_unreleased_is_handed_over_before_it_is_deleted() -> None:
    pair = Pair()
    pair.full.add(OLD)
    pair.lay_out(NEW)
    assert pair.workers[OLD].progress().is_clearing
    pair.full.clear()
    pair.run(SAVED_MS)
    assert pair.users(NEW) == ["ann"]
    assert any(save.cleared for save in pair.saves[OLD])


def test_a_shard_that_returns_has_a_new_origin_and_the_records_of_the_old_one() -> None:
    pair = Pair()
    for placed, leaving in ((NEW, OLD), (OLD, NEW)):
        pair.lay_out(placed, leaving)
        pair.run(SAVED_MS)
        assert pair.is_released(leaving)
        pair.lay_out(placed)
        pair.run(100)
    assert pair.workers[OLD].replica(0).node > pair.workers[OLD].node
    assert pair.users(OLD) == ["ann"]
