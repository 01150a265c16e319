"""A walk over the users or rooms: the replicas' slices, and what a gateway makes of them."""

from functools import partial

import pytest

from presence_actors.config import Knobs
from presence_actors.core.commands import FindSources
from presence_actors.core.messages import DURABLE, PRESENCE, Reach
from presence_actors.core.online import (
    RoomQuestion,
    RoomSlice,
    RoomWalk,
    Slice,
    SliceQuestion,
    Sources,
    Walk,
)
from presence_actors.core.replica.scanning import scan, scan_rooms
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.vocabulary import StatusFrame
from presence_actors.wire.peer import (
    answer_room_question,
    answer_slice_question,
    decode_slice,
    encode_slice_question,
)
from tests.unit.core.builders import G1, HASHER, W0, WALL, at, end, entry, intent
from tests.unit.core.gateway.access_stage import AccessStage

READY = Reach(ready=True, origins={}, holders={}, zones={})
USERS = [f"u{n}" for n in range(40)]


def session(user, namespace="default", **fields):
    return entry(user, topic=f"{namespace}/user:{user}", **fields)


def store_of(entries, records=()):
    store = ShardStore(W0, horizon=Knobs().horizon, hasher=HASHER)
    store.write(PRESENCE, entries, at(0))
    store.write(DURABLE, records, at(0))
    return store


def walked(store, *, reach=READY, after=None, limit=None):
    walk = Walk(Sources(workers=[["a/w0"]]), "default", after=after, limit=limit)
    while asked := walk.question():
        answer = answer_slice_question(
            lambda question, now: scan(store, reach, question, now.wall),
            encode_slice_question(asked[1]),
            at(0),
        )
        walk.take(asked[0], decode_slice(answer, Slice))
    return walk


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr("presence_actors.core.limits.SCANNED_ROWS_MAX", 4)


def test_a_slice_is_bounded_also_beside_a_big_room():
    store = store_of([*map(session, USERS), *map(entry, USERS)])
    assert len(scan(store, READY, SliceQuestion("default", 0), WALL).users) <= 4
    assert walked(store).count().count == len(USERS)


@pytest.mark.parametrize("limit", [1, 7, 40])
def test_users_that_stay_appear_once_while_others_come_and_go(limit):
    rows, seen, after = [*map(session, USERS)], [], None
    while True:
        # Each page comes from a replica that has other visitors, and its rows in another order.
        rows.reverse()
        visitors = [session(f"visitor{len(seen)}-{n}") for n in range(5)]
        page = walked(store_of([*visitors, *rows]), after=after, limit=limit).page()
        seen += [one.user for one in page.users]
        if (after := page.next) is None:
            break
    assert sorted(user for user in seen if user in USERS) == sorted(USERS)


def test_s_invis_the_list_has_neither_invisible_nor_departed_users_nor_other_namespaces():
    entries = [
        *map(session, ["seen", "hiding", "back"]),
        session("seen", session="s2"),
        session("marked", choice="invisible"),
        end(session("gone"), written=2),
        session("tenant", "default2"),
        entry("roomer", topic="default/room:user:roomer"),
    ]
    records = [intent("hiding", status="invisible"), intent("back", status="invisible", until=-1)]
    page = walked(store_of(entries, records), limit=9).page()
    assert (sorted(one.user for one in page.users), page.complete) == (["back", "seen"], True)


def test_users_behind_a_silence_are_unreachable_and_the_result_is_not_complete():
    reach = Reach(ready=True, origins={}, holders={G1: 7}, zones={"b": 5})
    count = walked(store_of([session("near"), session("far", holder=G1)]), reach=reach).count()
    assert count.by_status == {"online": 1, "unreachable": 1}
    assert (count.complete, count.silent, count.as_of) == (False, ["b"], 5)


def test_an_unsynced_replica_lists_nobody_and_its_shard_is_missing():
    reach = Reach(ready=False, origins={}, holders={}, zones={})
    count = walked(store_of([session("ann")]), reach=reach).count()
    assert (count.count, count.complete, count.missing) == (0, False, [0])


def test_a_walk_fails_over_within_a_shard_and_asks_a_mute_worker_only_once():
    sources = Sources(workers=[["w0", "w1"], ["w0", "w1", "w2"], ["w0"], ["w1"]])
    walk, asked = Walk(sources, "default", after=None, limit=9), []
    ann = Slice(is_synced=True, users=[StatusFrame(user="ann", status="online")], next=77)
    last = Slice(is_synced=True)
    for answer in (ann, decode_slice(b"\xc1", Slice), last, Slice(is_synced=False), last, last):
        worker, question = walk.question()
        asked.append((worker, question.shard, question.start))
        walk.take(worker, answer)
    assert asked == [
        *[("w0", 0, 0), ("w0", 0, 77), ("w1", 0, 77)],
        *[("w1", 1, 0), ("w2", 1, 0), ("w1", 3, 0)],
    ]
    assert (walk.question(), walk.page().missing, walk.page().complete) == (None, [2], False)


def test_the_doubts_of_the_gateway_count_too():
    for sources in (Sources(awaits_clients=True), Sources(silences=[("a/w1", 5)])):
        assert not Walk(sources, "default", after=None, limit=None).count().complete


def test_a_gateway_names_the_replicas_of_each_shard():
    sources = AccessStage().commands(FindSources("ann")).sources
    assert all(sources.workers)
    assert sources.first < len(sources.workers)
    assert (sources.silences, sources.awaits_clients) == ([], False)


def member(user, room, namespace="default", **fields):
    return entry(user, topic=f"{namespace}/room:{room}", **fields)


def rooms_of(*stores, hidden=(), reach=READY, prefix="", after=None, limit=99):
    """Return a page. The stores are replicas of one shard, and answer in turn."""
    after = after and f"room:{after}"
    sources, turn = Sources(workers=[["a/w0"]]), 0
    walk = RoomWalk(sources, "default", prefix=f"room:{prefix}", after=after, limit=limit)
    while not walk.is_done:
        while asked := walk.question():
            turn += 1
            scanner = partial(scan_rooms, stores[turn % len(stores)], reach)
            answer = answer_room_question(scanner, encode_slice_question(asked[1]))
            walk.take(asked[0], decode_slice(answer, RoomSlice))
        walk.count(one for one in walk.occupants() if one[0] in hidden)
    return walk.page()


def counts(page):
    return {one.room: (one.users, one.devices) for one in page.rooms}


def test_a_big_room_is_counted_in_bounded_slices_at_any_replica(monkeypatch):
    monkeypatch.setattr("presence_actors.core.limits.CHECKED_ENTRIES_MAX", 10)
    rows = [member(user, "hall", session=one) for user in USERS for one in ("s1", "s2")]
    stores = store_of(rows), store_of(rows[::-1])
    assert len(scan_rooms(stores[0], READY, RoomQuestion("default", 0, "")).rooms["room:hall"]) == 4
    page = rooms_of(*stores, limit=1)
    assert (counts(page), page.next) == ({"hall": (40, 80)}, None)


@pytest.mark.parametrize("limit", [1, 5, 12])
def test_rooms_that_stay_appear_once_and_whole_while_others_come_and_go(limit):
    rows = [member(user, f"r{size}") for size in range(1, 13) for user in USERS[:size]]
    seen, after = [], None
    while True:
        rows.reverse()
        brief = [member("visitor", f"brief{len(seen)}-{n}") for n in range(2)]
        page = rooms_of(store_of([*brief, *rows]), after=after, limit=limit)
        seen += [(one.room, one.users) for one in page.rooms]
        if (after := page.next) is None:
            break
        assert len(page.rooms) == limit
    stayed = [one for one in seen if one[0][0] == "r"]
    assert sorted(stayed) == sorted((f"r{size}", size) for size in range(1, 13))


def test_the_list_has_only_the_occupied_rooms_of_its_namespace_and_prefix():
    entries = [
        *(member("ann", room) for room in ("t-1", "t-", "t", "lobby", "user:t-2")),
        member("ann", "t-3", "default2"),
        end(member("ann", "t-4"), written=2),
        session("t-5"),
    ]
    store = store_of(entries)
    assert set(counts(rooms_of(store, prefix="t-"))) == {"t-1", "t-"}
    assert set(counts(rooms_of(store))) == {"t-1", "t-", "t", "lobby", "room:user:t-2"}


@pytest.mark.parametrize("limit", [1, 2, 3])
def test_s_invis_pages_are_the_same_with_hidden_users_as_without_them(limit):
    visible = [member("ann", room) for room in "abc"]
    hidden = [member("ghost", room) for room in "abcdefghij"]
    hidden += [member("marked", room, choice="invisible") for room in "ak"]
    after = None
    for _ in range(0, 3, limit):
        page = rooms_of(store_of(visible), after=after, limit=limit)
        haunted = store_of([*visible, *hidden])
        assert rooms_of(haunted, hidden=["ghost"], after=after, limit=limit) == page
        after = page.next
    assert after is None


def test_a_silence_or_an_unsynced_replica_makes_the_list_of_rooms_incomplete():
    store = store_of([member("far", "hall", holder=G1)])
    page = rooms_of(store, reach=Reach(ready=True, origins={}, holders={G1: 7}, zones={"b": 5}))
    assert (counts(page), page.complete, page.silent) == ({"hall": (1, 1)}, False, ["b"])
    page = rooms_of(store, reach=Reach(ready=False, origins={}, holders={}, zones={}))
    assert (page.rooms, page.complete, page.missing) == ([], False, [0])
