"""Waits for a cluster to start and to join other zones, by polling its actors and gateways."""

import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final

from presence_actors.actors.directory import Description, seats_of
from presence_actors.config import ClusterConfig, parse_address
from presence_actors.errors import Unavailable, UsageError
from presence_actors.links.connection import SeedInfo

Progress = Callable[[str], None]
"""A callback that receives a short description of what a start is waiting for."""

#: Time limits for a start that includes Ray, and for starting the actors on a running Ray.
START_SECONDS: Final = 180.0
READY_SECONDS: Final = 90.0
_POLL_SECONDS: Final = 0.1
#: A start error that lasts this long counts as permanent, e.g. another program has the port.
_START_ERROR_SECONDS: Final = 3.0
#: How long a start waits for the zones that it joins, after its own actors are ready.
_CONTACT_SECONDS: Final = 5.0
#: Permanent refusals. Any other failure, such as a closed port or a timeout, may be temporary.
_FINAL_CODES: Final = frozenset(
    {
        "version",
        "cluster",
        "shards",
        "horizon",
        "proof",
        "self",
        "zone",
        "role",
        "tls",
        "certificate",
    }
)
#: These count only after that wait, since the link to a lost zone of this name must first time out.
_LASTING_CODES: Final = frozenset({"namesake"})
#: Ignores proxies set in the environment: the gateways are on the local network.
_direct: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_until_ready(
    config: ClusterConfig,
    describe: Callable[[], Sequence[Description]],
    progress: Progress,
    *,
    timeout_s: float,
    lacking: Callable[[], list[str]] = list,
    is_closed: Callable[[], bool] = bool,
) -> None:
    """Wait until all actors are ready, then wait briefly for links to the joined zones.

    `lacking` names the gateways that lack a shard, since these may pass `/readyz`.
    `is_closed` says that shards lack a file which cannot be read. If that lasts, the wait ends
    without an error, since the commands that mend it need a running cluster.

    Raises:
        Unavailable: An actor is not ready within `timeout_s`.
        UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
    """
    _wait_for_actors(config, describe, progress, lacking, is_closed, timeout_s=timeout_s)
    deadline = time.monotonic() + _CONTACT_SECONDS
    while time.monotonic() < deadline:
        contact = Contact(config, describe())
        contact.require_not_refused()
        missing = contact.missing()
        if not missing:
            return
        progress(", ".join(missing))
        time.sleep(_POLL_SECONDS)
    Contact(config, describe()).require_not_refused(_LASTING_CODES)


def _wait_for_actors(
    config: ClusterConfig,
    describe: Callable[[], Sequence[Description]],
    progress: Progress,
    lacking: Callable[[], list[str]],
    is_closed: Callable[[], bool],
    *,
    timeout_s: float,
) -> None:
    deadline = time.monotonic() + timeout_s
    failing_since: dict[str, float] = {}
    open_at = time.monotonic()
    while True:
        described = describe()
        Contact(config, described).require_not_refused()
        waiting = not_ready(config, described) or lacking()
        now = time.monotonic()
        all_listen = sum(one.link_address is not None for one in described) >= len(seats_of(config))
        if not (all_listen and is_closed()):
            open_at = now
            if not waiting:
                return
        elif now - open_at > _CONTACT_SECONDS:  # Until then, another zone may send the records.
            return
        progress(", ".join(waiting) or "records")
        for actor in described:
            if actor.trouble is None:
                failing_since.pop(actor.name, None)
            elif now - failing_since.setdefault(actor.name, now) > _START_ERROR_SECONDS:
                raise UsageError(f"{actor.name} cannot start: {actor.trouble}")
        if now > deadline:
            raise Unavailable(
                what=f"not ready in time (increase --timeout): {', '.join(waiting)}",
                where=f"cluster {config.zone}",
            )
        time.sleep(_POLL_SECONDS)


def not_ready(config: ClusterConfig, described: Sequence[Description]) -> list[str]:
    """Return the actors that are not listening yet, and the gateways that fail `/readyz`."""
    by_name = {actor.name: actor for actor in described}
    waiting: list[str] = []
    for seat in seats_of(config):
        actor = by_name.get(seat.node_name)
        listens = actor is not None and actor.link_address is not None
        url = actor.url if actor is not None else None
        serves = seat.role == "worker" or (url is not None and _is_ready(url))
        if not listens or not serves:
            waiting.append(seat.actor_name)
    return waiting


def _is_ready(url: str) -> bool:
    http = "http" + url.removeprefix("ws")
    try:
        with _direct.open(f"{http}/readyz", timeout=1) as answer:
            return bool(answer.status == HTTPStatus.OK)
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except OSError:
        return False


class Contact:
    """Combines the workers' reports on the addresses to join. One open link is enough."""

    def __init__(self, config: ClusterConfig, described: Sequence[Description]) -> None:
        self._addresses = [parse_address("join", text) for text in config.join]
        self._seeds: dict[tuple[str, int], list[SeedInfo]] = {one: [] for one in self._addresses}
        for actor in described:
            for seed in actor.seeds:
                self._seeds.setdefault(seed.address, []).append(seed)

    def missing(self) -> dict[str, str]:
        """Return the addresses that no worker has a link to, each with the reason."""
        missing: dict[str, str] = {}
        for (host, port), seeds in self._seeds.items():
            address = f"{host}:{port}"
            if not any(seed.open for seed in seeds):
                reason = next((seed.trouble for seed in seeds if seed.trouble), "no answer")
                missing[address] = reason.removeprefix(f"{address}: ")
        return missing

    def require_not_refused(self, codes: frozenset[str] = _FINAL_CODES) -> None:
        """Check that no joined zone has permanently refused this one.

        Raises:
            UsageError: A zone has refused. The message includes its reason.
        """
        for (host, port), seeds in self._seeds.items():
            for seed in seeds:
                if not seed.open and seed.code in codes:
                    raise UsageError(f"cannot join {host}:{port}: {seed.trouble}")
