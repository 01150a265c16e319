"""Encodes messages between the cluster's processes, one batch per MessagePack frame.

A frame is ``[version, [crc32, messages]]``. The version is read first, so that a frame of an
unknown format is refused explicitly instead of misread. The CRC-32 catches errors that TCP's
checksum misses. A frame with one wrong byte can still be valid, and rows that it wrongly
acknowledges would never be sent again.

A message is a map of named fields, and the decoder skips fields that it does not know. A later
release can therefore add a field with a default and keep the version. Each row is an array,
except in long deltas between replicas, which are encoded in columns (`crdt.packed_rows`).

A frame has the version of its link. Every release speaks at least the newest version of the
release before it, because the two run side by side during a rolling restart.
"""

import zlib
from collections.abc import Callable, Iterable
from typing import Annotated, Final, Protocol, cast, get_args

import msgspec

from crdt import Origin, PackedRows, Row, Rows, Stamp, VersionVector
from presence_actors.core.attempts import Latest, LatestQuestion
from presence_actors.core.explanation import SeatReport
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Now
from presence_actors.core.messages import Detour, PeerMessage, RollCall, Segment
from presence_actors.core.online import RoomQuestion, RoomSlice, Slice, SliceQuestion
from presence_actors.core.trigger_views import TriggerQuestion, TriggerSlice
from presence_actors.errors import RemoteProtocolError, VersionRefused

#: The newest version that this release speaks. Increment it for a new kind of message, or if the
#: meaning of a field, a row's status byte or a row's value changes.
VERSION: Final = 16
#: The versions that this release can speak. The two ends of a link use the highest that both can.
VERSIONS: Final = range(15, VERSION + 1)
#: {kind of message: the first version that has it}, for the kinds that some of `VERSIONS` lack.
INTRODUCED: Final[dict[type, int]] = {RollCall: 16}


def encode_frame(messages: list[PeerMessage], version: int = VERSION) -> bytes:
    """Encode the messages, in order, as one frame. Leave out the kinds that `version` lacks.

    Otherwise an older peer would refuse the whole frame.
    """
    if version < VERSION:
        messages = _known_to(version, messages)
    body = _ENCODER.encode(messages)
    return _ENCODER.encode((version, (zlib.crc32(body), msgspec.Raw(body))))


def _known_to(version: int, messages: list[PeerMessage]) -> list[PeerMessage]:
    return [
        msgspec.structs.replace(one, messages=_known_to(version, one.messages))
        if isinstance(one, Detour)
        else one
        for one in messages
        if INTRODUCED.get(type(one), version) <= version
    ]


def decode_frame(
    data: bytes, *, peer: str = "peer", versions: range = VERSIONS
) -> list[PeerMessage]:
    """Decode a frame, in time and memory proportional to its length.

    Raises:
        VersionRefused: The frame has none of `versions`.
        RemoteProtocolError: The frame is malformed. No other exception is raised.
    """
    try:
        version, checked = _HEAD.decode(data)
        if version not in versions:
            raise VersionRefused(peer=peer, theirs=version, ours=list(versions))
        checksum, body = _HEAD.decode(checked)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise _malformed(peer, error) from error
    if zlib.crc32(body) != checksum:
        raise _malformed(peer, ValueError("checksum mismatch"))
    try:
        messages = _BODY.decode(body)
        _check_rows(messages)
    except (msgspec.DecodeError, ValueError, OverflowError, RecursionError) as error:
        raise _malformed(peer, error) from error
    return messages


def _check_rows(messages: Iterable[PeerMessage]) -> None:
    """Raise `ValueError` if a number in a list of rows does not fit its column."""
    for message in messages:
        if isinstance(message, Segment):
            _check_rows(message.bodies)
        elif isinstance(message, Detour):
            _check_rows(message.messages)
        for field in _ROW_LISTS.get(type(message), ()):
            for row in getattr(message, field):
                if (row.stamp | row.epoch) >> 64 or row.status >> 8:
                    raise ValueError(f"a number in `{field}` is out of range")


def _malformed(peer: str, error: Exception) -> RemoteProtocolError:
    return RemoteProtocolError(
        peer=peer,
        code="bad_frame",
        reason=f"sent a peer frame that cannot be read ({error})",
        remedy="run the same release on both sides",
    )


class _Listed(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A list of rows. msgspec caches a struct's type information, but not that of `list[Row]`."""

    rows: list[Row]


class _Vector(msgspec.Struct, array_like=True):
    """A version vector. msgspec checks it several times faster than `VersionVector.from_wire`."""

    components: dict[Origin, Annotated[Stamp, msgspec.Meta(gt=0)]]


def _to_plain(value: object) -> object:
    match value:
        case VersionVector() | PackedRows():
            return value.to_wire()
        case Rows():
            return list(value)
    raise NotImplementedError(f"no peer message holds a {type(value).__name__}")


def _from_plain(kind: type, value: object) -> object:
    if kind is VersionVector:
        return VersionVector.of_positive(msgspec.convert((value,), _Vector).components)
    if kind is PackedRows:
        return PackedRows.from_wire(value)
    if kind is Rows:
        return _rows_of(msgspec.convert((value,), _Listed).rows)
    raise NotImplementedError(f"no peer message holds a {kind.__name__}")


def _rows_of(rows: list[Row]) -> Rows:
    """Check only that keys are unique. A gateway's rows get their stamps later, at the replica."""
    if len({row.key for row in rows}) < len(rows):
        raise ValueError("a key appears twice")
    return Rows.of(rows)


#: {kind of message: its fields that are lists of rows}. `Row` cannot carry ranges for msgspec.
_ROW_LISTS: Final = {
    kind: [field.name for field in msgspec.structs.fields(kind) if field.type == list[Row]]
    for kind in get_args(PeerMessage)
}
_ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=_to_plain)
_HEAD: Final = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw])
_BODY: Final = cast(
    "msgspec.msgpack.Decoder[list[PeerMessage]]",
    msgspec.msgpack.Decoder(list[PeerMessage], dec_hook=_from_plain),
)


# --- the question that a gateway asks each seat about a user, and the seats' reports --------------

#: The subject of this inquiry on a link.
SUBJECT: Final = "explain"


class Reporter(Protocol):
    """A gateway's or a worker's machine."""

    def report_on(self, topic: Topic, now: Now, /) -> SeatReport:
        """Return what the machine has of the user with this topic."""
        ...


class _Question(msgspec.Struct, frozen=True):
    topic: Topic


def encode_question(topic: Topic) -> bytes:
    """Encode the question about the user with this topic."""
    return msgspec.msgpack.encode(_Question(topic))


def answer_question(machine: Reporter, question: bytes, now: Now) -> bytes:
    """Return a machine's encoded report."""
    topic = msgspec.msgpack.decode(question, type=_Question).topic
    return msgspec.msgpack.encode(machine.report_on(topic, now))


def decode_report(answer: bytes | None) -> SeatReport | None:
    """Decode a seat's answer. Return None if it is missing or unreadable."""
    return _decoded(answer, SeatReport)


def _decoded[Answer](answer: bytes | None, kind: type[Answer]) -> Answer | None:
    try:
        return None if answer is None else msgspec.msgpack.decode(answer, type=kind)
    except msgspec.DecodeError, ValueError:
        return None


# --- the questions that a gateway asks the seats for their latest refusals or webhooks ------------

REFUSALS_SUBJECT: Final = "refusals"
WEBHOOKS_SUBJECT: Final = "webhooks"


def encode_latest_question(question: LatestQuestion) -> bytes:
    """Encode the question."""
    return msgspec.msgpack.encode(question)


def answer_latest_question(latest: Callable[[LatestQuestion], Latest], question: bytes) -> bytes:
    """Return a seat's encoded answer."""
    return msgspec.msgpack.encode(latest(msgspec.msgpack.decode(question, type=LatestQuestion)))


def decode_latest(answer: bytes | None) -> Latest | None:
    """Decode a seat's answer. Return None if it is missing or unreadable."""
    return _decoded(answer, Latest)


# --- the questions that a gateway asks a worker for a slice of a list -----------------------------

#: A release that does not know a subject says so at once, so a new one needs no new version.
SLICE_SUBJECT: Final = "online"
ROOMS_SUBJECT: Final = "rooms"
TRIGGERS_SUBJECT: Final = "triggers"


def encode_slice_question(question: SliceQuestion | RoomQuestion | TriggerQuestion) -> bytes:
    """Encode the question."""
    return msgspec.msgpack.encode(question)


def answer_slice_question(
    online: Callable[[SliceQuestion, Now], Slice], question: bytes, now: Now
) -> bytes:
    """Return a worker's encoded slice."""
    return msgspec.msgpack.encode(online(msgspec.msgpack.decode(question, type=SliceQuestion), now))


def answer_room_question(occupants: Callable[[RoomQuestion], RoomSlice], question: bytes) -> bytes:
    """Return a worker's encoded slice of rooms."""
    return msgspec.msgpack.encode(occupants(msgspec.msgpack.decode(question, type=RoomQuestion)))


def answer_trigger_question(
    triggers: Callable[[TriggerQuestion], TriggerSlice], question: bytes
) -> bytes:
    """Return a worker's encoded slice of triggers."""
    return msgspec.msgpack.encode(triggers(msgspec.msgpack.decode(question, type=TriggerQuestion)))


def decode_slice[S: (Slice, RoomSlice, TriggerSlice)](
    answer: bytes | None, kind: type[S]
) -> S | None:
    """Decode a worker's answer. Return None if it is missing or unreadable."""
    return _decoded(answer, kind)
