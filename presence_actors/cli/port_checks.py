"""Connects to a cluster's own ports for `presence doctor`. Sends no token, so no user signs in."""

import asyncio
import base64
import hashlib
import http.client
import secrets
import socket
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import psutil

from presence_actors.actors.directory import Inspection
from presence_actors.actors.health.ray_contact import ray_answers
from presence_actors.actors.health.survey import Survey, seat_of
from presence_actors.cli.checks import Check, Level
from presence_actors.cli.survey_client import connection_to
from presence_actors.core.views import GatewayView
from presence_actors.edge.auth.origins import is_loopback
from presence_actors.runtime.http_proxy import bypass_proxy
from presence_actors.wire.native import SUBPROTOCOL

__all__ = ["check_ports", "check_socket"]

_TIMEOUT_SECONDS: Final = 3.0
_THREADS: Final = 32
#: RFC 6455, section 1.3.
_ACCEPT_SUFFIX: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_NETWORK: Final = "check the firewall between this machine and that one"

Probe = Callable[[], Check]


def check_ports(survey: Survey, urls: Sequence[str] = ()) -> list[Check]:
    """Check all ports at once. With `urls`, the cluster's private addresses are left alone."""
    answers = survey.answers()
    direct = {one.description.url for one in answers.values()}
    entries = [entry for entry in survey.directory.gateways if entry.name in answers]
    # A draining gateway refuses on purpose, but a URL that it shares must work.
    public = [
        one.url for one in entries if one.url not in direct and not _drains(answers[one.name])
    ]
    probes: list[Probe] = [partial(check_socket, url) for url in dict.fromkeys([*urls, *public])]
    if not urls:
        probes += _private_probes(survey)
    with ThreadPoolExecutor(_THREADS) as threads:
        checks = list(threads.map(lambda probe: probe(), probes))
    for url in dict.fromkeys(public):
        if url.startswith("ws://") and not is_loopback(urlsplit(url).hostname or ""):
            text = f"clients send their tokens to {url} without TLS; use a proxy and wss://"
            checks.append(Check("ports", Level.WARNING, text))
    return [*checks, *_ray_tokens(survey)]


def check_socket(url: str, name: str = "the public URL") -> Check:
    """Open a WebSocket, and close it before `hello`."""
    key = base64.b64encode(secrets.token_bytes(16))
    accept = base64.b64encode(hashlib.sha1(key + _ACCEPT_SUFFIX, usedforsecurity=False).digest())
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": key.decode(),
        "Sec-WebSocket-Protocol": SUBPROTOCOL,
    }
    response = _get(url, "/ws", headers)
    if isinstance(response, str):
        return _failure(f"{name} cannot be reached at {url} ({response}); {_NETWORK}")
    if response.status == http.client.SERVICE_UNAVAILABLE:
        return _failure(f"{name} refuses clients at {url}; see presence status")
    if response.getheader("Sec-WebSocket-Accept") != accept.decode():
        return _failure(
            f"{name} answers a WebSocket handshake at {url} with status {response.status}; check "
            "--public-url, and that a proxy passes on the headers Upgrade and Connection"
        )
    return Check("ports", Level.OK, f"{name} accepts WebSockets at {url}")


def _private_probes(survey: Survey) -> Iterator[Probe]:
    """Yield a probe for each address of the processes, except loopback on other machines."""
    own = {one.address for addresses in psutil.net_if_addrs().values() for one in addresses}
    ray_addresses: dict[str, None] = {}
    for seat, inspection in survey.answers().items():
        described, name = inspection.description, seat_of(seat).actor_name
        bypass_proxy(filter(None, (described.url, described.metrics_url)))
        is_here = described.host in own or is_loopback(described.host)
        reaches = partial(_is_reachable, is_here=is_here)
        if described.url and reaches(urlsplit(described.url).hostname):
            if _drains(inspection):
                yield partial(Check, "ports", Level.OK, f"{name} is drained, and takes no clients")
            else:
                yield partial(check_socket, described.url, name)
        if described.metrics_url and reaches(urlsplit(described.metrics_url).hostname):
            yield partial(_check_metrics, described.metrics_url, name)
        if described.role == "worker" and (link := described.link_address) and reaches(link[0]):
            yield partial(_check_link, link, name)
        address = inspection.signals.ray_address if inspection.signals else ""
        if address and reaches(address.rpartition(":")[0]):
            ray_addresses[address] = None
    yield from (partial(_check_ray, address) for address in ray_addresses)


def _is_reachable(host: str | None, *, is_here: bool) -> bool:
    return is_here or not is_loopback(host or "")


def _drains(inspection: Inspection) -> bool:
    return isinstance(inspection.view, GatewayView) and inspection.view.draining is not None


def _check_metrics(url: str, name: str) -> Check:
    response = _get(url, "", {})
    if isinstance(response, str):
        return _failure(
            f"the metrics of {name} cannot be reached at {url} ({response}); {_NETWORK}"
        )
    if response.status not in (http.client.OK, http.client.UNAUTHORIZED):
        return _failure(f"{url} answers with status {response.status}; see the log of {name}")
    return Check("ports", Level.OK, f"{name} serves metrics at {url}")


def _check_link(address: tuple[str, int], name: str) -> Check:
    where = f"{address[0]}:{address[1]}"
    try:
        socket.create_connection(address, _TIMEOUT_SECONDS).close()
    except OSError as error:
        # Only the cluster's machines and other zones need this port.
        text = f"the links of {name} cannot be reached at {where} ({_reason(error)}); {_NETWORK}"
        return Check("ports", Level.WARNING, text)
    return Check("ports", Level.OK, f"{name} listens for peer links at {where}")


def _check_ray(address: str) -> Check:
    if asyncio.run(ray_answers(address, timeout_s=_TIMEOUT_SECONDS)):
        return Check("ports", Level.OK, f"Ray's control service answers at {address}")
    text = (
        f"Ray's control service cannot be reached at {address}, so most commands fail; {_NETWORK}"
    )
    return Check("ports", Level.WARNING, text)


def _ray_tokens(survey: Survey) -> Iterator[Check]:
    signals = (one.signals for one in survey.answers().values() if one.signals)
    for address, has_token in sorted({(one.ray_address, one.ray_has_token) for one in signals}):
        if has_token:
            yield Check("ports", Level.OK, "Ray's ports need a token")
        elif address:
            is_local = is_loopback(address.rpartition(":")[0])
            yield Check(
                "ports",
                Level.WARNING if is_local else Level.FAILURE,
                f"Ray needs no token, so any program that reaches {address} can run code and read "
                "all secrets; start Ray with RAY_AUTH_MODE=token",
            )


def _get(url: str, suffix: str, headers: dict[str, str]) -> http.client.HTTPResponse | str:
    """Return the closed response to a request, or why there is none. Follows no redirect."""
    connection, path = connection_to(url, timeout_s=_TIMEOUT_SECONDS)
    try:
        connection.request("GET", path + suffix, headers=headers)
        with connection.getresponse() as response:
            return response
    except (OSError, ValueError, http.client.HTTPException) as error:
        return _reason(error)
    finally:
        connection.close()


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)


def _failure(text: str) -> Check:
    return Check("ports", Level.FAILURE, text)
