"""The messages of the golden peer frames; see `tests.golden.frames`."""

from typing import Final

from crdt import KeyHasher, Origin, PackedRows, Row, Rows, Stamp, VersionVector
from presence_actors.core.ids import NodeId, ShardId, Topic, UserId, ZoneId, name_of
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import (
    DURABLE,
    PRESENCE,
    Attach,
    Beat,
    BeatAck,
    Broadcasts,
    Changed,
    Claim,
    Custody,
    Detour,
    FoundFile,
    GatewayReport,
    GossipAck,
    GossipDelta,
    GossipPromise,
    Handover,
    HandoverAck,
    Keeper,
    Loan,
    Operations,
    PeerMessage,
    Position,
    Reach,
    Refusal,
    RollCall,
    Roster,
    Said,
    Segment,
    Timing,
    Worker,
    ZoneReport,
)
from presence_actors.core.shared.end_requests import end_request_row
from presence_actors.core.values import LeaveReason

WORKER: Final = NodeId("a/w0/019abc0000000123456789abcdef")
OTHER: Final = NodeId("a/w1/019abc0000010123456789abcdef")
GATEWAY: Final = NodeId("a/g0/019abc0000020123456789abcdef")
SHARD: Final = ShardId(7)
LOBBY: Final = Topic("default/room:lobby")

ORIGIN: Final = Origin(WORKER)
SEEN: Final = VersionVector({ORIGIN: Stamp(115_605_504_000_000_001)})
ALICE: Final = Row(
    key=(LOBBY, "alice", "f2c1a9d07b6e4f53"),
    stamp=Stamp(115_605_504_000_000_001),
    origin=ORIGIN,
    epoch=(2 << 32) | 1,
    status=2,
    holder=GATEWAY,
    value=b"\x93\x01\xa7desktop\x80",
)
BOB_GONE: Final = ALICE._replace(
    key=(LOBBY, "bob", "0"), stamp=Stamp(115_605_504_000_000_000), status=0, value=b"\x91\xa4left"
)
UNSTAMPED: Final = ALICE._replace(stamp=Stamp(0), origin=Origin(""))

#: Hashes keys as the cluster does.
HASHER: Final = KeyHasher(b"of the golden frames")

#: One frame for each kind of message, and one with several.
KEEPERS = (Keeper("a/w0/01"), Keeper("a/w1/02"))
CUSTODY = Custody(
    KEEPERS[0], 9_000, 3, 16, {SHARD: Claim((KEEPERS,), 3_000)}, (KEEPERS[:1], KEEPERS[1:])
)

PEER: Final[dict[str, list[PeerMessage]]] = {
    "empty": [],
    "gossip-delta": [
        GossipDelta(
            shard=SHARD,
            receiver=OTHER,
            map=PRESENCE,
            base=VersionVector(),
            seen=SEEN,
            clock=SEEN[ORIGIN],
            stretch=(4, 6),
            ready=True,
            transfer=3,
            follows=2,
            accepted=8,
            rows=[ALICE, BOB_GONE],
        )
    ],
    "gossip-part": [
        GossipDelta(
            shard=SHARD,
            receiver=OTHER,
            map=DURABLE,
            base=VersionVector(),
            seen=SEEN,
            clock=SEEN[ORIGIN],
            stretch=(0, 2),
            ready=False,
            transfer=1,
            packed=PackedRows.of(Rows.of([ALICE, BOB_GONE]), HASHER),
            more=True,
            urgent=True,
        )
    ],
    "gossip-greeting": [
        GossipPromise(
            receiver=None,
            clock=SEEN[ORIGIN],
            bases=(VersionVector(), VersionVector()),
            seen=(SEEN, SEEN),
            ready=False,
            holders=[],
            bridges=(),
            shards={SHARD: (Position(0), Position(0))},
        )
    ],
    "gossip-promise": [
        GossipPromise(
            receiver=OTHER,
            clock=SEEN[ORIGIN],
            bases=(SEEN, VersionVector()),
            seen=(SEEN, SEEN),
            ready=True,
            holders=[
                GatewayReport(GATEWAY, None, 4),
                GatewayReport(NodeId("a/g1/00"), WallMs(1_764_000_000_000), 3),
            ],
            bridges=(ZoneId("b"),),
            shards={
                SHARD: (Position(8, 3, (4, 5)), Position(0, 0, (0, 0))),
                ShardId(8): (Position(2), Position(1, 0, (7, 7))),
            },
        )
    ],
    "gossip-between-zones": [
        GossipPromise(
            receiver=NodeId("b/w0/00"),
            clock=SEEN[ORIGIN],
            bases=(SEEN, SEEN),
            seen=(SEEN, SEEN),
            ready=True,
            holders=[],
            bridges=(ZoneId("b"), ZoneId("c")),
            shards={SHARD: (Position(0), Position(0))},
            hears=(ZoneId("c"),),
            wants=(VersionVector({Origin("d/w0/00"): Stamp(7)}), VersionVector()),
            is_standby=True,
        )
    ],
    "gossip-ack": [GossipAck(SHARD, WORKER, PRESENCE, transfer=3, accepted=True, seen=SEEN)],
    "gossip-loss": [
        GossipAck(SHARD, WORKER, PRESENCE, transfer=3, accepted=False, seen=SEEN, lost=True)
    ],
    "beat": [Beat(stream=2, shards=[SHARD, ShardId(8)], sent=Instant(5))],
    "beat-ack": [
        BeatAck(
            worker=WORKER,
            ready=[SHARD],
            lags={ZoneId("b"): 40, ZoneId("c"): None},
            beat_sent=Instant(5),
            wall=WallMs(1_764_000_000_000),
        )
    ],
    "beat-relays": [Beat(stream=0, shards=[], relays={SHARD: (SEEN, 4)})],
    "beat-ack-relayed": [BeatAck(worker=WORKER, ready=[], relayed={SHARD: (4, 9, [ALICE])})],
    "beat-ack-lost": [BeatAck(worker=WORKER, ready=[], lost=(GATEWAY, 2))],
    "segment-attach": [
        Segment(
            receiver=WORKER,
            stream=2,
            sequence=1,
            ack=0,
            bodies=[
                Attach(
                    shard=SHARD,
                    gateway=GATEWAY,
                    number=1,
                    rows=Rows.of([UNSTAMPED]),
                    topics=[LOBBY],
                    cursors=(SEEN, VersionVector()),
                    beaten=Rows.of([ALICE]),
                ),
                Attach(
                    shard=ShardId(8),
                    gateway=GATEWAY,
                    number=3,
                    rows=Rows.of([UNSTAMPED]),
                    topics=[],
                    cursors=(SEEN, VersionVector()),
                    more=True,
                ),
            ],
            urgent=True,
        )
    ],
    "segment-operations": [
        Segment(
            receiver=WORKER,
            stream=2,
            sequence=5,
            ack=4,
            bodies=[
                Operations(SHARD, rows=[UNSTAMPED], watch=[LOBBY]),
                Operations(
                    shard=ShardId(8),
                    durable=[UNSTAMPED],
                    unwatch=[LOBBY],
                    forwarded=[BOB_GONE],
                    forwarded_durable=[ALICE],
                    wants_vectors=True,
                    whole=True,
                ),
            ],
        )
    ],
    "segment-end-requests": [
        Segment(
            receiver=WORKER,
            stream=2,
            sequence=6,
            ack=4,
            bodies=[
                Operations(
                    shard=SHARD,
                    end_requests=[
                        end_request_row(
                            Topic("default/user:alice"),
                            UserId("alice"),
                            reason=LeaveReason.KICKED,
                            until=WallMs(1_764_000_000_000),
                            text="spam",
                        )
                    ],
                )
            ],
        )
    ],
    "segment-changed": [
        Segment(
            receiver=GATEWAY,
            stream=2,
            sequence=9,
            ack=5,
            bodies=[
                Changed(
                    shard=SHARD,
                    vectors=(SEEN, VersionVector()),
                    rows=[ALICE],
                    loaded=[LOBBY],
                    superseding=[BOB_GONE],
                    reach=Reach(
                        ready=True,
                        origins={OTHER: WallMs(1_764_000_000_000)},
                        holders={},
                        zones={ZoneId("b"): WallMs(1_764_000_000_000)},
                    ),
                    gone=[ALICE],
                    full_resync=[LOBBY],
                ),
                Changed(ShardId(8), (SEEN, SEEN), durable=[ALICE], more=True),
            ],
        )
    ],
    "segment-ack": [Segment(receiver=GATEWAY, stream=2, sequence=9, ack=6)],
    "handover": [Handover(SHARD, 3, [ALICE]), Handover()],
    "handover-ack": [HandoverAck(WORKER, 3, is_saved=True), HandoverAck()],
    "roll-call": [RollCall(CUSTODY), RollCall(CUSTODY, 9, Keeper("a/w1/02"), 7)],
    "handover-end": [
        Handover(found=[FoundFile({CUSTODY.keeper: 3}, [(16, SHARD)], True)], roll=[CUSTODY])
    ],
    "broadcasts": [
        Broadcasts(
            shard=SHARD,
            said=[
                Said(LOBBY, "cursor", b'{"x":3}', sender="alice"),
                Said(LOBBY, "stroke", b"\x00\xff", binary=True),
            ],
        )
    ],
    "broadcasts-named": [
        Broadcasts(shard=SHARD, said=[Said(LOBBY, "cursor", b"3", sender="alice", is_named=True)])
    ],
    "broadcasts-visible": [
        Broadcasts(SHARD, [Said(LOBBY, "e", b"3", sender="a", is_named=True, stays_visible=True)])
    ],
    "zone-report": [
        ZoneReport(
            zone=ZoneId("a"),
            version=1_764_000_000_000,
            workers=[
                Worker(name_of(WORKER), "ray-node", ("127.0.0.1", 4050)),
                Worker(name_of(OTHER), "ray-node"),
            ],
        )
    ],
    "silence": [
        ZoneReport(
            zone=ZoneId("a"),
            version=1,
            workers=[],
            roster=Roster({GATEWAY: "ray-node"}, {name_of(OTHER): OTHER}, WallMs(7)),
        ),
        GossipPromise(
            receiver=OTHER,
            clock=SEEN[ORIGIN],
            bases=(SEEN, SEEN),
            seen=(SEEN, SEEN),
            ready=False,
            holders=[GatewayReport(GATEWAY, WallMs(7), beat=5)],
            bridges=(),
            shards={SHARD: (Position(0), Position(0))},
            relayed=[GatewayReport(NodeId("b/g0/00"), None, beat=6)],
            lacks_records=True,
        ),
        BeatAck(worker=WORKER, ready=[], lag_ms=750),
        Handover(SHARD, 4, completes=True),
        Segment(
            receiver=GATEWAY,
            stream=2,
            sequence=9,
            ack=6,
            bodies=[
                Changed(
                    SHARD,
                    (SEEN, SEEN),
                    reach=Reach(
                        ready=False,
                        origins={},
                        holders={GATEWAY: WallMs(7)},
                        zones={},
                        hiding={name_of(GATEWAY): WallMs(7)},
                        awaits_records=True,
                    ),
                )
            ],
        ),
    ],
    "loan": [Loan(GATEWAY, name_of(GATEWAY), SHARD, ALICE.key, is_answer=True, rows=[ALICE])],
    "detour": [Detour(GATEWAY, name_of(WORKER), 5, [Handover(SHARD, 4, [ALICE])])],
    "timing": [BeatAck(WORKER, [], timing=Timing(1, 2, 3, 4), is_removed=True, is_unsteady=True)],
    "shard-lags": [BeatAck(WORKER, [], lag_ms=2_000, shard_lags={SHARD: 2_000})],
    "refusals": [BeatAck(WORKER, [], refusals={GATEWAY: Refusal(7, is_final=True)})],
    "several": [
        BeatAck(worker=WORKER, ready=[]),
        Segment(receiver=GATEWAY, stream=2, sequence=9, ack=6),
    ],
}
