"""The figures of a gateway that only metrics read."""

import msgspec

from presence_actors.core.ids import ZoneId
from presence_actors.core.shared.histogram import Histogram


class GatewayMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """Complements `GatewayView`."""

    #: Users with a session at this gateway.
    users: int
    #: Entries that sessions have added, changed or ended.
    changes: int
    #: Clients that are paused, or get only counts or periodic snapshots.
    slow_readers: int
    #: Changed entries that no replica has acknowledged.
    unacknowledged: int
    #: The share of shards for whose users no `offline` is certain.
    uncertain_share: float
    #: From a change's stamp to its frame for subscribers, by the zone of the change.
    delays: dict[ZoneId, Histogram]
    #: The users that the gateway follows although nobody watches them.
    kept_users: int = 0
