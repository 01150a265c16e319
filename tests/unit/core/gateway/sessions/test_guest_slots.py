"""Derived session ids, resume numbers, and the choice of a guest's slot."""

from itertools import islice

import pytest

from crdt import Origin, Row, Stamp, epoch_resume
from presence_actors.config import Knobs
from presence_actors.core.effects import CloseClient, GatewayEffect
from presence_actors.core.entries import EntryStatus, Meta
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.events import GuestConnected
from presence_actors.core.gateway.sessions.guest_slots import (
    SLOTS_SEARCHED,
    adoptable,
    free_slot,
    guest_resume,
    guest_session,
    is_vacant,
    row_in,
    since_in,
    slots,
)
from presence_actors.core.gateway.sessions.session import VACANT, Session, State, session_start
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.ids import ConnectionId, Namespace, SessionId, ShardId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import GUEST_LEASE_MS_MIN, RESUME_MAX, ROOMS_PER_SESSION_MAX
from presence_actors.core.messages import PRESENCE
from presence_actors.core.values import (
    EntryValue,
    decode_end,
    decode_entry,
    encode_value,
    entry_status,
)
from presence_actors.core.vocabulary import CloseCode, Err, Identity, Ok, Ping, Set, Sub, Unset
from tests.unit.core.builders import G0, G1, LOBBY, WALL, end, entry
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, closed, only, told

ROOM = Topic("default/room:lobby")
PAUL = UserId("paul")
FAMILY = "f0"
START_MS = 1_672_531_200_000


def lost(
    family: str | None = FAMILY,
    slot: int = 0,
    *,
    meta: Meta | None = None,
    device: str = "web",
    resume: int = 5,
) -> Session:
    """Return a disconnected session of Paul, which is in the room if it has a `meta`."""
    session = Session(
        Identity(Namespace("default"), PAUL),
        guest_session(family or "native", slot),
        resume=resume,
        status=EntryStatus.ONLINE,
        device=device,
        since=WallMs(1),
        family=family,
    )
    if meta is not None:
        session.set_entry(ROOM, attachment=1, since=WallMs(1), meta=meta)
    return session


def adopted(*sessions: Session, meta: Meta | None = None) -> Session | None:
    """Return the session that a returning guest with this meta takes over."""
    return adoptable(sessions, family=FAMILY, device="web", topic=ROOM, meta=meta or {})


def view(*rows: tuple[int, Meta, bool], family: str = FAMILY, since: int = 7) -> RoomView:
    """Return the room with Paul's rows, each given as (slot, meta, live)."""
    made = RoomView(ROOM, ShardId(0))
    for slot, meta, live in rows:
        row = Row(
            key=(ROOM, PAUL, guest_session(family, slot)),
            stamp=Stamp(1 << 16),
            origin=Origin("a/w0/1"),
            epoch=entry_epoch(resume=5, attachment=1),
            status=2 if live else 0,
            holder="a/g0/1" if live else "",
            value=encode_value(EntryValue(WallMs(since), "web", meta)),
        )
        made.merge(PRESENCE, row)
    return made


def likely(seen: RoomView | None, meta: Meta, *taken: int) -> SessionId:
    """Return the slot for a guest with this meta, if the slots `taken` are in use."""
    names = [guest_session(FAMILY, slot) for slot in taken]
    return free_slot(
        seen, user=PAUL, family=FAMILY, meta=meta, is_free=lambda name: name not in names
    )


def test_a_derived_id_encodes_no_start_time() -> None:
    """This holds even if the digest looks like a time."""
    assert session_start(guest_session("0190f3a2b1c4", 0)) is None
    assert list(islice(slots("f"), 2)) == ["guest-f-0", "guest-f-1"]


def test_a_resume_number_grows_with_the_clock_and_beyond_what_is_known() -> None:
    """It grows even if the clock stops or is set back, but never beyond its limit."""
    now = WallMs(START_MS + 1_000)
    assert guest_resume(now, previous=None) == 4
    assert guest_resume(now, previous=3) == 4
    assert guest_resume(now, previous=4) == 5
    assert guest_resume(now, previous=9) == 10
    assert guest_resume(WallMs(0), previous=None) == 0
    assert guest_resume(now, previous=RESUME_MAX) == RESUME_MAX
    assert guest_resume(WallMs(1 << 47), previous=None) == RESUME_MAX


def test_a_returning_guest_adopts_its_previous_session() -> None:
    """The same family ranks first, then an equal meta."""
    same, equal = lost(slot=0, meta={"a": 1}), lost(slot=1, meta={"a": 2})
    assert adopted(same, equal, meta={"a": 2}) is equal
    assert adopted(same, equal, meta={"a": 3}) is same
    assert adopted(lost(slot=2), meta={"a": 3}) is not None


def test_an_equal_meta_and_device_match_across_families() -> None:
    """The two look the same to subscribers, unless their devices differ."""
    other = lost("f1", meta={"a": 1})
    assert adopted(other, meta={"a": 1}) is other
    assert adopted(other, meta={"a": 2}) is None
    assert adopted(lost("f1", meta={"a": 1}, device="tv"), meta={"a": 1}) is None


def test_connected_replaced_and_native_sessions_are_not_adopted() -> None:
    connected, replaced, native = lost(), lost(), lost(None)
    connected.connection = ConnectionId(1)
    replaced.state = State.REPLACED
    assert adopted(connected, replaced, native) is None
    assert adopted() is None


def test_a_slot_with_an_equal_meta_is_preferred() -> None:
    """Next comes any free slot of the family with an entry in the room, then the lowest."""
    seen = view((0, {"a": 0}, True), (1, {"a": 1}, True), (2, {"a": 2}, False), (4, {}, True))
    cases = [
        (likely(seen, {"a": 1}), 1),
        (likely(seen, {"a": 9}), 0),
        (likely(seen, {"a": 9}, 0), 1),
        (likely(seen, {"a": 2}, 0, 1), 4),
        (likely(seen, {"a": 2}, 0, 1, 4), 2),
        (likely(view((1, {}, True), family="other"), {}), 0),
        (likely(view((SLOTS_SEARCHED, {}, True)), {}), 0),
        (likely(None, {}, 0), 1),
    ]
    assert [found for found, _ in cases] == [guest_session(FAMILY, slot) for _, slot in cases]


def test_the_join_time_is_read_from_the_live_row() -> None:
    """A row with a greater resume number does not count."""
    seen = view((0, {}, True), (1, {}, False))
    assert since_in(seen, lost(slot=0)) == 7
    assert since_in(seen, lost(slot=1)) is None
    assert since_in(seen, lost(slot=2)) is None
    assert since_in(seen, lost(slot=0, resume=4)) is None
    assert since_in(None, lost()) is None
    assert row_in(None, PAUL, guest_session(FAMILY, 0)) is None


# --- at a gateway -------------------------------------------------------------------------------

OWN = Topic("default/user:paul")


class GuestStage(Stage):
    """Adds guests to `Stage`."""

    def comes(
        self, *, family: str = FAMILY, device: str = "web", room: str = "room:lobby", mood: str = ""
    ) -> ConnectionId:
        """Connect a guest to a room, and wait until the replica has its entry."""
        self.connections += 1
        connection = ConnectionId(self.connections)
        identity = Identity(Namespace("default"), PAUL)
        meta: Meta = {"mood": mood}
        seated = GuestConnected(connection, identity, family, device, room, meta)
        assert self.happens(seated) == []
        assert self.says(connection, Set(id=1, topic=room, meta=meta))
        self.ticks()
        return connection

    def live(self, topic: Topic = LOBBY) -> dict[str, Row]:
        """Return the replica's live rows of a topic, by session id."""
        rows = self.replica.rows
        return {key[2]: row for key, row in rows.items() if key[0] == topic and row.live}

    def beats(self, slot: int, *, resume: int, topic: Topic = OWN) -> list[GatewayEffect]:
        """Supersede a slot's entry with a row from another gateway."""
        row = entry(
            "paul",
            topic=topic,
            session=guest_session(FAMILY, slot),
            resume=resume,
            holder=G1,
            written=10_000,
            device="web",
        )
        self.replica.rows[row.key] = row
        return self.hears(self.replica.says(row, defeats=[row]))


def test_tabs_take_the_lowest_free_slots() -> None:
    """Each tab has its own entry, in the room and in the user's topic."""
    stage = GuestStage()
    stage.comes()
    stage.comes()
    names = [guest_session(FAMILY, 0), guest_session(FAMILY, 1)]
    assert sorted(stage.live()) == sorted(stage.live(OWN)) == names


def test_a_returning_guest_resumes_its_session() -> None:
    """Its greater resume number supersedes any entries from another gateway."""
    stage = GuestStage()
    stage.loses(stage.comes(mood="fine"))
    [first] = stage.live(OWN).values()
    back = stage.comes(family="another", mood="fine")
    [second] = stage.live(OWN).values()
    assert (second.key, second.value) == (first.key, first.value)
    assert epoch_resume(second.epoch) > epoch_resume(first.epoch)
    assert list(stage.live()) == [guest_session(FAMILY, 0)]
    stage.passes(2 * KNOBS.grace_connection_ms)
    assert list(stage.live()) == [guest_session(FAMILY, 0)]
    stage.loses(back, orderly=True)
    stage.ticks()
    assert stage.live() == {}


def parked(*moods: str, vacant: int | None = None) -> tuple[GuestStage, ConnectionId]:
    """Connect a guest without a meta, while another gateway holds a slot for each mood."""
    stage = GuestStage()
    for slot, mood in enumerate(moods):
        for topic, meta in ((LOBBY, {"mood": mood}), (OWN, VACANT if slot == vacant else {})):
            name = guest_session("family", slot)
            stage.replica.stamped(entry("paul", topic=topic, session=name, holder=G1, meta=meta))
    return stage, stage.seats("paul")


def slots_held(stage: GuestStage) -> list[int]:
    """Return the slots that the replica has from this gateway."""
    stage.ticks()
    return [int(name[-1]) for name, row in stage.live(OWN).items() if row.holder == G0]


def test_a_parked_guest_takes_the_slot_with_its_meta_or_else_a_vacant_one() -> None:
    for mood, slot in (("b", 1), ("a", 2), ("changed", 2)):
        stage, guest = parked("a", "b", "a", vacant=2)
        stage.says(guest, Set(topic="room:lobby", meta={"mood": mood}))
        assert slots_held(stage) == []
        stage.says(guest, Sub(topics=["room:lobby"]))
        assert slots_held(stage) == [slot]


def test_a_parked_guest_that_never_tracks_gets_a_slot_after_the_wait() -> None:
    stage, _ = parked("a", "b", vacant=1)
    assert slots_held(stage) == []
    stage.passes(2 * KNOBS.snapshot_wait_ms)
    assert slots_held(stage) == [1]


def test_a_parked_guest_that_disconnects_ends_no_other_tab() -> None:
    for orderly in (False, True):
        stage, guest = parked("a", "b")
        stage.loses(guest, orderly=orderly)
        stage.passes(2 * KNOBS.snapshot_wait_ms)
        assert (stage.replica.written, stage.machine.inspect().sessions) == ([], 0)


def test_a_slot_is_marked_as_vacant_only_among_siblings_and_until_its_guest_returns() -> None:
    stage = GuestStage()

    def marks() -> list[bool]:
        stage.ticks()
        return [is_vacant(row) for row in stage.live(OWN).values()]

    stage.loses(stage.comes())
    assert marks() == [False]
    for tab in [stage.comes(mood="a"), stage.comes(mood="b")]:
        stage.loses(tab)
    assert marks() == [True, True]
    stage.says(stage.comes(mood="b"), Sub(topics=["room:lobby"]))
    assert marks() == [True, False]


def test_a_room_that_is_not_joined_again_ends_after_the_grace() -> None:
    """The guest may have left the room while it was disconnected."""
    stage = GuestStage()
    first = stage.comes()
    stage.says(first, Set(topic="room:side", meta={}))
    stage.ticks()
    side = Topic("default/room:side")
    stage.loses(first)
    stage.comes()
    stage.passes(KNOBS.grace_connection_ms - 100)
    assert list(stage.live(side)) == [guest_session(FAMILY, 0)]
    stage.passes(200)
    assert stage.live(side) == {}
    ended = stage.replica.rows[side, PAUL, guest_session(FAMILY, 0)]
    assert decode_end(ended.value).reason == "left"
    assert list(stage.live()) == [guest_session(FAMILY, 0)]


def test_a_guest_can_leave_a_room_that_it_joined_at_another_gateway() -> None:
    """It sends `unset` without restating the room, and the entry ends at once."""
    stage = GuestStage()
    watcher = stage.enters("olga", session="s2")
    side = Topic("default/room:side")
    stage.says(watcher, Sub(topics=["room:side"]))
    row = entry("paul", topic=side, session=guest_session(FAMILY, 0), holder=G1, device="web")
    stage.replica.rows[row.key] = row
    stage.hears(stage.replica.says(row))
    stage.ticks()
    back = stage.comes()
    assert only(stage.says(back, Unset(id=2, topic="room:side")), back) == Ok(id=2)
    stage.ticks()
    assert stage.live(side) == {}


def test_unconfirmed_rooms_end_early_at_the_room_limit() -> None:
    """A reloaded page may join a hundred other rooms."""
    stage = GuestStage()
    first = stage.comes()
    for number in range(1, ROOMS_PER_SESSION_MAX):
        stage.says(first, Set(topic=f"room:{number}", meta={}))
    full = stage.says(first, Set(id=7, topic="room:more", meta={}))
    assert isinstance(told(full, first)[0], Err)
    stage.loses(first)
    second = stage.comes()
    assert told(stage.says(second, Set(id=7, topic="room:more", meta={})), second) == [
        Ok(id=7, since=WallMs(stage.machine._gateway.now.wall))
    ]
    stage.ticks()
    assert stage.live(Topic("default/room:1")) == {}


def test_a_guest_moves_when_another_gateway_takes_its_slot() -> None:
    """It keeps its rooms and its connection. The old entry ends after the grace period."""
    stage = GuestStage()
    guest = stage.comes(mood="fine")
    assert closed(stage.beats(0, resume=RESUME_MAX - 1)) == []
    stage.ticks()
    moved = stage.live()[guest_session(FAMILY, 1)]
    assert decode_entry(moved.value).meta == {"mood": "fine"}
    assert told(stage.says(guest, Ping(t=1)), guest)
    stage.says(guest, Set(topic="room:lobby", meta={"mood": "new"}))
    stage.ticks()
    assert decode_entry(stage.live()[guest_session(FAMILY, 1)].value).meta == {"mood": "new"}
    stage.passes(2 * KNOBS.grace_connection_ms)
    assert list(stage.live()) == [guest_session(FAMILY, 1)]
    assert stage.machine.inspect().sessions == 1


def test_a_moving_guest_skips_occupied_slots() -> None:
    """The user's topic shows which slots are occupied."""
    stage = GuestStage()
    stage.comes()
    other = entry("paul", topic=OWN, session=guest_session(FAMILY, 1), holder=G1)
    stage.replica.rows[other.key] = other
    stage.hears(stage.replica.says(other))
    stage.beats(0, resume=RESUME_MAX - 1)
    stage.ticks()
    assert guest_session(FAMILY, 2) in stage.live()


def test_of_two_equal_numbers_the_one_at_the_first_gateway_moves() -> None:
    """Otherwise both gateways would refute forever."""
    stage = GuestStage()
    guest = stage.comes()
    assert closed(stage.beats(0, resume=0)) == []
    stage.ticks()
    assert guest_session(FAMILY, 1) in stage.live()
    stage.loses(guest, orderly=True)
    stage.ticks()
    assert guest_session(FAMILY, 1) not in stage.live()


def test_a_tombstone_for_a_connected_guest_is_refuted() -> None:
    """A replica wrote it because it presumed the gateway dead."""
    stage = GuestStage()
    stage.comes()
    held = stage.live()[guest_session(FAMILY, 0)]
    ended = held._replace(status=0, holder="", stamp=Stamp(held.stamp + 1), value=b"\x91\xa4lost")
    stage.replica.rows[held.key] = ended
    stage.hears(stage.replica.says(ended, defeats=[ended]))
    stage.ticks()
    assert stage.live()[guest_session(FAMILY, 0)].epoch > held.epoch


def test_a_disconnected_guest_gives_up_its_slot_silently() -> None:
    """The new holder continues the session."""
    stage = GuestStage()
    stage.loses(stage.comes())
    stage.beats(0, resume=RESUME_MAX - 1)
    stage.beats(0, resume=RESUME_MAX - 1, topic=LOBBY)
    stage.passes(2 * KNOBS.grace_connection_ms)
    assert stage.machine.inspect().sessions == 0
    assert stage.live()[guest_session(FAMILY, 0)].holder == G1


def test_a_guest_keeps_its_join_time_at_a_new_gateway() -> None:
    """In loaded rooms, subscribers see no change."""
    stage = GuestStage()
    watcher = stage.enters("olga", session="s2")
    stage.says(watcher, Sub(topics=["room:lobby"], users=["paul"]))
    for topic in (LOBBY, OWN):
        row = entry(
            "paul",
            topic=topic,
            session=guest_session(FAMILY, 0),
            holder=G1,
            since=-5_000,
            device="web",
            meta={"mood": ""} if topic == LOBBY else {},
        )
        stage.replica.rows[row.key] = row
    stage.ticks()
    stage.hears(stage.replica.says(*stage.replica.rows.values()))
    stage.ticks()
    stage.comes()
    for topic in (LOBBY, OWN):
        row = stage.live(topic)[guest_session(FAMILY, 0)]
        assert (row.holder, decode_entry(row.value).since) == (G0, WALL - 5_000)


def test_a_guest_may_be_silent_for_longer_than_a_native_client() -> None:
    """We cannot set its heartbeat interval, and browsers run hidden pages only once a minute."""
    stage = GuestStage(Knobs(heartbeat_ms=1_000, client_lease_ms=3_000))
    guest = stage.comes()
    for _ in range(5):
        assert closed(stage.passes(61_000)) == []
        stage.says(guest, Ping(quiet=True))
    assert closed(stage.passes(GUEST_LEASE_MS_MIN - 1_000)) == []
    assert closed(stage.passes(2_000)) == [
        CloseClient(guest, CloseCode.IDLE, "no heartbeat within the lease")
    ]


@pytest.mark.slow
def test_a_guest_is_never_taken_for_idle() -> None:
    """A guest cannot report activity. A native client would be away by then."""
    stage = GuestStage()
    guest = stage.comes()
    for _ in range(2 * KNOBS.auto_away_ms // 30_000):
        stage.passes(30_000)
        stage.says(guest, Ping())
    assert entry_status(stage.live()[guest_session(FAMILY, 0)].status) is EntryStatus.ONLINE


def test_a_tab_survives_when_another_tab_takes_its_slot_and_leaves() -> None:
    """The first row to arrive from the other tab is its tombstone."""
    stage = GuestStage()
    guest = stage.comes()
    taken = entry(
        "paul",
        topic=OWN,
        session=guest_session(FAMILY, 0),
        resume=RESUME_MAX - 1,
        holder=G1,
        written=9_999,
    )
    gone = end(taken, written=10_000)
    stage.replica.rows[taken.key] = gone
    stage.hears(stage.replica.says(gone, defeats=[gone]))
    stage.ticks()
    answer = only(stage.says(guest, Set(id=5, topic="room:lobby", meta={})), guest)
    assert isinstance(answer, Ok)
    stage.loses(guest, orderly=True)
    stage.passes(60_000)
    assert list(stage.live()) == []
