"""The horizon: how long tombstones are kept, and how long an origin may stay silent.

An origin is *active* when its vector component advances, and *silent* in between. Components have
no gaps, and an idle origin advances its own by promises, so one advance renews all rows of the
origin. No row is restamped just to stay alive, and retained state is bounded by time:

1. A *tombstone* is kept for `Horizon.retention_ms` after its stamp. Each replica then drops it
   independently (`ColumnarMap.drop_tombstones`), even if other replicas are unreachable.
2. When an *origin* has been silent for `horizon_ms`, a replica keeps its rows, but neither trusts
   its component (`OriginLiveness.trusted`) nor relays its rows. A full resync follows at the next
   contact with a peer that still trusts the origin and has a component at least as new. The peer
   sends all rows of the origin, which replace the stored ones (``whole`` in `LWWMap.apply`). Rows
   stamped above the peer's component are kept.
3. An origin is *dead* once a newer incarnation of its worker has been seen. When it has been silent
   for the horizon, its rows and its component are dropped (`OriginLiveness.beyond`,
   `LWWMap.drop_origin`). Rows above that component are dropped once older than the horizon.

The retention must cover two cases. First, a row's *home* (the replica that its holder is attached
to) may keep the row alive after it was ended elsewhere. The replaced holder gives up within the
client lease, and until then the tombstone must exist to supersede the row. Second, replica A may
send rows that are almost a horizon out of date to an empty replica B. The tombstones written since
must still exist when B syncs with C. With a shorter retention, ended rows can reappear permanently
(see `tests/unit/crdt/test_horizon.py`).
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import repeat
from typing import TYPE_CHECKING

from crdt.errors import CrdtError
from crdt.hlc import Origin, Stamp, pack_stamp, stamp_wall
from crdt.version_vector import VersionVector

if TYPE_CHECKING:
    from collections.abc import Iterable


@dataclass(frozen=True, slots=True, kw_only=True)
class Horizon:
    """The durations that determine when state may be dropped, in milliseconds.

    >>> horizon = Horizon(
    ...     horizon_ms=3_600_000,
    ...     client_lease_ms=60_000,
    ...     gateway_lease_ms=3_000,
    ...     graces_ms=45_000,
    ...     unreachable_ms_max=120_000,
    ...     drift_ms_max=2_000,
    ...     margin_ms=10_000,
    ... )
    >>> horizon.retention_ms, stamp_wall(horizon.drop_before(4_000_000))
    (3839000, 161000)

    Attributes:
        horizon_ms: How long an origin may be silent before its rows need a full resync.
        client_lease_ms: A client's lease at its gateway.
        gateway_lease_ms: A gateway's lease at its replicas.
        graces_ms: The sum of the grace periods that can follow one another.
        unreachable_ms_max: How long the rows of a silent gateway are kept.
        drift_ms_max: The greatest difference between any two clocks.
        margin_ms: Slack for messages in flight and for periodic work.
    """

    horizon_ms: int
    client_lease_ms: int
    gateway_lease_ms: int
    graces_ms: int
    unreachable_ms_max: int
    drift_ms_max: int
    margin_ms: int

    def __post_init__(self) -> None:
        for name in self.__slots__:
            span: int = getattr(self, name)
            if span < 0:
                raise CrdtError(f"Horizon.{name}", f"it is {span}", "give milliseconds, 0 or more")
        least = self._outlasts_ms + self.gateway_lease_ms
        if self.horizon_ms < least:
            raise CrdtError(
                "Horizon.horizon_ms",
                f"{self.horizon_ms} ms is less than the {least} ms for which a replica may keep a "
                f"row alive that was ended elsewhere (client lease, gateway lease, graces, "
                f"unreachable_ms_max, twice drift_ms_max and the margin)",
                "raise the horizon, or lower one of those",
            )

    @property
    def _outlasts_ms(self) -> int:
        return (
            self.client_lease_ms
            + self.graces_ms
            + self.unreachable_ms_max
            + 2 * self.drift_ms_max
            + self.margin_ms
        )

    @property
    def retention_ms(self) -> int:
        """The time for which a tombstone is kept after its stamp."""
        return self.horizon_ms + self._outlasts_ms

    def drop_before(self, wall_ms: int) -> Stamp:
        """Return the stamp below which tombstones may be dropped at this wall time."""
        return pack_stamp(max(0, wall_ms - self.retention_ms), 0)

    def over_at(self, wall_ms: int) -> Stamp:
        """Return the newest stamp beyond the horizon at this wall time, or 0 if there is none."""
        return Stamp(max(1, pack_stamp(max(0, wall_ms - self.horizon_ms + 1), 0)) - 1)


class OriginLiveness:
    """Tracks when each origin was last active, on the local clock.

    >>> liveness = OriginLiveness(
    ...     Horizon(
    ...         horizon_ms=1000,
    ...         client_lease_ms=0,
    ...         gateway_lease_ms=0,
    ...         graces_ms=0,
    ...         unreachable_ms_max=0,
    ...         drift_ms_max=10,
    ...         margin_ms=0,
    ...     )
    ... )
    >>> vector = VersionVector({Origin("a"): pack_stamp(50, 0)})
    >>> liveness.note(VersionVector(), vector, instant_ms=7, wall_ms=50)
    >>> liveness.beyond(vector, instant_ms=1006), liveness.beyond(vector, instant_ms=1007)
    ([], ['a'])
    """

    __slots__ = ("_active_ms", "_horizon")

    def __init__(self, horizon: Horizon) -> None:
        self._horizon = horizon
        #: {origin: the instant of the last advance of its component}.
        self._active_ms: dict[Origin, int] = {}

    def note(
        self, before: VersionVector, after: VersionVector, *, instant_ms: int, wall_ms: int
    ) -> None:
        """Record activity for the components that advanced from ``before`` to ``after``.

        A component that is older than the drift bound on arrival is backdated to its stamp.
        Otherwise a late relay by a third replica would count as current activity.
        """
        for origin, stamp in after.pairs():
            if stamp > before[origin]:
                age_ms = wall_ms - stamp_wall(stamp)
                if age_ms <= self._horizon.drift_ms_max:
                    self._active_ms[origin] = instant_ms
                else:
                    at_ms = instant_ms - age_ms
                    self._active_ms[origin] = max(at_ms, self._active_ms.get(origin, at_ms))

    def meet(self, origin: Origin, *, instant_ms: int) -> None:
        """Start measuring an origin's silence at ``instant_ms``, unless it is already tracked."""
        self._active_ms.setdefault(origin, instant_ms)

    def is_silent(self, origin: Origin, *, instant_ms: int, after_ms: int) -> bool:
        """Return whether the origin is untracked, or has been silent for ``after_ms``."""
        active_ms = self._active_ms.get(origin)
        return active_ms is None or instant_ms - active_ms >= after_ms

    def first(self, origins: Iterable[Origin], *, default: int) -> int:
        """Return the earliest last activity of these origins, or ``default`` if none has one."""
        return min(map(self._active_ms.get, origins, repeat(default)), default=default)

    def beyond(self, vector: VersionVector, *, instant_ms: int) -> list[Origin]:
        """Return the origins of a vector that have been silent for the horizon, sorted."""
        limit_ms, active_ms = instant_ms - self._horizon.horizon_ms, self._active_ms
        late = [
            origin for origin in vector.origins() if active_ms.get(origin, limit_ms) <= limit_ms
        ]
        return sorted(late) if late else late

    def trusted(self, vector: VersionVector, *, instant_ms: int) -> VersionVector:
        """Return the vector without origins beyond the horizon, as it is reported to peers."""
        return vector.without(self.beyond(vector, instant_ms=instant_ms))

    def whole(
        self, base: VersionVector, new: VersionVector, vector: VersionVector, *, instant_ms: int
    ) -> list[Origin]:
        """Return the origins for which a delta from ``base`` to ``new`` is a full resync.

        These origins are beyond the horizon here and absent from ``base``. An origin is excluded if
        the sender has seen less of it than ``vector`` has.
        """
        return [
            origin
            for origin in self.beyond(vector, instant_ms=instant_ms)
            if not base[origin] and new[origin] >= vector[origin]
        ]

    def keep_only(self, origins: Iterable[Origin]) -> None:
        """Stop tracking all other origins."""
        self._active_ms = {
            origin: self._active_ms[origin] for origin in origins if origin in self._active_ms
        }
