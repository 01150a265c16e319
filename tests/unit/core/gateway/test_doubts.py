"""The statuses that a gateway puts in doubt although their rows are reachable."""

from __future__ import annotations

from presence_actors.core.effects import GatewayEffect
from presence_actors.core.ids import ConnectionId
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import BeatAck, Reach
from presence_actors.core.vocabulary import Set, StatusFrame, Sub
from tests.unit.core.builders import SHARD, W1, WALL, last_seen
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told

SILENT = WallMs(WALL + 7)


def _watcher(stage: Stage) -> ConnectionId:
    carol = stage.enters("carol")
    stage.says(carol, Sub(users=["alice", "bob"]))
    stage.ticks()
    return carol


def _shown(effects: list[GatewayEffect], watcher: ConnectionId) -> list[tuple[str, str, bool]]:
    """Return (user, status, whether it has `as_of`) for each status frame."""
    frames = [one for one in told(effects, watcher) if isinstance(one, StatusFrame)]
    return [(one.user, one.status, one.as_of is not None) for one in frames]


def test_a_silent_replica_sends_no_frame_for_an_earlier_timeout() -> None:
    """Only a timeout after the last contact can hide a move."""
    stage = Stage()
    carol = _watcher(stage)
    stage.hears(stage.replica.says(durable=[last_seen("alice", when=6, reason="timeout")]))
    stage.ticks()
    stage.hears(stage.replica.says(reach=Reach(True, {W1: SILENT}, {}, {})))
    stage.hears(stage.replica.says(durable=[last_seen("bob", when=7, reason="timeout")]))
    assert _shown(stage.ticks(), carol) == [("bob", "offline", True)]


def test_the_doubt_from_a_silent_gateway_outlasts_its_last_report() -> None:
    """The gateway has `peer_silence_ms` to announce the users that have moved to it."""
    stage = Stage()
    carol = _watcher(stage)
    stage.hears(BeatAck(stage.replica.node, [SHARD], silent_gateway_since=SILENT))
    stage.hears(stage.replica.says(durable=[last_seen("bob", when=9, reason="timeout")]))
    assert _shown(stage.passes(KNOBS.peer_silence_ms - 1), carol) == [("bob", "offline", True)]
    assert _shown(stage.passes(KNOBS.peer_silence_ms), carol) == [("bob", "offline", False)]


def test_an_own_user_is_unreachable_while_a_change_of_status_cannot_reach_a_replica() -> None:
    """A change back makes the stored row right again."""
    stage = Stage()
    alice = stage.enters("alice")
    carol = _watcher(stage)
    for replica in stage.replicas.values():
        replica.is_there = False
    cut_off = stage.passes(KNOBS.peer_silence_ms + KNOBS.unreachable_after_ms + 1_000)
    assert _shown(cut_off, carol) == [("bob", "unknown", False)]
    stage.says(alice, Set(status="dnd"))
    assert _shown(stage.ticks(), carol) == [("alice", "unreachable", True)]
    stage.says(alice, Set(status="online"))
    assert _shown(stage.ticks(), carol) == [("alice", "online", False)]
