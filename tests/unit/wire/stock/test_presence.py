"""Tests the Phoenix view of a room: stable refs, net diffs and safe keys."""

import json
import random
from typing import Any

import msgspec
import pytest

from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Diff, Entry, Leave, Snap
from presence_actors.wire.stock.claims import checked_meta
from presence_actors.wire.stock.frames import NO_QUIRKS, PYTHON, Version
from presence_actors.wire.stock.presence import (
    SMALL_FRAME_BYTES_MAX,
    Rooms,
    cleaned,
    phx_ref,
    presence_key,
)
from tests.phoenix_wire import LOBBY, NAMESPACE, diff, entry, line, snap

ALICE = entry("alice", mood="fine")


class Watcher:
    """One subscriber of the lobby, and the state that the stock client would hold."""

    def __init__(self, rooms: Rooms | None = None) -> None:
        self.rooms = Rooms() if rooms is None else rooms
        self.subscriber = self.rooms.open(NAMESPACE, LOBBY)
        self.state: dict[str, list[dict[str, Any]]] = {}

    def hear(self, message: Snap | Diff) -> tuple[str, Any] | None:
        """Apply a message's push to the state, and return the decoded push."""
        pushed = self.subscriber.push(message, version=Version.V2, topic=LOBBY)
        if not pushed:
            return None
        ((event, shared),) = pushed
        *_, same, payload = json.loads(b"[1" + shared)
        assert same == event
        if event == "presence_state":
            self.state = {key: presence["metas"] for key, presence in payload.items()}
        else:
            self._sync(payload)
        return event, payload

    def _sync(self, payload: Any) -> None:
        """Apply a diff like the stock client: joins first, then leaves."""
        for key, presence in payload["joins"].items():
            self.state.setdefault(key, []).extend(presence["metas"])
        for key, presence in payload["leaves"].items():
            gone = {meta["phx_ref"] for meta in presence["metas"]}
            assert gone <= {meta["phx_ref"] for meta in self.state[key]}
            self.state[key] = [meta for meta in self.state[key] if meta["phx_ref"] not in gone]
            if not self.state[key]:
                del self.state[key]

    @property
    def refs(self) -> dict[str, set[str]]:
        """The refs by key."""
        return {key: {meta["phx_ref"] for meta in metas} for key, metas in self.state.items()}


def test_a_ref_depends_on_the_entry_and_its_visible_content() -> None:
    """It excludes `since`, which may differ between gateways."""
    same = msgspec.structs.replace(ALICE, since=WallMs(1))
    assert phx_ref(same) == phx_ref(ALICE)
    others = [
        entry("alice", "alice-2", mood="fine"),
        entry("alice", mood="bad"),
        entry("alice", mood="fine", status="away"),
        msgspec.structs.replace(ALICE, device="mobile"),
        msgspec.structs.replace(ALICE, intent="dnd"),
    ]
    assert len({phx_ref(one) for one in (ALICE, *others)}) == 6


def test_a_meta_has_the_intent_beside_the_device_status() -> None:
    """The field is omitted if there is no intent."""
    watcher = Watcher()
    busy = msgspec.structs.replace(entry("bob"), intent="dnd")
    watcher.hear(snap(ALICE, busy))
    metas = [meta for name in ("alice", "bob") for meta in watcher.state[name]]
    assert [(meta["status"], meta.get("intent")) for meta in metas] == [
        ("online", None),
        ("online", "dnd"),
    ]


def test_the_order_of_a_meta_does_not_matter() -> None:
    """Two gateways may have read it in different orders."""
    assert phx_ref(entry("a", x=1, y={"b": 1, "a": 2})) == phx_ref(
        entry("a", y={"a": 2, "b": 1}, x=1)
    )


def test_devices_of_one_user_share_one_key() -> None:
    """They are ordered by join time."""
    second = msgspec.structs.replace(entry("alice", "alice-2", n=2), since=WallMs(ALICE.since - 5))
    watcher = Watcher()
    event, payload = watcher.hear(snap(ALICE, second, entry("bob"))) or ("", {})
    assert event == "presence_state"
    assert list(payload) == ["alice", "bob"]
    assert [meta.get("n") for meta in payload["alice"]["metas"]] == [2, None]


def test_an_update_is_the_new_meta_in_joins_and_the_old_one_in_leaves() -> None:
    """The new meta has the old ref in `phx_ref_prev`, and no ref is in both."""
    watcher = Watcher()
    watcher.hear(snap(ALICE))
    event, payload = watcher.hear(diff(updates=(entry("alice", mood="new"),))) or ("", {})
    assert event == "presence_diff"
    [joined], [left] = payload["joins"]["alice"]["metas"], payload["leaves"]["alice"]["metas"]
    assert (joined["mood"], left["mood"]) == ("new", "fine")
    assert joined["phx_ref_prev"] == left["phx_ref"] == phx_ref(ALICE) != joined["phx_ref"]
    assert [meta["mood"] for meta in watcher.state["alice"]] == ["new"]


def test_a_change_without_visible_effect_is_not_published() -> None:
    """The same ref in joins and leaves would make the stock client lose it."""
    watcher = Watcher()
    watcher.hear(snap(ALICE))
    same = msgspec.structs.replace(ALICE, since=WallMs(ALICE.since - 1))
    assert watcher.hear(diff(updates=(same,))) is None
    assert watcher.hear(diff(joins=(same,))) is None
    _, payload = watcher.hear(diff(leaves=(ALICE,))) or ("", {})
    assert payload["leaves"]["alice"]["metas"][0]["mood"] == "fine"
    assert watcher.state == {}


def test_a_leave_of_an_unpublished_entry_is_not_published() -> None:
    """The stock client would report a leave all the same."""
    watcher = Watcher()
    watcher.hear(snap(ALICE))
    assert watcher.hear(diff(leaves=(entry("bob"),))) is None


def test_a_state_comes_in_one_piece() -> None:
    """A client would treat each part as a complete state."""
    watcher = Watcher()
    assert watcher.hear(Snap(topic=LOBBY, state=[ALICE], part=0, last=False)) is None
    watcher.hear(Snap(topic=LOBBY, state=[entry("bob")], part=1, last=True))
    assert set(watcher.state) == {"alice", "bob"}


def test_a_resumed_diff_becomes_a_state() -> None:
    """The stock client computes the net change from it."""
    watcher = Watcher()
    watcher.hear(snap(ALICE))
    missed = Diff(
        topic=LOBBY,
        updates=[entry("bob")],
        leaves=[Leave(ref=ALICE.ref, key=UserId("alice"), reason="left")],
        resumed=True,
    )
    event, payload = watcher.hear(missed) or ("", {})
    assert event == "presence_state"
    assert set(payload) == {"bob"}


def test_one_view_serves_all_subscribers_of_a_room() -> None:
    """A message is applied once, and every subscriber receives the same push."""
    rooms = Rooms()
    first, second = Watcher(rooms), Watcher(rooms)
    for message in (snap(ALICE), diff(updates=(entry("alice", mood="new"),))):
        heard = first.hear(message)
        assert heard is not None
        assert second.hear(message) == heard
    assert first.state == second.state


@pytest.mark.slow
def test_subscribers_with_different_frames_never_get_each_others_entries() -> None:
    """Blocks split a room's subscribers at random, and each must see exactly its own frames."""
    rng, rooms = random.Random(30), Rooms()
    watchers = [Watcher(rooms) for _ in range(6)]
    shown: list[dict[str, Entry] | None] = [None] * len(watchers)
    room: dict[str, Entry] = {}
    hidden = [""] * len(watchers)
    for _ in range(1_000):
        user = rng.choice("abc")
        room[user] = entry(user, mood=rng.randrange(3))
        room.pop(rng.choice("abcdef"), None)
        hidden[rng.randrange(len(watchers))] = rng.choice(["", "", "a", "b"])
        messages: dict[bytes, Snap | Diff] = {}
        for index in rng.sample(range(len(watchers)), len(watchers)):
            old, new = shown[index], {key: room[key] for key in room if key != hidden[index]}
            message: Snap | Diff = snap(*new.values())
            if old is not None and rng.random() < 0.9:
                changed = tuple(one for key, one in new.items() if old.get(key) != one)
                message = diff(changed, (), tuple(old[key] for key in old if key not in new))
            # Like the machine, give equal messages as one object.
            watchers[index].hear(messages.setdefault(msgspec.json.encode(message), message))
            shown[index] = new
            assert watchers[index].refs == {key: {phx_ref(one)} for key, one in new.items()}


def test_subscribers_share_their_frames_again_once_their_entries_are_equal() -> None:
    rooms = Rooms()
    first, second = Watcher(rooms), Watcher(rooms)
    first.hear(snap(ALICE))
    second.hear(snap())
    second.hear(diff(joins=(ALICE,)))
    message = diff(leaves=(ALICE,))
    one, other = (
        watcher.subscriber.push(message, version=Version.V2, topic=LOBBY)
        for watcher in (first, second)
    )
    assert one is other


def test_rooms_of_two_namespaces_do_not_meet() -> None:
    """This holds even if the rooms have the same name."""
    rooms = Rooms()
    rooms.open(NAMESPACE, LOBBY).push(snap(ALICE), version=Version.V2, topic=LOBBY)
    subscriber = rooms.open("other", LOBBY)  # type: ignore[arg-type]
    other = subscriber.push(snap(), version=Version.V2, topic=LOBBY)
    assert other == [("presence_state", b',null,"room:lobby","presence_state",{}]')]


@pytest.mark.parametrize(
    ("user", "key"),
    [
        ("alice", "alice"),
        ("~alice", "~alice"),
        ("__proto__", "~__proto__"),
        ("constructor", "~constructor"),
        ("toString", "~toString"),
        ("hasOwnProperty", "~hasOwnProperty"),
        ("~constructor", "~~constructor"),
        ("~~constructor", "~~~constructor"),
        ("Constructor", "Constructor"),
    ],
)
def test_no_key_is_a_name_that_every_object_has(user: str, key: str) -> None:
    """Such a key makes other clients' handlers throw. Escaped keys must not collide."""
    assert presence_key(UserId(user)) == key


def test_a_member_with_such_a_name_is_seen_by_all() -> None:
    """The escaped key is used in states and in diffs."""
    watcher = Watcher()
    watcher.hear(snap(entry("constructor")))
    watcher.hear(diff(joins=(entry("__proto__"),)))
    assert set(watcher.state) == {"~constructor", "~__proto__"}
    watcher.hear(diff(leaves=(entry("constructor"), entry("__proto__"))))
    assert watcher.state == {}


def test_a_native_client_cannot_forge_a_ref_either() -> None:
    """Reserved fields are removed from every published meta."""
    forged = entry("mallory", phx_ref="c1e04986c943835b80", phx_ref_prev="x")
    watcher = Watcher()
    watcher.hear(snap(forged))
    assert watcher.refs == {"mallory": {phx_ref(forged)}}
    assert cleaned(forged.meta) == {}


def test_the_meta_overrides_the_fields_that_the_gateway_adds() -> None:
    """The gateway supplies `status` and `device` only as defaults."""
    [state] = line().joined().hear(snap(entry("alice", status="away"), entry("bob", device="tv")))
    assert state[4]["alice"]["metas"][0]["status"] == "away"
    assert state[4]["bob"]["metas"][0]["device"] == "tv"


def test_an_entry_that_rejoins_unchanged_keeps_its_ref() -> None:
    watcher = Watcher()
    watcher.hear(snap(ALICE))
    before = watcher.refs
    watcher.hear(diff(leaves=(ALICE,)))
    watcher.hear(diff(joins=(ALICE,)))
    assert watcher.refs == before
    assert isinstance(ALICE, Entry)


@pytest.mark.slow
def test_a_large_room_comes_in_frames_that_python_clients_take() -> None:
    """A partial state followed by joins gives the same view as a single frame."""
    rooms = Rooms()
    subscribers = {small: rooms.open(NAMESPACE, LOBBY) for small in (False, True)}
    crowd = [entry(f"user-{number}", text="x" * 300) for number in range(6_000)]

    def pushed(message: Snap | Diff, *, small: bool) -> list[tuple[str, Any]]:
        found = subscribers[small].push(
            message, version=Version.V2, topic=LOBBY, quirks=PYTHON if small else NO_QUIRKS
        )
        if small:
            assert all(len(shared) <= SMALL_FRAME_BYTES_MAX + 1_000 for _, shared in found)
        return [(event, json.loads(b"[1" + shared)[4]) for event, shared in found]

    whole = snap(*crowd)
    ((event, state),) = pushed(whole, small=False)
    first, *rest = pushed(whole, small=True)
    assert len(rest) >= 2
    assert (event, first[0]) == ("presence_state", "presence_state")
    met = dict(first[1])
    for kind, payload in rest:
        assert (kind, payload["leaves"]) == ("presence_diff", {})
        met |= payload["joins"]
    assert met == state

    # An update is never split. A leave in an earlier frame would briefly show the user as absent.
    changed = diff(updates=tuple(entry(f"user-{n}", text="y" * 300) for n in range(6_000)))
    for kind, payload in pushed(changed, small=True):
        assert kind == "presence_diff"
        assert list(payload["joins"]) == list(payload["leaves"]) != []


def test_a_small_room_is_one_frame_for_every_client() -> None:
    subscriber = Rooms().open(NAMESPACE, LOBBY)
    message = snap(ALICE)
    one = subscriber.push(message, version=Version.V2, topic=LOBBY)
    assert subscriber.push(message, version=Version.V2, topic=LOBBY, quirks=PYTHON) == one
    empty = snap()
    (pushed,) = subscriber.push(empty, version=Version.V2, topic=LOBBY, quirks=PYTHON)
    assert json.loads(b"[1" + pushed[1])[4] == {}


def test_only_the_signed_profile_reaches_stock_clients_and_a_rename_is_one_update() -> None:
    forged = {"presence_profile": {"role": "admin"}}
    assert checked_meta(forged) == {}  # What a join or a `track` stores.
    watcher, native = Watcher(), entry("alice", **forged)
    watcher.hear(snap(native))
    (meta,) = watcher.state["alice"]
    assert "presence_profile" not in meta
    for profile in ({"name": "Alice"}, {"name": "Alicia"}):
        previous, signed = meta["phx_ref"], msgspec.structs.replace(native, profile=profile)
        watcher.hear(Diff(topic=LOBBY, updates=[signed]))
        (meta,) = watcher.state["alice"]
        assert (meta["presence_profile"], meta["phx_ref_prev"]) == (profile, previous)
