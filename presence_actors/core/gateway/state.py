"""The context of a gateway, with the tables that its clients and its HTTP API both work on."""

from collections.abc import Mapping

from presence_actors.config import AbuseLimits, Knobs
from presence_actors.core.contract import Rng
from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.gateway.access.quotas import UserQuotas
from presence_actors.core.gateway.access.refusal_log import RefusalLog
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.sessions.registry import SessionRegistry
from presence_actors.core.gateway.sessions.session import SessionTable
from presence_actors.core.gateway.topics.groups import Groups
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.shard import PendingAcks
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.limits import GRACE_ATTEMPTS_MAX


class GatewayState(Context):
    """The one object that every handler gets. The tables in it see it only as a `Context`."""

    def __init__(  # noqa: PLR0913  # the configuration of a gateway
        self,
        node: NodeId,
        knobs: Knobs,
        now: Now,
        *,
        shards: int,
        replicas: int,
        rng: Rng,
        host: str,
        ended: WallMs | None,
        own_worker: NodeName | None,
        limits: AbuseLimits,
        home_key: bytes,
    ) -> None:
        super().__init__(node, knobs, now, ended)
        self.rng = rng
        #: The zone's secret for the numbers of homes, of up to 32 bytes.
        self.home_key = home_key
        #: The URL of each gateway of the zone, sorted by name.
        self.urls: dict[NodeName, str] = {}
        #: The same as `welcome` lists them.
        self.listed_urls: list[str] = []
        self.upstreams = Upstreams(
            self, host=host, shards=shards, replicas=replicas, own_worker=own_worker
        )
        self.pending_acks = PendingAcks()
        self.subscriptions = Subscriptions(self, self.upstreams)
        self.groups = Groups(self, self.upstreams, self.subscriptions)
        self.revocations = Revocations(self, self.upstreams, self.subscriptions.markers)
        self.refusal_log = RefusalLog(self, self.subscriptions.markers)
        self.quotas = UserQuotas(self, limits)
        #: Handlers look sessions up in this table, and change them through `registry`.
        self.sessions = SessionTable(node)
        self.registry = SessionRegistry(
            self, self.sessions, self.upstreams, self.subscriptions, self.revocations
        )

    def note_urls(self, urls: Mapping[NodeName, str]) -> None:
        """Record the URLs of the zone's gateways. Behind a proxy, many are equal."""
        self.urls = dict(sorted(urls.items()))
        self.listed_urls = list(dict.fromkeys(self.urls.values()))
        if len(self.listed_urls) > GRACE_ATTEMPTS_MAX:
            self.listed_urls.sort(key=lambda _: self.rng.random())

    def note_closed(self, *, is_busy: bool) -> None:
        """Record that no client can get in here at present."""
        self.returns.keep_out(
            self.now, is_closed=True, has_own=bool(self.sessions), is_busy=is_busy
        )
