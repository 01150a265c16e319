"""Waits for a cluster to start, by polling the actors' descriptions and the gateways."""

import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final

from presence_actors.actors.directory import Description, seats_of
from presence_actors.actors.zone_join import Contact
from presence_actors.config import ClusterConfig
from presence_actors.errors import Unavailable, UsageError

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


def wait_until_ready(
    config: ClusterConfig,
    describe: Callable[[], Sequence[Description]],
    progress: Progress,
    *,
    timeout_s: float,
) -> None:
    """Wait until all actors are ready, then wait briefly for links to the joined zones.

    Raises:
        Unavailable: An actor is not ready within `timeout_s`.
        UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
    """
    _wait_for_actors(config, describe, progress, timeout_s=timeout_s)
    deadline = time.monotonic() + _CONTACT_SECONDS
    while time.monotonic() < deadline:
        contact = Contact(config, describe())
        contact.require_not_refused()
        missing = contact.missing()
        if not missing:
            return
        progress(", ".join(missing))
        time.sleep(_POLL_SECONDS)


def _wait_for_actors(
    config: ClusterConfig,
    describe: Callable[[], Sequence[Description]],
    progress: Progress,
    *,
    timeout_s: float,
) -> None:
    deadline = time.monotonic() + timeout_s
    failing_since: dict[str, float] = {}
    while True:
        described = describe()
        Contact(config, described).require_not_refused()
        waiting = not_ready(config, described)
        if not waiting:
            return
        progress(", ".join(waiting))
        now = time.monotonic()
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


#: Ignores proxies set in the environment: the gateways are on the local network.
_direct: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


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
