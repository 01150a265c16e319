"""Whether a cluster has started: what its actors say, and what its gateways answer."""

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
"""Told in a few words what is being waited for."""

#: How long a start may take with its Ray, and how long actors may take on a Ray that runs.
START_SECONDS: Final = 180.0
READY_SECONDS: Final = 90.0
_POLL_SECONDS: Final = 0.1
#: An actor that cannot start for so long will not, e.g. because another program has its port.
_TROUBLE_SECONDS: Final = 3.0
#: How long a start waits for the zones that it joins, once its own actors are there.
_CONTACT_SECONDS: Final = 5.0


def wait_until_ready(
    config: ClusterConfig,
    describe: Callable[[], Sequence[Description]],
    progress: Progress,
    *,
    timeout_s: float,
) -> None:
    """Return once all actors are ready, and the zones to join have been given some time.

    Raises:
        Unavailable: An actor is not ready when the time is up.
        UsageError: An actor cannot start, and says why, or a zone to join refuses this one.
    """
    _wait_for_actors(config, describe, progress, timeout_s=timeout_s)
    deadline = time.monotonic() + _CONTACT_SECONDS
    while time.monotonic() < deadline:
        contact = Contact(config, describe())
        contact.require_welcome()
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
    troubled_since: dict[str, float] = {}
    while True:
        described = describe()
        Contact(config, described).require_welcome()
        waiting = not_ready(config, described)
        if not waiting:
            return
        progress(", ".join(waiting))
        now = time.monotonic()
        for known in described:
            if known.trouble is None:
                troubled_since.pop(known.name, None)
            elif now - troubled_since.setdefault(known.name, now) > _TROUBLE_SECONDS:
                raise UsageError(f"{known.name} cannot start: {known.trouble}")
        if now > deadline:
            raise Unavailable(
                what=f"not ready in time (--timeout gives more): {', '.join(waiting)}",
                where=f"cluster {config.zone}",
            )
        time.sleep(_POLL_SECONDS)


def not_ready(config: ClusterConfig, described: Sequence[Description]) -> list[str]:
    """The actors that do not listen yet, and the gateways that do not say that they are ready."""
    by_name = {known.name: known for known in described}
    waiting: list[str] = []
    for seat in seats_of(config):
        known = by_name.get(seat.node_name)
        listens = known is not None and known.link_address is not None
        url = known.url if known is not None else None
        serves = seat.role == "worker" or (url is not None and _is_ready(url))
        if not listens or not serves:
            waiting.append(seat.actor_name)
    return waiting


#: Gateways are near: a proxy that the environment names does not know them.
_direct: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def _is_ready(url: str) -> bool:
    http = "http" + url.removeprefix("ws")
    try:
        with _direct.open(f"{http}/readyz", timeout=1) as answer:
            return bool(answer.status == HTTPStatus.OK)
    except (urllib.error.URLError, OSError):
        return False
