"""Profiles, activities and idle devices, frame by frame through gateways and replicas."""

import json

import pytest
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.commands import (
    ClearActivity,
    Explain,
    Forget,
    Hide,
    Publish,
    RevokeToken,
    SetActivity,
)
from presence_actors.core.events import (
    ActRequested,
    ClientConnected,
    ClientDisconnected,
    ClientSent,
    GuestConnected,
    PermitShown,
    TokenRenewed,
)
from presence_actors.core.explanation import explain
from presence_actors.core.grants import Names, Permit, Scope
from presence_actors.core.limits import (
    ACTIVITY_MS_MAX,
    PERMITS_PER_TOPIC_MAX,
    SERVER_FRAME_BYTES_MAX,
)
from presence_actors.core.messages import PRESENCE
from presence_actors.core.online import SliceQuestion
from presence_actors.core.replica.records import retention
from presence_actors.core.replica.scanning import scan
from presence_actors.core.shared import rules
from presence_actors.core.vocabulary import Identity, profile_of
from presence_actors.lab.sim.cluster.world import World
from presence_actors.wire.native import decode_client, encode_server
from tests.simulation.steering import G, W, live_rows
from tests.simulation.test_disks import SAVED_MS, cluster, restart, shown, until_ready
from tests.simulation.test_forgetting import act, backup, restore, traces
from tests.unit.core.gateway.access_stage import grants

pytestmark = pytest.mark.simulation

ANN, ANNA, MOD, ADMIN = {"name": "Ann"}, {"name": "Anna"}, {"role": "mod"}, {"role": "admin"}
CHESS, GO, MEETING = {"text": "chess"}, {"text": "go"}, {"text": "In a meeting"}
SOON_MS = 200


class Town(World):
    """A world whose clients are bare sockets, in which eve watches ann and the hall."""

    def __init__(self, **knobs):
        self.frames = {}
        super().__init__(cluster(shards=1, knobs=Knobs(**knobs)), seed=1, disks=True)
        until_ready(self)
        self.eve = Socket(self, "eve", G[1])
        self.eve.send("sub", topics=["hall"], users=["ann"])

    def _deliver(self, _process, connections, message):
        for connection in connections:
            self.frames[connection].append(json.loads(encode_server(message)))

    def command(self, command, gateway=G[0], **caller):
        """Run a command, and return its refusal, if any."""
        request = next(self._requests)
        self.tell(gateway, ActRequested(request, "default", command, **caller))
        self.run(SOON_MS)
        return self.acted[request].refusal

    def sets(self, name, data, for_ms=60_000, *, user="ann", gateway=G[0], offline=False):
        return self.command(SetActivity(user, name, data, self.now.wall + for_ms, offline), gateway)

    def permit(self, profile, *, age_ms=0, for_ms=60_000, token_id="", action="join"):
        return Permit(
            namespace="default",
            user="ann",
            issued=self.now.wall - age_ms,
            expires=self.now.wall + for_ms,
            grants=grants(**{action: ["hall"]}),
            token_id=token_id,
            profile=profile,
        )

    def profiles(self, room="hall"):
        (answer,) = self.query(1, topics=[f"room:{room}"], users=[]).topics
        return {entry.device: entry.profile for entry in answer.entries}

    def changes(self):
        """Return what eve was newly sent about the hall, with the profiles."""
        return [
            (kind, entry.get("profile"))
            for frame in self.eve.take()
            for kind in ("joins", "updates", "leaves")
            for entry in frame.get(kind, ())
        ]

    def statuses(self, field="activities"):
        """Return one field of each status that eve was newly sent."""
        return [one.get(field) for one in self.eve.take() if one["type"] == "status"]


class Socket:
    def __init__(self, town, user="ann", gateway=G[0], profile=None, *, stock=False, **hello):
        self.town, self.gateway, self.id = town, gateway, len(town.frames) + 1
        self.token, town.frames[self.id] = Identity("default", user, profile=profile), []
        if stock:
            self.post(GuestConnected, self.token, "family", "desktop", "room:hall", {})
        else:
            town.tell(gateway, ClientConnected(self.id, self.token))
            self.welcome = self.send("hello", **hello)[0]

    def post(self, event, *fields):
        self.town.tell(self.gateway, event(self.id, *fields))
        self.town.run(SOON_MS)

    def send(self, kind, **fields):
        self.post(ClientSent, decode_client(json.dumps({"type": kind, "id": 1, **fields})))
        return self.take()

    def take(self):
        frames, self.town.frames[self.id] = self.town.frames[self.id], []
        return frames

    def renew(self, profile):
        self.post(TokenRenewed, replace(self.token, profile=profile))

    def does(self, name, data):
        (answer,) = self.send("activity", name=name, data=data)
        return answer


def heartbeat(meta=None, **more):
    return Publish("ann", "beat-door", "online", "door", {"room:hall": meta or {}}, 5_000, **more)


@pytest.fixture
def town():
    return Town()


def test_unused_features_add_no_byte_to_frames_or_rows(town):
    ann = Socket(town, profile={})
    ann.post(PermitShown, town.permit({}))
    ann.send("set", topic="hall")
    status, diff = town.eve.take()
    assert ann.welcome["caps"] == ["messages", "own", "groups"]
    assert [*status] == ["type", "user", "status", "devices", "since"]
    assert [*diff["joins"][0]] == ["ref", "key", "status", "device", "since", "meta", "intent"]
    rows = town.worker(0).replica(0).maps()[PRESENCE].all_rows()
    without_times = [row.value[:1] + row.value[10:] for row in rows]
    assert without_times == [b"\x93\xa7desktop\x80"] * 3


# Profiles.


@pytest.mark.parametrize("signed", [None, ANN])
def test_no_meta_patch_or_heartbeat_forges_a_profile(town, signed):
    forged = {"profile": ADMIN, "presence_profile": ADMIN}
    ann = Socket(town, profile=signed, presence_profile=ADMIN)
    ann.send("set", topic="hall", meta=forged, **forged)
    ann.send("patch", topic="hall", meta={"n": 1, **forged}, **forged)
    ann.post(PermitShown, replace(town.permit(ADMIN), user="bob"))
    ann.post(TokenRenewed, Identity("default", "bob", profile=ADMIN))
    town.command(heartbeat(forged, profile=ADMIN), identity=ann.token)
    assert town.changes() == [("joins", signed), ("updates", signed), ("joins", signed)]


@pytest.mark.parametrize("stock", [False, True])
def test_a_rename_is_one_update_and_an_equal_renewal_sends_nothing(town, stock):
    ann = Socket(town, profile=ANN, stock=stock)
    ann.send("set", topic="hall")
    assert town.changes() == [("joins", ANN)]
    ann.renew(ANNA)
    assert len(town.frames[town.eve.id]) == 1
    assert town.changes() == [("updates", ANNA)]
    presence = town.worker(0).replica(0).maps()[PRESENCE]
    position = presence.log_position
    ann.renew(dict(ANNA))
    assert (town.eve.take(), presence.log_position) == ([], position)
    named = [row.key[0] for row in presence.all_rows() if b"Anna" in row.value]
    assert named == ["default/room:hall"]
    ann.renew(None)
    assert town.changes() == [("updates", None)]


@pytest.mark.parametrize("has_iat", [True, False])
def test_a_rename_in_the_older_tab_is_the_newest_profile(town, has_iat):
    """All tokens are of one second."""
    issued = town.now.wall if has_iat else None
    tabs = [Socket(town, "ann", gateway, ANN) for gateway in G[:2]]
    for tab in tabs:
        tab.token = replace(tab.token, issued=issued)
        tab.renew(ANN)
        tab.send("set", topic="hall")
    tabs[0].renew(ANNA)
    (hall,) = town.query(1, topics=["room:hall"], users=[]).topics
    assert profile_of(hall.entries) == ANNA


def test_a_tab_that_joins_later_with_an_older_token_does_not_undo_a_rename(town):
    for profile, age_ms in ((ANNA, 0), (ANN, 60_000)):
        tab = Socket(town)
        tab.token = replace(tab.token, issued=town.now.wall - age_ms)
        tab.renew(profile)
        tab.send("set", topic="hall")
    (hall,) = town.query(1, topics=["room:hall"], users=[]).topics
    assert profile_of(hall.entries) == ANNA


def test_a_stock_client_keeps_its_profile_when_another_tab_takes_its_slot(town):
    for gateway, profile in ((G[0], ANN), (G[1], ANNA)):
        Socket(town, "ann", gateway, profile, stock=True).send("set", topic="hall")
    (hall,) = town.query(1, topics=["room:hall"], users=[]).topics
    assert sorted(entry.profile["name"] for entry in hall.entries) == ["Ann", "Anna"]


def test_a_stock_client_takes_no_profile_from_the_token_of_another_user(town):
    ann = Socket(town, profile=ANN, stock=True)
    ann.post(TokenRenewed, Identity("default", "bob", profile=ADMIN))
    ann.send("set", topic="hall")
    assert town.changes() == [("joins", ANN)]


@pytest.mark.parametrize("gateway", G[:2])
def test_a_phone_that_returns_with_an_old_token_changes_no_other_device(town, gateway):
    desktop, phone = (Socket(town, profile=ANN, device=one) for one in ("pc", "phone"))
    desktop.send("set", topic="hall")
    (ok,) = phone.send("set", topic="hall")
    phone.post(ClientDisconnected)
    desktop.renew(ANNA)
    town.eve.take()
    phone = Socket(
        town, "ann", gateway, ANN, device="phone", session=phone.welcome["session"], resume=1
    )
    phone.send("set", topic="hall", since=ok["since"])
    assert (town.changes(), town.profiles()) == ([], {"pc": ANNA, "phone": ANN})


@pytest.mark.parametrize("is_connected", [True, False])
def test_the_newest_valid_permit_overrides_the_token_in_its_rooms(town, is_connected):
    member = ANN | {"role": "member"}
    ann = Socket(town, profile=member)
    ann.post(PermitShown, town.permit(ADMIN, for_ms=3_000))
    for room in ("hall", "yard"):
        ann.send("set", topic=room)
    ann.post(PermitShown, town.permit(MOD, age_ms=5_000, token_id="old"))
    ann.post(PermitShown, town.permit({"role": "guest"}, action="watch"))
    assert town.changes() == [("joins", ANN | ADMIN)]
    assert town.profiles("yard") == {"desktop": member}
    if not is_connected:
        ann.post(ClientDisconnected)
    town.run(3_000)
    assert town.changes() == [("updates", ANN | MOD)]
    town.command(RevokeToken("old", town.now.wall + 60_000))
    assert town.changes() == [("updates", member)]


def test_a_short_permit_without_a_profile_demotes_within_the_same_second(town):
    ann, long = Socket(town), town.permit(MOD)
    ann.send("set", topic="hall")
    for number in range(PERMITS_PER_TOPIC_MAX):
        ann.post(PermitShown, replace(long, token_id=str(number)))
    ann.post(PermitShown, replace(long, profile=None, expires=long.expires - 1_000))
    assert town.changes() == [("joins", None), ("updates", MOD), ("updates", None)]


def test_an_http_session_has_the_profile_of_its_latest_request(town):
    server = Identity("default", "app", scopes=(Scope.PUBLISH,), profile=ADMIN)
    for profile in (ANN, ANN, None):
        town.command(heartbeat(profile=profile), identity=server)
    own = Identity("default", "ann", profile=ANNA)
    town.command(heartbeat(), identity=own, permits=(town.permit(MOD),))
    assert town.changes() == [("joins", ANN), ("updates", None), ("updates", ANNA | MOD)]


# Activities of devices.


def test_the_backend_wins_a_name_and_then_the_newest_session(town):
    old, new = Socket(town), Socket(town, gateway=G[1])
    town.eve.take()
    new.does("game", GO)
    old.does("game", CHESS)
    town.sets("game", MEETING)
    town.command(ClearActivity("ann", "game"))
    new.send("bye")
    old.does("game", None)
    assert town.statuses() == [*({"game": one} for one in (GO, MEETING, GO, CHESS)), None]


@pytest.mark.parametrize("gateway", G[:2])
def test_a_resume_keeps_exactly_the_restated_activities(town, gateway):
    session = Socket(town, activities={"game": CHESS}).welcome["session"]
    Socket(town, "ann", gateway, session=session, resume=1, activities={"game": CHESS})
    assert town.statuses() == [{"game": CHESS}]
    Socket(town, "ann", gateway, session=session, resume=2)
    assert town.statuses() == [None]


@pytest.mark.slow
def test_a_device_over_a_limit_is_told_which_and_goes_on(town):
    ann = Socket(town)
    assert [ann.does(name, {})["type"] for name in "abcd"] == ["ok"] * 4
    err = ann.does("e", {})
    assert (err["code"], err["id"], "4 activities" in err["message"]) == ("too_many", 1, True)
    assert ann.does("a", CHESS)["type"] == "ok"
    err = ann.does("a", GO)
    assert (err["code"], "5 times in 20 s" in err["message"]) == ("rate_limited", True)
    assert ann.does("a", CHESS)["type"] == ann.does("b", None)["type"] == "ok"
    town.run(err["retry_after_ms"] - 4 * SOON_MS)
    assert [ann.does("a", GO)["type"] for _ in range(2)] == ["err", "ok"]
    assert town.statuses()[-1] == {"a": GO, "c": {}, "d": {}}


def test_a_heartbeat_with_too_many_changes_still_renews_the_session(town):
    for number in range(8):
        refusal = town.command(heartbeat(activities={"game": {"n": number}}))
        assert (refusal and refusal.code) == (None if number < 5 else "rate_limited")
        town.run(2_000)
    assert town.statuses() == [{"game": {"n": number}} for number in range(5)]


@pytest.mark.slow
def test_a_status_and_a_list_of_statuses_stay_small(town):
    users, data = ["ann", *map(str, range(130))], {"text": "x" * 500}
    for number in range(5):
        Socket(town, activities={f"{number}{name}": {} for name in "abcd"})
    assert [*town.statuses()[-1]] == [number + name for number in "1234" for name in "abcd"]
    for user in users[1:]:
        for name in "abcd":
            town.act(G[0], SetActivity(user, name, data, town.now.wall + 9_000, offline=True))
    _, *lists = Socket(town, "bob", caps=["statuses"]).send("sub", users=users)
    sizes = [len(json.dumps(frame)) for frame in lists]
    assert max(sizes) < SERVER_FRAME_BYTES_MAX < sum(sizes)


def test_idle_devices_show_only_beside_a_used_kind_and_an_activity_is_no_use():
    town = Town(auto_away_ms=3_000)
    desktop = Socket(town, idle_ms=3_000)
    Socket(town, device="mobile")
    Socket(town).send("bye")
    desktop.does("game", CHESS)
    assert town.statuses("idle_devices") == [None, ["desktop"], None, ["desktop"], ["desktop"]]
    town.run(3_000)
    (status,) = town.eve.take()
    assert (status["status"], status.get("idle_devices")) == ("away", None)


# Activities of backends.


@pytest.mark.parametrize("status", ["dnd", "invisible"])
@pytest.mark.parametrize("second", ["first", "second"])
def test_two_overlapping_meetings_leave_the_text_and_invisible_untouched(town, status, second):
    ann = Socket(town, caps=["own"])
    ann.send("intent", status=status, text="mine")
    before = town.eve.take()[-1]
    town.sets("first", MEETING, 1_000)
    town.sets(second, MEETING, 2_000)
    town.run(1_500)
    frames = town.eve.take()
    names = [[*frame.pop("activities")] for frame in frames]
    expected = [["first"]] if second == "first" else [["first"], ["first", second], [second]]
    assert (names, frames) == (expected if status == "dnd" else [], [before] * len(names))
    town.run(500)
    assert (ann.take(), town.eve.take()) == ([], [before] if status == "dnd" else [])
    intent = act(town, Explain("ann")).standing.intent
    assert (intent.status, intent.text) == (status, "mine")


def test_s_invis_equal_backend_calls_give_equal_frames_for_an_invisible_and_an_absent_user():
    def frames(*, hides):
        town, steps = Town(), []
        ann = Socket(town, profile=ANN, activities={"game": CHESS})
        ann.send("intent" if hides else "bye", status="invisible")
        for step in (
            lambda: town.sets("calendar", MEETING, 600),
            lambda: town.sets("push", {}, 1_000, offline=True),
            lambda: ann.send("activity", name="push", data=GO),
            lambda: ann.send("set", topic="hall"),
            lambda: town.sets("trip", {}, offline=True),
            lambda: town.run(1_000),
            lambda: town.command(ClearActivity("ann", "trip")),
        ):
            step()
            steps.append(town.eve.take())
        return steps

    hidden = frames(hides=True)
    assert hidden == frames(hides=False)
    names = [[*frame.get("activities", ())] for step in hidden for frame in step]
    assert names == [["game"], [], ["push"], ["push", "trip"], ["trip"], []]


def test_a_block_freezes_the_offline_activities_until_they_expire(town):
    ann = Socket(town, activities={"game": CHESS})
    town.sets("calendar", MEETING)
    town.sets("push", {}, 2_000, offline=True)
    town.eve.take()
    town.command(Hide("ann", ["eve"]))
    town.sets("trip", {}, offline=True)
    town.command(ClearActivity("ann", "push"))
    town.command(Hide("ann", ["eve"]))
    ann.does("game", GO)
    assert town.statuses() == [{"push": {}}]
    town.run(1_000)
    assert town.statuses() == [None]
    town.command(Hide("ann", ["eve"], hidden=False))
    assert town.statuses() == [{"calendar": MEETING, "game": GO, "trip": {}}]


def block_without_her_records(town):
    town.cut([G[0]], W[:2])
    request = town.act(G[0], Hide("ann", ["eve"]))
    town.run(2_500)
    town.heal()
    town.run(5_000)
    assert town.acted[request].refusal is None
    status = [one for one in town.eve.take() if one["type"] == "status"][-1]
    assert (status["status"], status.get("last_seen")) == ("offline", None)
    return status.get("activities")


@pytest.mark.slow
def test_a_block_without_her_records_freezes_the_offline_activities_too(town):
    Socket(town, gateway=G[1], activities={"game": CHESS})
    town.sets("calendar", MEETING, gateway=G[1])
    town.sets("push", CHESS, 20_000, gateway=G[1], offline=True)
    assert block_without_her_records(town) == {"push": CHESS}
    town.sets("trip", {}, offline=True)
    town.sets("calendar", MEETING, offline=True)
    town.sets("push", GO, offline=True)
    town.command(Hide("ann", ["eve"]))
    town.command(ClearActivity("ann", "push"))
    assert town.statuses() == []
    elsewhere = Socket(town, "eve", G[0]).send("sub", users=["ann"])[-1]
    assert elsewhere["activities"] == {"push": CHESS}
    town.run(12_000)
    assert town.statuses() == [None]


def test_the_versions_that_an_activity_keeps_for_blocks_go_with_a_forgotten_user(town):
    town.sets("push", {"text": "canary"}, offline=True)
    town.command(Hide("ann", ["eve"]))
    town.sets("push", GO, offline=True)
    key, records = ("default/user:ann", "ann", "activity/push"), town.worker(0).replica(0).maps()[1]
    assert b"canary" in records.get(key).value
    town.act(G[0], Forget("ann"))
    town.run(SOON_MS)
    town.sets("push", CHESS, offline=True)
    assert b"canary" not in records.get(key).value


@pytest.mark.slow
def test_in_a_partition_both_sides_write_and_expire_and_then_the_later_wins(town):
    Socket(town, activities={"game": CHESS})
    town.sets("brief", {}, 12_000)
    town.cut([G[0], W[0]], [G[1], W[1]])
    town.run(13_000)
    status = town.eve.take()[-1]
    assert (status["status"], status["activities"]) == ("unreachable", {"game": CHESS})
    for name, (first, second) in {"a": G[:2], "b": G[1::-1]}.items():
        town.sets(name, CHESS, 90_000, gateway=first)
        town.sets(name, GO, gateway=second)
    town.sets("c", CHESS)
    town.command(ClearActivity("ann", "c"), G[1])
    town.heal()
    town.run(5_000)
    merged = {"a": GO, "b": GO, "game": CHESS}
    assert town.statuses()[-1] == shown(town, ["ann"])[0].activities == merged


def test_an_activity_follows_a_record_or_a_marker_from_a_clock_that_is_ahead(town):
    town.set_clock(G[1], ahead_ms=1_800)
    town.sets("push", CHESS, gateway=G[1], offline=True)
    town.sets("push", GO, offline=True)
    assert town.statuses() == [{"push": CHESS}, {"push": GO}]
    town.command(Forget("ann"), G[1])
    town.sets("trip", {}, offline=True)
    town.run(1_000)
    assert town.statuses()[-1] == {"trip": {}}


def test_a_backend_over_a_limit_is_told_which(town):
    assert "30 days" in town.sets("a", {}, ACTIVITY_MS_MAX + 60_000).message
    assert not any(town.sets(name, {}, ACTIVITY_MS_MAX) for name in "abcdefgh")
    assert "8 activities" in town.sets("i", {}).message
    assert (town.sets("a", {}, -1), town.sets("i", {})) == (None, None)


@pytest.mark.slow
def test_a_record_outlasts_older_ones_in_backups_and_is_then_dropped(town, monkeypatch):
    monkeypatch.setattr(rules, "ACTIVITY_MS_MAX", 50_000)
    monkeypatch.setattr(retention, "_SLOW_PASS_MS", 1_000)
    for name in ("kept", "cut short"):
        town.sets(name, {}, offline=True)
    town.run(SAVED_MS)
    old = backup(town)
    town.sets("cut short", {}, 500, offline=True)
    town.run(SAVED_MS)
    restart(town)
    restore(town, old)
    Socket(town)
    assert shown(town, ["ann"])[0].activities == {"kept": {}}
    restart(town)
    assert "activity" in traces(town, "ann")
    town.run(50_000)
    restore(town, old)
    assert "activity" not in traces(town, "ann")


def test_the_list_of_online_users_has_no_activities(town):
    Socket(town, activities={"game": CHESS})
    context = town.worker(0).replica(0)._context
    found = scan(
        context.store, context.reach, SliceQuestion(namespace="default", shard=0), town.now.wall
    )
    assert {one.user: one.activities for one in found.users} == {"ann": {}, "eve": {}}


def test_an_explanation_has_the_profiles_and_the_hidden_activities(town):
    ann = Socket(town, profile=ANN, activities={"game": CHESS})
    ann.post(PermitShown, town.permit(MOD))
    for room in ("hall", "yard"):
        ann.send("set", topic=room)
    ann.send("intent", status="invisible")
    town.sets("calendar", MEETING)
    town.sets("push", {}, offline=True)
    report = town.gateway(0)._commands.explanations.report("default/user:ann", town.now)
    found = explain(act(town, Explain("ann")).standing, {G[0]: report})
    (entry,) = found.entries
    assert (entry.profile, entry.room_profiles) == (ANN, {"room:hall": ANN | MOD})
    assert entry.activities == {"game": CHESS}
    assert {one.name: one.is_shown for one in found.activities} == {"calendar": False, "push": True}


def test_a_permit_keeps_a_room_for_an_invisible_user_until_it_expires():
    town = Town()
    ann = Socket(town)
    ann.send("intent", status="invisible")
    ann.send("set", topic="hall", meta={})
    town.eve.take()

    def is_kept():
        return bool(live_rows(town, 0, "\x1froom:hall") + live_rows(town, 1, "\x1froom:hall"))

    assert not is_kept()
    permit = replace(town.permit(None, for_ms=2_000), keeps=Names.literal(["hall"]))
    ann.post(PermitShown, permit, None)
    assert is_kept()
    town.run(4_000)
    assert not is_kept()
    assert town.eve.take() == []
