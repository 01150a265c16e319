"""Gossip merges the same way packed or as plain rows, and malformed input does no harm."""

import zlib
from contextlib import suppress

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import KeyHasher, PackedRows, Row, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.messages import GossipDelta
from presence_actors.core.replica.store import Interest, MergeResult, ShardStore
from presence_actors.errors import RemoteProtocolError
from presence_actors.wire.peer import VERSION, decode_frame, encode_frame
from tests.unit.core.builders import (
    G0,
    G1,
    HASHER,
    LOBBY,
    NOTHING,
    W0,
    W1,
    W2,
    at,
    end,
    entry,
    stamp,
)
from tests.unit.core.replica.replica_stage import gossip, merge

pytestmark = pytest.mark.slow

HALL = "default/room:hall"
#: The watched topics and the attached gateways.
INTEREST = Interest(np.array([HASHER.topic_word(LOBBY)], dtype=np.uint64), frozenset({G0}))


@st.composite
def histories(draw: st.DrawFn) -> list[Row]:
    """Generate writes by two peers to a few entries, with distinct stamps."""
    rows: list[Row] = []
    for written in range(1, draw(st.integers(2, 24))):
        row = entry(
            draw(st.sampled_from(["alice", "bob", "carol", "dave"])),
            topic=draw(st.sampled_from([LOBBY, HALL])),
            written=written,
            origin=draw(st.sampled_from([W1, W2])),
            holder=draw(st.sampled_from([G0, G1])),
            resume=draw(st.integers(0, 2)),
        )
        rows.append(end(row, written=written) if draw(st.booleans()) else row)
    return rows


def new_store() -> ShardStore:
    """Return an empty store for W0."""
    return ShardStore(W0, horizon=Knobs().horizon, hasher=HASHER)


def published(result: MergeResult) -> tuple[bool, list[tuple[Row, str]]]:
    """Return whether anything changed, and each row of interest with the holder that lost it."""
    return result.has_changed, [
        (row, loser)
        for row, loser in result.rows
        if row.key[0] == LOBBY or loser == G0 or (row.live and row.holder == G0)
    ]


@given(history=histories(), data=st.data())
def test_packed_and_plain_merges_agree(history: list[Row], data: st.DataObject) -> None:
    """Rows, vectors, counters, published changes and rejections agree after every step.

    Deltas may be duplicated, reordered or stale, leave gaps, or lack the keys of stored entries.
    """
    plain, batch = new_store(), new_store()
    for _ in range(data.draw(st.integers(1, 5))):
        rows = data.draw(st.lists(st.sampled_from(history), min_size=1, max_size=12))
        new = VersionVector()
        for row in rows:
            new = new.with_component(row.origin, row.stamp)
        base = data.draw(st.sampled_from([NOTHING, plain.presence.vector, new]))
        more = data.draw(st.booleans())
        clock = stamp(data.draw(st.sampled_from([0, 100, 100_000])))
        listed, packed = (
            gossip(*rows, base=base, clock=clock, more=more, packed=form) for form in (False, True)
        )
        left_out = data.draw(st.sets(st.sampled_from(rows).map(lambda row: row.key)))
        for place, row in enumerate(rows):
            if row.key in left_out and row.key in batch.presence:
                packed.packed.ids[place] = None
        left = merge(plain, listed, at(0), interest=INTEREST)
        right = merge(batch, packed, at(0), interest=INTEREST)
        assert (left is None) == (right is None)
        assert left is None or right is None or published(left) == published(right)
        assert plain.presence.canonical_bytes() == batch.presence.canonical_bytes()
        assert plain.vectors == batch.vectors
        assert plain.origins() == batch.origins()
        assert plain.deltas_refused == batch.deltas_refused
        assert type(plain.refusal) is type(batch.refusal)
        plain.check()
        batch.check()


def frame_of(message: GossipDelta) -> bytes:
    """Return the body of a frame that carries this delta."""
    frame: tuple[int, tuple[int, msgspec.Raw]] = msgspec.msgpack.decode(
        encode_frame([message]), type=tuple[int, tuple[int, msgspec.Raw]]
    )
    return bytes(frame[1][1])


def receive(body: bytes, receiver: ShardStore) -> None:
    """Deliver a body with a valid checksum, and check that a rejected delta changes nothing."""
    head = (VERSION, (zlib.crc32(body), msgspec.Raw(body)))
    with suppress(RemoteProtocolError):
        for message in decode_frame(msgspec.msgpack.encode(head)):
            if not isinstance(message, GossipDelta) or message.map not in (0, 1):
                continue
            held, vectors = receiver.presence.canonical_bytes(), receiver.vectors
            changes = merge(receiver, message, at(0))
            if changes is None:
                assert receiver.presence.canonical_bytes() == held
                assert receiver.vectors == vectors
            receiver.check()


@given(
    history=histories(),
    edits=st.lists(st.tuples(st.integers(0, 1 << 16), st.integers(0, 255)), min_size=1, max_size=4),
    packed=st.booleans(),
)
def test_a_damaged_frame_is_refused_or_merged_and_never_half(
    history: list[Row], edits: list[tuple[int, int]], *, packed: bool
) -> None:
    """A length, stamp, hash or origin is corrupted, but the checksum is valid."""
    body = bytearray(frame_of(gossip(*history, clock=stamp(50), packed=packed)))
    for place, byte in edits:
        body[place % len(body)] = byte
    receive(bytes(body), new_store())


@given(body=st.binary(max_size=200))
def test_arbitrary_bytes_under_a_right_checksum_do_no_harm(body: bytes) -> None:
    """Arbitrary bytes do not decode to messages."""
    receive(body, new_store())


def test_two_keys_with_one_hash_are_refused_and_counted() -> None:
    """Both merge paths leave the store unchanged."""

    class Poor(KeyHasher):
        """Gives all keys of a topic one hash."""

        def words_of(self, key: tuple[str, str, str]) -> tuple[int, int]:
            return (self.topic_word(key[0]), 7)

    for packed in (False, True):
        mine = ShardStore(W0, horizon=Knobs().horizon, hasher=Poor())
        rows = [entry(user, origin=W1, written=number + 1) for number, user in enumerate("ab")]
        for row in rows:
            delta = gossip(row, more=True)
            if packed:
                columns = PackedRows.of(Rows.of([row]), Poor())
                delta = msgspec.structs.replace(delta, rows=[], packed=columns)
            merge(mine, delta, at(9))
        assert list(mine.presence.live_rows()) == rows[:1]
        assert mine.deltas_refused == 1
        assert "have the same hash" in str(mine.refusal)
