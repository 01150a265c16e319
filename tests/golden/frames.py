"""The message that each golden frame must always decode to.

For a new kind of frame, add an entry here and run ``python -m tests.golden.regenerate``. Never
rewrite a file that a release has shipped: if its test fails, so do old clients and nodes of the
previous release.
"""

from typing import Final

from msgspec.structs import replace

from presence_actors.core.grants import Action
from presence_actors.core.ids import SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import (
    Activity,
    Amend,
    Bye,
    ClientMessage,
    Count,
    Diff,
    Doubt,
    Entry,
    Err,
    ErrorCode,
    Goaway,
    GroupCounts,
    Hello,
    Intent,
    KeyRange,
    Lag,
    Leave,
    Listen,
    Member,
    Members,
    MessageFrame,
    Ok,
    OwnIntent,
    Patch,
    Ping,
    Pong,
    Quality,
    ServerMessage,
    Set,
    ShowPermit,
    Snap,
    Speak,
    Statuses,
    StatusFrame,
    Sub,
    Unlisten,
    Unset,
    Unsub,
    UserStatus,
    ViewFrame,
    Welcome,
    Window,
)

ALICE: Final = Entry(
    ref="c2Vzc2lvbi0x",
    key=UserId("alice"),
    status="online",
    device="desktop",
    since=WallMs(1_764_000_000_000),
    meta={"mood": "curious"},
)
BOB: Final = Entry(
    ref="c2Vzc2lvbi0y",
    key=UserId("bob"),
    status="dnd",
    device="mobile",
    since=WallMs(1_764_000_050_000),
    meta={},
)

NATIVE_CLIENT: Final[dict[str, ClientMessage]] = {
    "hello": Hello(token="dev:alice"),
    "hello-resuming": Hello(
        token="dev:alice",
        session=SessionId("f2c1a9d07b6e4f53"),
        resume=2,
        idle_ms=42_000,
        device="mobile",
        status="away",
        caps=["example"],
    ),
    "hello-home": Hello(token="dev:alice", caps=["homes"], home="acme", via="route=7&to=g1"),
    "sub": Sub(id=1, topics=["room:lobby", "room:design"], users=["bob", "carol"]),
    "sub-counts": Sub(id=11, topics=["room:lobby"], counts=True),
    "sub-keys": Sub(id=12, topics=["room:hall"], keys=KeyRange(start="b", end="d")),
    "sub-group": Sub(id=30, groups=["staff"], windows=[Window(0, 2)]),
    "sub-cursor": Sub(id=2, topics=["room:lobby"], cursor="MS5hLmI"),
    "unsub": Unsub(id=3, topics=["room:design"], users=["carol"]),
    "set": Set(id=4, topic="room:lobby", meta={"mood": "curious"}),
    "permit": ShowPermit(id=13, permit="PERMIT"),
    "set-permit": Set(id=14, topic="room:team", permit="PERMIT"),
    "sub-permit": Sub(id=15, users=["bob", "carol"], permit="PERMIT"),
    "set-again": Set(
        id=5,
        topic="room:lobby",
        meta={"mood": "curious"},
        status="online",
        since=1_764_000_000_000,
    ),
    "set-status": Set(id=6, status="away"),
    "patch": Patch(id=7, topic="room:lobby", meta={"mood": None, "task": {"ticket": 42}}),
    "unset": Unset(id=8, topic="room:lobby"),
    "intent": Intent(id=9, status="dnd", text="in a meeting", emoji="📅", until=1_764_003_600_000),
    "intent-none": Intent(id=10),
    "amend": Amend(id=18, text="lunch", emoji=""),
    "activity": Activity(id=19, name="game", data={"text": "Playing chess"}),
    "activity-clear": Activity(id=20, name="game"),
    "hello-activities": Hello(token="dev:alice", activities={"game": {"text": "Playing chess"}}),
    "listen": Listen(id=16, topic="room:lobby"),
    "unlisten": Unlisten(topic="room:lobby"),
    "say": Speak(topic="room:lobby", event="cursor", payload={"x": 3, "y": 4}),
    "say-echo": Speak(id=17, topic="room:team", event="wave", echo=True, permit="PERMIT"),
    "say-typing": Speak(topic="room:lobby", event="typing", payload={"typing": True}),
    "ping": Ping(t=1_764_000_060_000),
    "ping-quiet": Ping(quiet=True),
    "hello-dormant": Hello(token="dev:alice", caps=["dormant"], dormant_ms=120_000),
    "ping-dormant": Ping(dormant=True),
    "bye": Bye(),
    "bye-lingering": Bye(linger_ms=1_800),
    "bye-rooms": Bye(linger_ms=15_000, rooms_ms=2_000),
}

NATIVE_SERVER: Final[dict[str, ServerMessage]] = {
    "welcome-quick": Welcome(
        session=SessionId("f2c1a9d07b6e4f53"),
        user=UserId("alice"),
        resume=0,
        since=WallMs(1_764_000_000_000),
        heartbeat_ms=3_000,
        lease_ms=8_000,
        grace_ms=8_000,
        grace_gateway_ms=16_000,
        server_ms=WallMs(1_764_000_000_004),
        gateway="a/g0",
        backoff_ms=5_000,
    ),
    "welcome": Welcome(
        session=SessionId("f2c1a9d07b6e4f53"),
        user=UserId("alice"),
        resume=0,
        since=WallMs(1_764_000_000_000),
        heartbeat_ms=25_000,
        lease_ms=60_000,
        grace_ms=15_000,
        grace_gateway_ms=30_000,
        server_ms=WallMs(1_764_000_000_004),
        gateway="a/g0",
        gateways=["ws://127.0.0.1:4000", "ws://127.0.0.1:4001"],
    ),
    "ok": Ok(id=1),
    "ok-set": Ok(id=4, since=WallMs(1_764_000_000_000)),
    "err": Err(
        id=8, code=ErrorCode.NOT_JOINED, message="room:lobby is not joined; join it with set first"
    ),
    "err-forbidden": Err(
        code=ErrorCode.FORBIDDEN,
        message="the permission has ended",
        topic="room:team",
        action=Action.WATCH,
    ),
    "err-retry": Err(
        id=4,
        code=ErrorCode.RATE_LIMITED,
        message="too many changes; slow down",
        retry_after_ms=2_000,
    ),
    "snap": Snap(topic="room:lobby", state=[ALICE, BOB], cursor="MS5hLmI"),
    "snap-part": Snap(topic="room:lobby", state=[ALICE], part=0, last=False),
    "group": GroupCounts(group="staff", online=1, offline=2, certain=True),
    "members": Members(
        group="staff",
        size=2,
        members=[
            Member(UserId("carol"), UserStatus.ONLINE, "Carol", "lunch"),
            Member(UserId("bob"), UserStatus.OFFLINE, "Bob"),
        ],
        certain=True,
    ),
    "count": Count(topic="room:lobby", users=2, devices=3),
    "lag": Lag(step="counts", behind_ms=1_700),
    "diff-confirmed": Diff(topic="room:lobby", confirmed=["c2a50e37d90b1f64"]),
    "diff-check": Diff(topic="room:lobby", check="c2a50e37d90b1f64"),
    "diff": Diff(
        topic="room:lobby",
        joins=[BOB],
        updates=[ALICE],
        leaves=[Leave(ref="c2Vzc2lvbi0z", key=UserId("carol"), reason="left")],
        cursor="MS5hLmM",
    ),
    "diff-resumed": Diff(topic="room:lobby", updates=[ALICE], resumed=True, cursor="MS5hLmQ"),
    "status": StatusFrame(
        user=UserId("bob"),
        status=UserStatus.DND,
        devices=["desktop", "mobile"],
        text="in a meeting",
        emoji="📅",
        since=WallMs(1_764_000_050_000),
    ),
    "status-unreachable": StatusFrame(
        user=UserId("bob"),
        status=UserStatus.UNREACHABLE,
        devices=["desktop"],
        since=WallMs(1_764_000_050_000),
        as_of=WallMs(1_764_000_070_000),
    ),
    "status-offline": StatusFrame(
        user=UserId("carol"),
        status=UserStatus.OFFLINE,
        last_seen=WallMs(1_764_000_055_000),
        reason="timeout",
    ),
    "statuses": Statuses(
        offline=[UserId("dave"), UserId("erin")],
        statuses=[
            StatusFrame(
                user=UserId("bob"),
                status=UserStatus.ONLINE,
                devices=["desktop"],
                since=WallMs(1_764_000_050_000),
            )
        ],
    ),
    "doubt": Doubt(as_of=WallMs(1_764_000_070_000)),
    "doubt-ended": Doubt(),
    "view": ViewFrame(
        scope="room:lobby",
        quality=Quality.PARTIAL,
        silent=["b"],
        as_of=WallMs(1_764_000_070_000),
        unreachable=["c2Vzc2lvbi0y"],
    ),
    "view-complete": ViewFrame(scope="room:lobby", quality=Quality.COMPLETE),
    "message": MessageFrame(
        topic="room:lobby", event="cursor", payload={"x": 3, "y": 4}, user=UserId("alice")
    ),
    "message-device": MessageFrame(
        topic="room:lobby", event="wave", user=UserId("alice"), ref="c2Vzc2lvbi0x"
    ),
    "own": OwnIntent(status="invisible", text="lunch", until=WallMs(1_764_003_600_000)),
    "own-none": OwnIntent(),
    "status-activities": StatusFrame(
        user=BOB.key,
        status=UserStatus.ONLINE,
        devices=["desktop", "mobile"],
        since=BOB.since,
        idle_devices=["desktop"],
        activities={"game": {"text": "Playing chess"}},
    ),
    "diff-profile": Diff(
        topic="room:lobby", updates=[replace(BOB, profile={"name": "Bob", "role": "mod"})]
    ),
    "message-unnamed": MessageFrame(topic="room:lobby", event="deployed", payload="v2"),
    "message-backend": MessageFrame(topic="room:lobby", event="closing", from_backend=True),
    "pong": Pong(t=1_764_000_060_000, server_ms=WallMs(1_764_000_060_007)),
    "pong-prompt": Pong(t=None, server_ms=WallMs(1_764_000_060_007), prompt=True),
    "goaway-home": Goaway(
        reason="this client's home is at another gateway",
        gateways=["wss://presence.example"],
        via="route=7&to=g1",
    ),
    "goaway": Goaway(
        reason="restart",
        in_ms=500,
        retry_in_ms=1_250,
        jitter_ms=50,
        gateways=["ws://127.0.0.1:4001"],
    ),
}
