"""Builds ids, times, rows, deltas and maps for the tests of the core."""

from typing import Final

from crdt import (
    Delta,
    Key,
    KeyHasher,
    LWWMap,
    Origin,
    PackedDelta,
    Row,
    Rows,
    Stamp,
    VersionVector,
)
from crdt.hlc import pack_stamp
from presence_actors.core.entries import EntryStatus
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.ids import NodeId, SessionId, ShardId, Topic, UserId, name_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    EndValue,
    EntryValue,
    Goodbye,
    IntentValue,
    LastSeenValue,
    encode_value,
    pack_status,
)

#: The wall time at instant 0.
WALL: Final = 1_000_000
SHARD: Final = ShardId(0)
LOBBY: Final = Topic("default/room:lobby")
NOTHING: Final = VersionVector()
#: The hasher that the whole test cluster shares.
HASHER: Final = KeyHasher(b"of the cluster")


def incarnation(name: str, number: int = 1) -> NodeId:
    """Return the id of a numbered incarnation of a process."""
    return NodeId(f"{name}/{number:028x}")


W0: Final = incarnation("a/w0")
W1: Final = incarnation("a/w1")
W2: Final = incarnation("a/w2")
G0: Final = incarnation("a/g0")
G1: Final = incarnation("a/g1")


name = name_of


def at(instant: int, *, wall: int | None = None) -> Now:
    """Return the time `instant` milliseconds after the start."""
    return Now(Instant(instant), WallMs(WALL + instant if wall is None else wall))


def stamp(instant: int, counter: int = 0) -> Stamp:
    """Return the stamp of an instant."""
    return pack_stamp(WALL + instant, counter)


def entry(  # noqa: PLR0913 - one parameter per field, so that a test sets only those it needs
    user: str = "alice",
    *,
    topic: str = LOBBY,
    session: str = "s1",
    written: int = 1,
    origin: NodeId = W0,
    holder: NodeId = G0,
    resume: int = 0,
    attachment: int = 1,
    status: EntryStatus = EntryStatus.ONLINE,
    choice: str = "",
    device: str = "desktop",
    since: int = 0,
    meta: dict[str, object] | None = None,
) -> Row:
    """Return a live row as a replica stores it."""
    return Row(
        key=(topic, user, session),
        stamp=stamp(written),
        origin=Origin(origin),
        epoch=entry_epoch(resume=resume, attachment=attachment),
        status=pack_status(status, choice=choice),
        holder=holder,
        value=encode_value(EntryValue(WallMs(WALL + since), device, meta or {})),
    )


def end(of: Row, *, written: int, reason: str = "left", origin: NodeId | None = None) -> Row:
    """Return the tombstone of a row, with the same epoch."""
    return of._replace(
        stamp=stamp(written),
        origin=of.origin if origin is None else Origin(origin),
        status=0,
        value=encode_value(EndValue(reason)),
    )


def unstamped(row: Row) -> Row:
    """Return the row as a gateway sends it, without stamp and origin."""
    return row._replace(stamp=Stamp(0), origin=Origin(""))


def intent(  # noqa: PLR0913 - one parameter per field
    user: str = "alice",
    *,
    status: str = "",
    text: str = "",
    until: int | None = None,
    instead: Goodbye | None = None,
    restated: bool = False,
    written: int = 1,
    origin: NodeId = W0,
    epoch: int = 0,
) -> Row:
    """Return the record of a user's intent."""
    ends = None if until is None else WallMs(WALL + until)
    value = IntentValue(status, text, "", ends, instead, restated)
    key = (f"default/user:{user}", user, INTENT_KEY)
    return Row(key, stamp(written), Origin(origin), epoch, 1, "", encode_value(value))


def last_seen(
    user: str = "alice",
    *,
    when: int,
    reason: str | None = None,
    written: int = 1,
    origin: NodeId = W0,
) -> Row:
    """Return the record of when and why a user's last device left."""
    key = (f"default/user:{user}", user, LAST_SEEN_KEY)
    value = encode_value(LastSeenValue(WallMs(WALL + when), reason))
    return Row(key, stamp(written), Origin(origin), 0, 1, "", value)


def delta_of(
    *rows: Row,
    base: VersionVector = NOTHING,
    new: VersionVector | None = None,
    clock: Stamp | None = None,
) -> Delta:
    """Return a delta that leads from `base` to the stamps of the rows."""
    reached = base
    for row in rows:
        reached = reached.with_component(row.origin, row.stamp)
    greatest = max((row.stamp for row in rows), default=Stamp(0))
    return Delta(
        base, reached if new is None else new, Rows.of(rows), greatest if clock is None else clock
    )


def packed_of(
    *rows: Row,
    base: VersionVector = NOTHING,
    new: VersionVector | None = None,
    clock: Stamp | None = None,
) -> PackedDelta:
    """Return `delta_of` packed for gossip, with full keys."""
    return map_of().pack(delta_of(*rows, base=base, new=new, clock=clock))


def keys_of(delta: PackedDelta) -> list[Key | None]:
    """Return the full key of each row, or None where it is omitted."""
    ids = delta.rows.ids
    return [None] * len(delta.rows) if ids is None else ids.tolist()


def map_of(*rows: Row, drift_ms_max: int = 1_000_000) -> LWWMap:
    """Return a map that has merged these rows."""
    found = LWWMap(drift_ms_max=drift_ms_max, hasher=HASHER)
    if rows:
        found.apply(delta_of(*rows), wall_ms=WALL)
    return found


def user(text: str) -> UserId:
    """Return a user id."""
    return UserId(text)


def session(text: str) -> SessionId:
    """Return a session id."""
    return SessionId(text)
