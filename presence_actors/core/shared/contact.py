"""The states from which all doubt follows, and one table of moves for each kind.

A replica keeps a `PeerState` for each gateway, and a gateway for each worker. A gateway also keeps
a `ShardState` for each shard. Their owners only report *findings*. A finding without a line in the
table changes nothing.

What the states mean for a watcher is decided by `core.gateway.upstream.health.doubt_of`.
"""

from enum import Enum, auto
from typing import Final


class Finding(Enum):
    """What a message or a timer has shown about a peer, or about a shard's replica."""

    #: The newest contact is recent enough.
    IN_TIME = auto()
    #: Nothing has arrived for `peer_silence_ms`.
    MISSED = auto()
    #: Messages arrive, but the newest answered round trip is too old.
    LATE = auto()
    #: There has been no contact for `unreachable_after_ms`.
    TIMED_OUT = auto()
    #: A silent gateway is off the roster, and its clients would be seen wherever they returned.
    ENDED = auto()
    #: The attached replica has reported that it is synced.
    SYNCED = auto()
    #: The gateway has left its replica.
    DETACHED = auto()


class PeerState(Enum):
    """What one server knows of another."""

    HEARD = auto()
    #: Missed once. After a stall of our own, all peers look so until the input is read.
    SUSPECT = auto()
    #: A gateway leaves such a worker for a timely one, but not for none: it may only be busy.
    LATE = auto()
    #: A gateway leaves such a worker. A replica reports such a gateway's entries as unreachable.
    SILENT = auto()
    #: The time for the gateway's clients to return is running.
    DEAD = auto()

    def after(self, finding: Finding) -> PeerState:
        """Return the next state."""
        return PEER_MOVES.get((self, finding), self)


class ShardState(Enum):
    """How far a gateway can trust what it has of a shard."""

    #: No replica has been synced since the gateway started: briefly, or for long.
    NEW = auto()
    UNSEEN = auto()
    CURRENT = auto()
    #: Changes still arrive, but so late that all entries are in doubt.
    LAGGING = auto()
    #: Between two replicas. Watchers notice nothing yet.
    SWITCHING = auto()
    #: Without a synced replica for so long that all entries are in doubt.
    CUT_OFF = auto()
    #: Synced again. The doubt ends on the next tick, together with the changes that it covered.
    RETURNING = auto()

    def after(self, finding: Finding) -> ShardState:
        """Return the next state."""
        return SHARD_MOVES.get((self, finding), self)


PEER_MOVES: Final = {
    (PeerState.HEARD, Finding.MISSED): PeerState.SUSPECT,
    (PeerState.HEARD, Finding.TIMED_OUT): PeerState.SILENT,
    (PeerState.HEARD, Finding.ENDED): PeerState.DEAD,
    (PeerState.HEARD, Finding.LATE): PeerState.LATE,
    (PeerState.LATE, Finding.IN_TIME): PeerState.HEARD,
    (PeerState.LATE, Finding.MISSED): PeerState.SUSPECT,
    (PeerState.SUSPECT, Finding.LATE): PeerState.LATE,
    (PeerState.SUSPECT, Finding.IN_TIME): PeerState.HEARD,
    (PeerState.SUSPECT, Finding.MISSED): PeerState.SILENT,
    (PeerState.SILENT, Finding.IN_TIME): PeerState.HEARD,
    (PeerState.SILENT, Finding.ENDED): PeerState.DEAD,
    (PeerState.DEAD, Finding.IN_TIME): PeerState.HEARD,
    (PeerState.DEAD, Finding.TIMED_OUT): PeerState.SILENT,
}

SHARD_MOVES: Final = {
    (ShardState.NEW, Finding.SYNCED): ShardState.CURRENT,
    (ShardState.NEW, Finding.TIMED_OUT): ShardState.UNSEEN,
    (ShardState.UNSEEN, Finding.SYNCED): ShardState.RETURNING,
    (ShardState.UNSEEN, Finding.IN_TIME): ShardState.NEW,  # The first directory came late.
    (ShardState.CURRENT, Finding.DETACHED): ShardState.SWITCHING,
    (ShardState.CURRENT, Finding.LATE): ShardState.LAGGING,
    (ShardState.LAGGING, Finding.IN_TIME): ShardState.CURRENT,
    (ShardState.LAGGING, Finding.DETACHED): ShardState.CUT_OFF,
    (ShardState.SWITCHING, Finding.SYNCED): ShardState.CURRENT,
    (ShardState.SWITCHING, Finding.TIMED_OUT): ShardState.CUT_OFF,
    (ShardState.CUT_OFF, Finding.SYNCED): ShardState.RETURNING,
    (ShardState.RETURNING, Finding.IN_TIME): ShardState.CURRENT,
    (ShardState.RETURNING, Finding.LATE): ShardState.LAGGING,
    (ShardState.RETURNING, Finding.DETACHED): ShardState.CUT_OFF,
}
