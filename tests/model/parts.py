"""The data types of the shard model: switchable rules, durations, nodes and messages."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

#: (name, incarnation number) of a worker or a gateway.
Incarnation = tuple[int, int]
#: {origin: stamp}.
Vector = dict[Incarnation, int]

#: Stamps in one tick of the clock.
TICK: Final = 64
LONG_AGO: Final = -1_000


class Row(NamedTuple):
    """A version of one session's entry; its first four fields are its order."""

    resume: int
    move: int
    stamp: int
    origin: Incarnation
    live: bool
    holder: Incarnation


NOTHING: Final = Row(-1, 0, 0, (0, 0), live=False, holder=(0, 0))


@dataclass(frozen=True, slots=True, kw_only=True)
class Spans:
    """All durations, in ticks. The defaults are the shortest allowed."""

    client_lease: int = 1
    unreachable_max: int = 1
    drift: int = 0
    margin: int = 1
    horizon: int = 3
    retention: int = 6

    @classmethod
    def safe(cls, *, drift: int = 0) -> Spans:
        """Return the shortest safe horizon and retention for this drift."""
        outlasts = 3 + 2 * drift
        return cls(drift=drift, horizon=outlasts, retention=2 * outlasts)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """One switch for each rule of the design."""

    #: An origin that was silent for the horizon gets a full resync from a peer that trusts it.
    replace: bool = True
    #: A replica does not relay an origin that has been silent for the horizon.
    be_silent: bool = True
    #: A full resync is not accepted from a sender that has seen less of the origin.
    not_by_less: bool = True
    #: A full resync keeps the rows above the sender's component.
    spare_above: bool = True
    #: The last part of a transfer keeps the rows of its earlier parts.
    keep_parts: bool = True
    #: Only parts of the same transfer count. An interrupted transfer starts over.
    by_transfer: bool = True
    #: An origin with stored rows but no component is subject to the horizon too.
    count_rows: bool = True
    #: A component that arrives late counts as activity at the time of its stamp.
    backdate: bool = True
    #: An incarnation's rows are dropped after a horizon of silence, if a newer one was seen.
    drop_old_incarnations: bool = True
    #: They are kept if there is no newer incarnation, since a silent worker may come back.
    drop_only_old_incarnations: bool = True
    #: A worker's new incarnation ends the rows that no gateway announces again.
    sweep_old_incarnations: bool = True
    #: Each incarnation has its own origin.
    fresh_origin: bool = True
    #: A tombstone written on the holder's behalf keeps the row's epoch.
    same_epoch: bool = True
    #: A holder refutes only tombstones with its own resume number. Any other means it was replaced.
    refute_own_only: bool = True
    #: A replica ends rows that name an attached gateway and are not in its set.
    whole_set: bool = True
    #: This includes rows that arrive in a later merge.
    whole_set_later: bool = True
    #: A gateway attaches with a greater move than before.
    move_on_attach: bool = True
    #: Its unsent tombstones get the greater move too.
    move_ends: bool = True
    #: A replica ends the rows of a gateway that is silent for too long.
    end_silent: bool = True
    #: A replica that has slept for the horizon starts afresh when it wakes.
    start_afresh: bool = True
    #: No rule, but an assumption of the promise: a replaced incarnation ends within the horizon.
    end_replaced: bool = False
    #: Covered rows are skipped before anything else.
    skip_covered: bool = True
    #: Only the last part advances the vector.
    vector_last: bool = True
    #: A message for another incarnation of the receiver is dropped.
    for_this_incarnation: bool = True
    #: Not a rule, but the variant of `count_rows`. If True, such an origin's last activity is taken
    #: from the sender of its first row, and it is resynced only past the horizon, like any other.
    #: If False, the activity is taken from the stamps of its rows, and it is resynced at once.
    by_sender: bool = True


@dataclass(slots=True)
class Replica:
    """One incarnation of a worker."""

    incarnation: Incarnation
    origin: Incarnation
    since: int
    #: For how many ticks it has been asleep, and replaced; each counts up to the horizon.
    slept: int = field(default=0, kw_only=True)
    outlived: int = field(default=0, kw_only=True)
    rows: dict[int, Row] = field(default_factory=dict)
    vector: Vector = field(default_factory=dict)
    #: {origin: the tick of its last activity}.
    active: Vector = field(default_factory=dict)
    #: The same for origins with live rows and no component; see `Rules.by_sender`.
    bare: Vector = field(default_factory=dict)
    #: {gateway: the tick of its last beat at this replica}.
    attached: dict[Incarnation, int] = field(default_factory=dict)
    #: {gateway: the tick of its last known beat at any replica}.
    beats: dict[Incarnation, int] = field(default_factory=dict)
    clock: int = 0
    skew: int = 0
    #: {(sender, transfer, key): the version received in a part}.
    received: dict[tuple[Incarnation, int, int], Row] = field(default_factory=dict)
    asleep: bool = False
    #: For the checks only: {session: (resume, move, stamp) of the greatest tombstone ever stored},
    #: and {session: the row that was live one tick ago}.
    ends: dict[int, tuple[int, int, int]] = field(default_factory=dict)
    last_live: dict[int, Row] = field(default_factory=dict)

    def clone(self) -> Replica:
        """Return an independent copy."""
        return Replica(
            self.incarnation,
            self.origin,
            self.since,
            dict(self.rows),
            dict(self.vector),
            dict(self.active),
            dict(self.bare),
            dict(self.attached),
            dict(self.beats),
            self.clock,
            self.skew,
            dict(self.received),
            self.asleep,
            dict(self.ends),
            dict(self.last_live),
            slept=self.slept,
            outlived=self.outlived,
        )


@dataclass(slots=True)
class Gateway:
    """One incarnation of a gateway."""

    incarnation: Incarnation
    #: The worker that it prefers.
    place: int
    home: Incarnation | None = None
    #: {session: (resume, move)}.
    holds: dict[int, tuple[int, int]] = field(default_factory=dict)
    #: {session: (resume, move)}: tombstones that no replica has acknowledged.
    ended: dict[int, tuple[int, int]] = field(default_factory=dict)
    #: {session: the tick of its client's last message}, for clients that moved elsewhere.
    lost: dict[int, int] = field(default_factory=dict)
    attachment: int = 0

    def clone(self) -> Gateway:
        """Return an independent copy."""
        return Gateway(
            self.incarnation,
            self.place,
            self.home,
            dict(self.holds),
            dict(self.ended),
            dict(self.lost),
            self.attachment,
        )


class Message(NamedTuple):
    """A delta in flight."""

    sender: Incarnation
    receiver: Incarnation
    base: Vector
    new: Vector
    rows: tuple[Row, ...]
    keys: tuple[int, ...]
    clock: int
    beats: dict[Incarnation, int]
    #: The number shared by the parts of a transfer; 0 for a delta in one piece.
    transfer: int = 0
    is_part: bool = False
    #: The tick at which it was sent.
    sent: int = 0
