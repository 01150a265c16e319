"""The statuses that a gateway puts in doubt although their rows are reachable."""

import pytest

from presence_actors.core import limits
from presence_actors.core.commands import Hide, ShareLastSeen
from presence_actors.core.effects import Deliver, GatewayEffect
from presence_actors.core.events import DeadlineReached
from presence_actors.core.ids import ConnectionId, ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.vocabulary import (
    DOUBT_CAP,
    Doubt,
    Hello,
    Intent,
    Set,
    StatusFrame,
    Sub,
)
from tests.unit.core.builders import G1, W1, WALL, entry, name
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import ALL_REACHABLE, KNOBS, NOT_READY, Stage, told

SILENT = WallMs(WALL + 7)
GATEWAY_SILENT = Reach(True, {}, {G1: SILENT}, {}, hiding={name(G1): SILENT})


def _watcher(stage: Stage) -> ConnectionId:
    carol = stage.enters("carol")
    stage.says(carol, Sub(users=["alice", "bob"]))
    stage.ticks()
    return carol


def _shown(effects: list[GatewayEffect], watcher: ConnectionId) -> list[tuple[str, str, bool]]:
    """Return (user, status, whether it has `as_of`) for each status frame."""
    frames = [one for one in told(effects, watcher) if isinstance(one, StatusFrame)]
    return [(one.user, one.status, one.as_of is not None) for one in frames]


def _frames(effects: list[GatewayEffect], watcher: ConnectionId) -> list[tuple[str, int | None]]:
    """Return the user, or `doubt`, and the `as_of` of each frame."""
    return [(getattr(one, "user", "doubt"), one.as_of) for one in told(effects, watcher)]


def _reports(stage: Stage, reach: Reach) -> list[GatewayEffect]:
    return stage.hears(stage.replica.says(reach=reach)) + stage.ticks()


@pytest.mark.parametrize(
    "reach",
    [
        Reach(True, {W1: SILENT}, {}, {}),
        Reach(True, {}, {}, {ZoneId("b"): SILENT}),
        GATEWAY_SILENT,
    ],
    ids=["worker", "zone", "gateway"],
)
def test_every_offline_has_a_mark_until_a_moment_after_a_silence(reach: Reach) -> None:
    """A gateway that returns has `peer_silence_ms` to announce its users."""
    stage = Stage()
    carol = _watcher(stage)
    assert sorted(_frames(_reports(stage, reach), carol)) == [("alice", SILENT), ("bob", SILENT)]
    assert _reports(stage, ALL_REACHABLE) == []
    ended = stage.passes(KNOBS.peer_silence_ms)
    assert sorted(_frames(ended, carol)) == [("alice", None), ("bob", None)]


def test_a_dead_gateway_causes_no_mark() -> None:
    stage = Stage()
    _watcher(stage)
    assert _reports(stage, Reach(True, {}, {G1: SILENT}, {})) == []


def test_a_client_with_the_capability_gets_one_frame_for_all_its_friends() -> None:
    stage = Stage()
    early, late = stage.connects("carol"), stage.connects("dave")
    stage.says(early, Hello(caps=[DOUBT_CAP]))
    stage.says(early, Sub(users=["alice", "bob"]))
    stage.ticks()
    assert _frames(_reports(stage, GATEWAY_SILENT), early) == [("doubt", SILENT)]
    assert told(stage.says(late, Hello(caps=[DOUBT_CAP])), late)[1:] == [Doubt(as_of=SILENT)]
    stage.loses(late)
    ended = _reports(stage, ALL_REACHABLE) + stage.passes(KNOBS.peer_silence_ms)
    assert ended == [Deliver([early], Doubt())]


def test_released_clients_get_their_marks_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage()
    watchers = [stage.enters(f"watcher{n}") for n in range(7)]
    friends = [f"friend{n}" for n in range(9)]
    for watcher in watchers:
        stage.says(watcher, Sub(users=friends))
    stage.ticks()
    monkeypatch.setattr(limits, "WORK_PER_TICK", 6)
    stage.hears(stage.replica.says(reach=GATEWAY_SILENT))
    ticks = [stage.happens(DeadlineReached()) for _ in range(5)]
    slices = [[frame for one in watchers for frame in _frames(tick, one)] for tick in ticks]
    assert [len(one) for one in slices] == [18, 18, 18, 9, 0]
    assert {frame for one in slices for frame in one} == {(user, SILENT) for user in friends}


def test_hidden_users_get_the_same_frames_as_an_absent_one() -> None:
    """Ann has blocked the watcher, ben is invisible, and cat keeps her last seen private."""
    stage = AccessStage()
    clients = {user: stage.opens(token(user)) for user in ("ann", "ben", "cat", "eve")}
    stage.commands(Hide("ann", ["eve"]))
    stage.says(clients["ben"], Intent(status="invisible"))
    stage.commands(ShareLastSeen("cat", shared=False))
    stage.loses(clients["cat"], orderly=True)
    users = ["ann", "ben", "cat", "nobody"]
    stage.says(clients["eve"], Sub(users=users))
    stage.passes(2_000)
    for reach, as_of in ((GATEWAY_SILENT, SILENT), (ALL_REACHABLE, None)):
        effects = _reports(stage, reach) + stage.passes(KNOBS.peer_silence_ms)
        assert sorted(_frames(effects, clients["eve"])) == [(user, as_of) for user in users]
        assert {one.as_of for one in stage.queries(token("eve"), [], users).users} == {as_of}


def test_an_own_user_is_unreachable_while_a_change_of_status_cannot_reach_a_replica() -> None:
    """A change back makes the stored row right again."""
    stage = Stage()
    alice = stage.enters("alice")
    carol = _watcher(stage)
    for replica in stage.replicas.values():
        replica.is_there = False
    cut_off = stage.passes(KNOBS.peer_silence_ms + KNOBS.unreachable_after_ms + 1_000)
    assert _shown(cut_off, carol)[-1:] == [("bob", "unknown", False)]
    stage.says(alice, Set(status="dnd"))
    assert _shown(stage.ticks(), carol) == [("alice", "unreachable", True)]
    stage.says(alice, Set(status="online"))
    assert _shown(stage.ticks(), carol) == [("alice", "online", False)]


def test_the_rows_of_an_unsynced_replica_are_unreachable_at_once() -> None:
    """Another gateway may have forwarded them after a long partition."""
    stage = Stage()
    carol = _watcher(stage)
    stage.hears(
        stage.replica.says(entry("bob", topic="default/user:bob", holder=G1), reach=NOT_READY)
    )
    assert ("bob", "unreachable", True) in _shown(stage.ticks(), carol)


def test_the_metric_of_doubt_follows_the_marks() -> None:
    stage = Stage()
    _watcher(stage)
    assert stage.machine.measure().uncertain_share == 0
    for reach, share in ((GATEWAY_SILENT, 1), (ALL_REACHABLE, 0)):
        _reports(stage, reach)
        assert stage.machine.measure().uncertain_share == 1
        stage.passes(KNOBS.peer_silence_ms)
        assert stage.machine.measure().uncertain_share == share
    for replica in stage.replicas.values():
        replica.is_there = False
    stage.passes(KNOBS.peer_silence_ms + KNOBS.unreachable_after_ms + 1_000)
    assert stage.machine.measure().uncertain_share == 1
