"""The zone of `presence serve` in a test's own event loop, where the test can look into it."""

from msgspec.structs import replace

from presence_actors.actors.one_process import OneProcessZone
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import AbuseLimits, ClusterConfig, Knobs

#: Leases and grace periods short enough for a test to wait for.
QUICK = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=3_000,
    grace_connection_ms=3_000,
    grace_gateway_ms=4_000,
    reconnect_jitter_ms=500,
    reconnect_ms_max=2_000,
)


class QuickZone(OneProcessZone):
    """A node has all shards by default. Any token opens all. `webhook` is a URL and a key."""

    def __init__(
        self,
        *,
        nodes=2,
        replicas=None,
        knobs=QUICK,
        limits=None,
        abuse=None,
        token_key=None,
        allowed_origins=(),
        webhook=("",),
    ):
        config = ClusterConfig(
            nodes=nodes,
            replicas=replicas or nodes,
            shards=4,
            port=0,
            metrics_port=None,
            knobs=knobs,
            limits=abuse or AbuseLimits(),
            webhook=webhook[0],
            dev=not token_key,
            open=bool(token_key),
        )
        settings = Settings(
            config=config,
            link_secret=Secret(b"the secret of a zone in one test"),
            token_key=token_key and Secret(token_key),
            allowed_origins=tuple(allowed_origins),
            webhook_keys=tuple(map(Secret, webhook[1:])),
        )
        self._errors = []
        super().__init__(settings, on_broken=self._errors.append, limits=limits)

    async def __aexit__(self, *_):
        await super().__aexit__()
        if self._errors:
            raise self._errors[0]

    gateway_urls = OneProcessZone.urls

    @property
    def drivers(self):
        return [gateway._driver for gateway in self.gateways]

    @property
    def machines(self):
        return [gateway._machine for gateway in self.gateways]

    def advertise(self, urls):
        """Set the URLs that the gateways tell their clients, like `--public-url`."""
        old = self._supervision.directory
        gateways = tuple(replace(one, url=url) for one, url in zip(old.gateways, urls, strict=True))
        self._supervision.recover(replace(old, version=old.version + 1, gateways=gateways))
        self._publish()
