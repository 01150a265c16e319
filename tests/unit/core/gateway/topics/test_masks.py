"""A subscriber is sent nothing about the users that are hidden from it."""

from presence_actors.core.commands import Hide, ReadPrivacy, ShareLastSeen
from presence_actors.core.effects import Deliver, PassOn
from presence_actors.core.entries import checksum_of
from presence_actors.core.events import TokenRenewed
from presence_actors.core.limits import BLOCKS_PER_COMMAND_MAX
from presence_actors.core.messages import Reach
from presence_actors.core.vocabulary import (
    Broadcast,
    Count,
    Diff,
    ErrorCode,
    Intent,
    KeyRange,
    Listen,
    Quality,
    Set,
    Snap,
    StatusFrame,
    Sub,
    Unset,
    ViewFrame,
)
from tests.unit.core.builders import G1, WALL, entry, stamp
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, told

LOBBY = "room:lobby"
HIDE, LIFT = Hide("ann", ["eve"]), Hide("ann", ["eve"], hidden=False)


def room_with(sub: Sub) -> tuple[AccessStage, dict[str, int]]:
    """Return a stage with ann and bob in the lobby, and with eve and max subscribed."""
    stage = AccessStage()
    clients = {user: stage.opens(token(user)) for user in ("ann", "bob", "eve", "max")}
    for user, connection in clients.items():
        stage.says(connection, Set(topic=LOBBY) if user in ("ann", "bob") else sub)
    stage.passes(2_000)
    return stage, clients


def changes(stage: AccessStage, connection: int) -> list:
    return stage.says(connection, Set(topic=LOBBY, meta={"at": stage.at})) + stage.ticks()


def test_a_frame_about_a_hidden_user_reaches_only_the_others() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY]))
    eve, other = clients["eve"], clients["max"]
    stage.commands(HIDE)
    (diff,) = told(stage.last, eve)
    assert ([(one.key, one.reason) for one in diff.leaves], told(stage.last, other)) == (
        [("ann", "left")],
        [],
    )
    assert [one.connections for one in changes(stage, clients["bob"])] == [[other], [eve]]
    assert [one.connections for one in changes(stage, clients["ann"])] == [[other]]
    stage.says(clients["ann"], Set(topic=LOBBY, meta={}))
    both = changes(stage, clients["bob"])
    assert [[one.key for one in told(both, c)[0].updates] for c in (eve, other)] == [
        ["bob"],
        ["ann", "bob"],
    ]
    stage.commands(LIFT)
    (diff,) = told(stage.last, eve)
    assert [one.key for one in diff.joins] == ["ann"]
    assert [one.connections for one in changes(stage, clients["ann"])] == [[other], [eve]]
    assert [one.connections for one in changes(stage, clients["bob"])] == [[eve, other]]


def test_watchers_with_different_blocks_share_a_frame_about_another_user() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY]))
    stage.commands(HIDE)
    stage.commands(Hide("zoe", ["max"]))
    (frame,) = changes(stage, clients["bob"])
    assert frame.connections == [clients["eve"], clients["max"]]


def test_a_masked_count_waits_a_second_for_the_one_before() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY], counts=True))
    stage.commands(HIDE)
    stage.passes(1_000)
    counts = []
    for user in ("max", "eve"):
        stage.says(clients[user], Set(topic=LOBBY))
        counts += told(stage.passes(400), clients["eve"])
    assert [one.users for one in counts] == [2]
    assert [one.users for one in told(stage.passes(400), clients["eve"])] == [3]


def test_a_snapshot_a_page_and_a_checksum_leave_out_a_hidden_user() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY]))
    stage.commands(HIDE)
    eve, cursor = clients["eve"], told(stage.last, clients["eve"])[0].cursor
    (snap,) = told(stage.says(eve, Sub(topics=[LOBBY], cursor=cursor)) + stage.ticks(), eve)
    assert isinstance(snap, Snap), "the block is too recent for a resumed diff"
    assert [one.key for one in snap.state] == ["bob"]
    page = stage.queries(token("eve"), [LOBBY], []).topics[0]
    assert [one.key for one in page.entries] == ["bob"]
    stage.passes(6_000)
    stage.replica.clock = stamp(stage.at)
    (diff,) = told(changes(stage, clients["bob"]), eve)
    changes(stage, clients["ann"])
    frames = told(stage.says(eve, Sub(topics=[LOBBY], cursor=diff.cursor)) + stage.ticks(), eve)
    stage.replica.clock = stamp(stage.at + KNOBS.drift_ms_max)
    assert told(changes(stage, clients["ann"]), eve) == []
    frames += told(stage.passes(3_000) + changes(stage, clients["ann"]), eve)
    check = checksum_of([snap.state[0].ref])
    assert [(one.resumed, one.updates, one.check) for one in frames] == [
        (True, [], None),
        (False, [], check),
    ]
    page = stage.queries(token("eve"), [LOBBY], [], cursor=page.cursor).topics[0]
    assert ([one.key for one in page.entries], page.resumed, page.check) == (["bob"], True, check)


def test_a_range_without_the_hidden_user_gets_no_frame() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY], keys=KeyRange(start="b")))
    for command in (HIDE, LIFT):
        stage.commands(command)
        assert told(stage.last, clients["eve"]) == []


def test_a_count_leaves_out_a_hidden_user_even_if_the_total_is_unchanged() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY], counts=True))
    eve = clients["eve"]
    stage.commands(HIDE)
    assert told(stage.last, eve) == [Count(topic=LOBBY, users=1, devices=1)]
    stage.passes(1_000)
    stage.loses(clients["ann"], orderly=True)
    stage.says(clients["max"], Set(topic=LOBBY))
    assert stage.passes(2_000) == [Deliver([eve], Count(topic=LOBBY, users=2, devices=2))]
    stage.says(stage.opens(token("ann"), "s2"), Set(topic=LOBBY))
    assert told(stage.passes(2_000), eve) == []
    stage.commands(LIFT)
    assert told(stage.last, eve) == [Count(topic=LOBBY, users=3, devices=3)]


def test_a_count_beside_a_range_is_of_the_whole_room_without_hidden_users() -> None:
    stage = AccessStage()
    ann, bob, eve, zoe = (stage.opens(token(user)) for user in ("ann", "bob", "eve", "zoe"))
    for member in (ann, bob):
        stage.says(member, Set(topic=LOBBY))
    stage.passes(2_000)
    sub = Sub(topics=[LOBBY], counts=True, keys=KeyRange(start="b", end="c"))
    count, snap = told(stage.says(eve, sub) + stage.passes(2_000), eve)[:2]
    assert (count.users, [one.key for one in snap.state]) == (2, ["bob"])
    frames = stage.says(zoe, Set(topic=LOBBY)) + stage.passes(2_000)
    assert told(frames, eve) == [Count(topic=LOBBY, users=3, devices=3)]
    stage.commands(HIDE)
    assert told(stage.last, eve) == [Count(topic=LOBBY, users=2, devices=2)]
    stage.loses(ann, orderly=True)
    assert told(stage.says(bob, Set(topic=LOBBY, meta={"a": 1})) + stage.ticks(), eve)[0].updates
    stage.says(eve, Sub(topics=[LOBBY], keys=sub.keys))
    frames = stage.says(zoe, Unset(topic=LOBBY)) + stage.passes(2_000)
    assert not [one for one in told(frames, eve) if isinstance(one, Count)]


def test_a_hidden_user_stays_at_a_goodbye_whose_text_still_expires() -> None:
    stage, clients = room_with(Sub(users=["ann"]))
    ann, eve = clients["ann"], clients["eve"]
    stage.says(ann, Intent(text="lunch", until=WALL + 9_000))
    stage.ticks()
    moment = WALL + stage.at
    stage.commands(HIDE)
    gone = {"user": "ann", "status": "offline", "last_seen": moment, "reason": "left"}
    assert told(stage.last, eve) == [StatusFrame(**gone, text="lunch")]
    stage.says(ann, Intent(status="dnd", text="work"))
    assert told(stage.passes(9_000), eve) == [StatusFrame(**gone)]
    stage.commands(ShareLastSeen("ann", shared=False))
    assert told(stage.last, eve) == []
    stage.commands(LIFT)
    assert [(one.status, one.text) for one in told(stage.last, eve)] == [("dnd", "work")]
    stage.commands(HIDE)
    assert told(stage.last, eve) == [StatusFrame(user="ann", status="offline", text="work")]


def test_the_unreachable_entry_of_a_hidden_user_makes_no_room_partial() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY]))
    stage.commands(HIDE)
    stage.hears(stage.replica.says(stage.replica.stamped(entry("ann", session="x", holder=G1))))
    stage.hears(stage.replica.says(reach=Reach(True, {}, {G1: WALL}, {})))
    effects = stage.ticks()
    assert [type(one) for one in told(effects, clients["max"])] == [Diff, ViewFrame]
    assert told(effects, clients["eve"]) == []
    assert stage.queries(token("eve"), [LOBBY], []).topics[0].quality == Quality.COMPLETE


def test_the_broadcasts_of_a_hidden_user_do_not_reach_the_watcher() -> None:
    stage, clients = room_with(Listen(topic=LOBBY))
    stage.commands(HIDE)
    word = Broadcast(topic=LOBBY, event="e", payload=b"1")
    for sender, listeners in (("ann", ["max"]), ("bob", ["eve", "max"])):
        (effect,) = stage.says(clients[sender], word)
        assert effect.connections == [clients[user] for user in listeners]


def test_a_watcher_is_shown_nobody_until_its_blocks_have_loaded() -> None:
    stage, clients = room_with(Sub(topics=[LOBBY], users=["ann"]))
    stage.commands(Hide("ann", ["zoe"]))
    stage.passes(KNOBS.interest_linger_ms)
    stage.replica.loads = False
    zoe = stage.opens(token("zoe"))
    stage.says(zoe, Sub(topics=[LOBBY], users=["ann"]))
    stage.says(zoe, Listen(topic=LOBBY))
    said = stage.says(clients["bob"], Broadcast(topic=LOBBY, event="e", payload=b"1"))
    assert not any(isinstance(effect, PassOn) for effect in said)
    unknown = StatusFrame(user="ann", status="unknown")
    assert told(changes(stage, clients["bob"]) + stage.passes(3_000), zoe) == [
        ViewFrame(scope=LOBBY, quality=Quality.STARTING),
        unknown,
    ]
    answer = stage.queries(token("zoe"), [LOBBY], ["ann"])
    assert (answer.topics[0].quality, answer.topics[0].entries) == (Quality.STARTING, [])
    assert answer.users == [unknown]
    blocks = [row for row in stage.replica.durable.values() if row.key[1] == "zoe"]
    stage.hears(
        stage.replica.says(durable=blocks, loaded=["default/user:zoe"], reach=ALL_REACHABLE)
    )
    status, view, snap = told(stage.ticks(), zoe)
    assert (view.quality, [one.key for one in snap.state]) == (Quality.COMPLETE, ["bob"])
    assert status.status == "offline"


def test_a_guest_that_signs_in_gets_the_blocks_of_its_new_user() -> None:
    stage, _ = room_with(Sub(topics=[LOBBY]))
    stage.commands(HIDE)
    guest = stage.seats("anon")
    stage.says(guest, Sub(topics=[LOBBY]))
    stage.ticks()
    (snap,) = told(stage.happens(TokenRenewed(guest, token("eve"))) + stage.ticks(), guest)
    assert [one.key for one in snap.state] == ["bob"]


def test_a_restriction_is_written_without_its_topics_but_not_lifted() -> None:
    stage = AccessStage()
    stage.replica.loads = False
    for command in (LIFT, ShareLastSeen("ann", shared=True), ReadPrivacy("ann")):
        assert stage.commands(command).refusal.code == ErrorCode.UNAVAILABLE
    assert stage.commands(HIDE).refusal is None
    assert [row.key[1:] for row in stage.replica.chosen] == [
        ("eve", "hides/ann"),
        ("ann", "hidden_from/eve"),
    ]
    too_many = Hide("ann", [*map(str, range(BLOCKS_PER_COMMAND_MAX + 1))])
    assert stage.commands(too_many).refusal.code == ErrorCode.TOO_MANY
