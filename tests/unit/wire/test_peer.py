"""Tests that golden peer frames decode and that bad input raises only the documented errors."""

import pickle
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crdt import PackedRows, Rows, VersionVector
from presence_actors.config import Knobs
from presence_actors.core.contract import DeadlineReached
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, MessagesReceived
from presence_actors.core.ids import name_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Attach, GossipDelta, PeerMessage, Segment, Worker
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.errors import RemoteProtocolError, VersionRefused
from presence_actors.wire.peer import VERSION, decode_frame, encode_frame
from tests.golden.peer_frames import ALICE, GATEWAY, HASHER, LOBBY, OTHER, PEER, UNSTAMPED, WORKER
from tests.long_runs import long_cases

GOLDEN = Path(__file__).parents[2] / "golden" / "peer"
FRAMES = [encode_frame(messages) for messages in PEER.values()]


def summed(body: bytes) -> bytes:
    """Return a frame of the current version with this body and a valid checksum."""
    head = msgspec.msgpack.encode([VERSION, [zlib.crc32(body), None]])
    return head[:-1] + body


@pytest.mark.parametrize("name", PEER)
def test_a_golden_peer_frame_still_decodes(name: str) -> None:
    """Two releases exchange frames during a rolling upgrade."""
    assert decode_frame((GOLDEN / f"{name}.bin").read_bytes()) == PEER[name]
    assert decode_frame(encode_frame(PEER[name])) == PEER[name]


def test_each_golden_peer_file_is_checked() -> None:
    assert {path.name for path in GOLDEN.iterdir()} == {f"{name}.bin" for name in PEER}


def test_each_kind_of_message_has_a_golden_frame() -> None:
    messages = [message for messages in PEER.values() for message in messages]
    bodies = [body for one in messages if isinstance(one, Segment) for body in one.bodies]
    assert set(map(type, [*messages, *bodies])) == set(get_args(PeerMessage))


def with_unknown_fields(value: object) -> object:
    """Return plain data with one more field in every message, body and record, at any depth."""
    match value:
        case msgspec.Struct():
            fields = {
                name: with_unknown_fields(getattr(value, name)) for name in value.__struct_fields__
            }
            config, unknown = value.__struct_config__, {"of a later release": [1, b"2", None]}
            if config.array_like:
                return [*fields.values(), unknown]
            tag = {} if config.tag is None else {config.tag_field: config.tag}
            return {**tag, "first": unknown, **fields, "last": 7}
        case VersionVector() | PackedRows():
            return value.to_wire()
        case list() | tuple() | Rows():
            return [with_unknown_fields(one) for one in value]
        case dict():
            return {key: with_unknown_fields(one) for key, one in value.items()}
        case _:
            return value


@pytest.mark.parametrize("name", PEER)
def test_unknown_fields_are_skipped_in_every_kind_of_message(name: str) -> None:
    """A later release can add a field and keep the version."""
    body = msgspec.msgpack.encode(with_unknown_fields(PEER[name]))
    assert decode_frame(summed(body)) == PEER[name]


def test_another_version_is_refused_by_name() -> None:
    """The version is checked before the rest of the frame."""
    frame = msgspec.msgpack.encode([VERSION + 1, {"quite": "different"}])
    with pytest.raises(VersionRefused) as refused:
        decode_frame(frame, peer="a/w1/00")
    assert refused.value.theirs == VERSION + 1
    assert "a/w1/00" in str(refused.value)


@pytest.mark.parametrize("version", [6, 9])
def test_a_frame_of_an_earlier_version_is_refused_even_if_it_can_be_read(version: int) -> None:
    """Its fields may mean something else. Rows of version 6 would show invisible users."""
    _version, checked = msgspec.msgpack.decode(encode_frame([]))
    with pytest.raises(VersionRefused):
        decode_frame(msgspec.msgpack.encode([version, checked]))


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"\x02", id="a number"),
        pytest.param(b"\x92\x0a", id="cut off"),
        pytest.param(bytes([0x92, VERSION, 0x90]), id="without a checksum"),
        pytest.param(bytes([0x92, VERSION, 0x92, 0, 0x90]), id="with another checksum"),
        pytest.param(summed(b"\x90") + b"\x00", id="more behind"),
        pytest.param(summed(b"\xdd\xff\xff\xff\xff"), id="a list that claims 4 billion members"),
        pytest.param(summed(b"\x91\x80"), id="a message without a type"),
        pytest.param(summed(b"\x91\x81\xa4type\xa4Wave"), id="a message of an unknown type"),
        pytest.param(summed(b"\x91" * 50_000), id="nested too deep"),
        pytest.param(summed(b"\x91\xd4\x05\x00"), id="an extension"),
        pytest.param(summed(pickle.dumps([])), id="a pickle"),
    ],
)
def test_a_malformed_frame_raises_a_remote_protocol_error(frame: bytes) -> None:
    """The error names the peer and has a code for counters."""
    with pytest.raises(RemoteProtocolError) as refused:
        decode_frame(frame, peer="a/w1/00")
    assert refused.value.peer == "a/w1/00"
    assert refused.value.code == "bad_frame"


@pytest.mark.slow
@given(st.sampled_from(FRAMES), st.integers(0, 100_000), st.integers(1, 255))
@example(b'\x92\x04\x92\xce"\r|\xc9\x90', 3, 0xCE ^ 0xD2)
def test_one_wrong_byte_is_refused_or_changes_nothing(
    frame: bytes, place: int, change: int
) -> None:
    """Without the checksum it could decode as other rows, or as a vector that covers unsent rows.

    Two changes are harmless: to another version that is read alike, and of the checksum to a signed
    integer of the same value.
    """
    damaged = bytearray(frame)
    damaged[place % len(damaged)] ^= change
    try:
        messages = decode_frame(bytes(damaged))
    except RemoteProtocolError:
        return
    assert encode_frame(messages) == frame


@pytest.mark.parametrize("count", [1, 100])
def test_a_delta_is_the_same_whether_its_rows_go_one_by_one_or_in_columns(count: int) -> None:
    (gossip,) = PEER["gossip-delta"]
    assert isinstance(gossip, GossipDelta)
    rows = [ALICE._replace(key=(LOBBY, f"user{number}", "0")) for number in range(count)]
    messages = [
        msgspec.structs.replace(gossip, rows=rows),
        msgspec.structs.replace(gossip, rows=[], packed=PackedRows.of(Rows.of(rows), HASHER)),
    ]
    assert decode_frame(encode_frame(messages)) == messages


def test_an_announcement_with_two_rows_of_one_key_is_refused() -> None:
    """It would be ambiguous which row applies."""
    (segment,) = PEER["segment-attach"]
    assert isinstance(segment, Segment)
    assert isinstance(segment.bodies[0], Attach)
    body = msgspec.structs.replace(segment.bodies[0], rows=Rows.of([UNSTAMPED, UNSTAMPED]))
    with pytest.raises(RemoteProtocolError, match="a key appears twice"):
        decode_frame(encode_frame([msgspec.structs.replace(segment, bodies=[body])]))


def test_an_unsupported_type_cannot_be_encoded() -> None:
    """Such a bug raises in the sender."""
    with pytest.raises(NotImplementedError):
        encode_frame([object()])  # type: ignore[list-item]


def decode_or_refuse(frame: bytes) -> None:
    """Decode a frame, ignoring only `RemoteProtocolError`."""
    try:
        decode_frame(frame)
    except RemoteProtocolError:
        return


@given(st.binary())
def test_any_bytes_are_messages_or_a_protocol_error(frame: bytes) -> None:
    """No peer input can crash this process."""
    decode_or_refuse(frame)


@pytest.mark.slow
@given(
    st.sampled_from(FRAMES),
    st.lists(st.tuples(st.integers(0, 2_000), st.integers(0, 255)), max_size=4),
    st.integers(0, 2_000),
)
def test_any_damage_to_a_frame_gives_messages_or_a_protocol_error(
    frame: bytes, changes: list[tuple[int, int]], length: int
) -> None:
    damaged = bytearray(frame)
    for place, value in changes:
        damaged[place % len(damaged)] = value
    decode_or_refuse(bytes(damaged))
    decode_or_refuse(bytes(damaged[:length]))


def with_each_number(plain: object, number: int) -> Iterator[object]:
    """Yield copies of plain data in which one integer is replaced."""
    if type(plain) is int:
        yield number
    elif isinstance(plain, list):
        for place, item in enumerate(plain):
            for changed in with_each_number(item, number):
                yield [*plain[:place], changed, *plain[place + 1 :]]
    elif isinstance(plain, dict):
        for key, item in plain.items():
            for changed in with_each_number(item, number):
                yield {**plain, key: changed}


@pytest.mark.slow
@pytest.mark.parametrize("number", [-1, 2, 2**62 - 1, 2**64 - 1, *long_cases(-(2**63), 256)])
def test_s_fed_dos_any_number_in_a_message_is_refused_or_handled(number: int) -> None:
    """The worker has the attachment and the peers that the golden messages need."""
    now = Now(Instant(0), WallMs(1_764_000_000_000))
    opening = msgspec.structs.replace(PEER["segment-attach"][0], sequence=1)
    workers = ClusterChanged([Worker(name_of(node), node) for node in (WORKER, OTHER)])
    for name, frame in zip(PEER, FRAMES, strict=True):
        plain = msgspec.msgpack.decode(frame)[1][1]
        for changed in with_each_number(plain, number):
            try:
                messages = decode_frame(summed(msgspec.msgpack.encode(changed)))
            except RemoteProtocolError:
                continue
            if name.startswith("segment"):
                ours, sender = WORKER, GATEWAY
            else:
                ours, sender = (WORKER, OTHER) if "ack" in name else (OTHER, WORKER)
            worker = WorkerMachine(
                ours, shards=9, replicas=2, knobs=Knobs(), hasher=HASHER, first=True, now=now
            )
            worker.handle(workers, now)
            if name in ("segment-operations", "segment-end-requests"):
                messages = [opening, msgspec.structs.replace(messages[0], sequence=2)]
            for event in (MessagesReceived(sender, messages), DeadlineReached()):
                for effect in worker.handle(event, now):
                    if isinstance(effect, Send):
                        decode_frame(encode_frame(effect.messages))
