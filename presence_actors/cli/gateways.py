"""Which gateway a command talks to, and as whom.

The gateway is that of `--url`, else of ``$PRESENCE_URL``, else one of the cluster that was started
on this machine, as `presence status` finds it. A token is given with `--token`, else signed with
the key of `--key-file`, of ``$PRESENCE_JWT_KEY`` or of that cluster, else it is ``dev:NAME``, which
an open gateway takes.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final
from urllib.parse import quote

import msgspec
import typer

from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError, PresenceError, Unavailable, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.state_folder import StateFolder
    from presence_actors.client import PresenceClient
    from presence_actors.core.scopes import Scope

__all__ = [
    "Gateways",
    "KeyFile",
    "LocalZone",
    "Namespace",
    "Token",
    "Url",
    "connected",
    "find_gateways",
    "find_key",
    "get_topic",
    "minted",
    "read_secret",
    "signing",
]

KEY_VARIABLE: Final = "PRESENCE_JWT_KEY"
URL_VARIABLE: Final = "PRESENCE_URL"
_DEFAULT_URL: Final = "ws://127.0.0.1:4000"
#: How long a command tries to reach a gateway.
_CONNECT_S: Final = 3.0
_OTHERS_MODE: Final = 0o077
_HOUR_MS: Final = 3_600_000

Url = Annotated[
    list[str] | None,
    typer.Option(
        "--url", help=f"A gateway; repeat for several. Default: ${URL_VARIABLE}, else as --zone."
    ),
]
LocalZone = Annotated[
    str | None, typer.Option("--zone", help="A cluster that was started here. Default: a.")
]
Token = Annotated[str | None, typer.Option("--token", help="Who you are; else one is made.")]
KeyFile = Annotated[
    Path | None,
    typer.Option("--key-file", help=f"The gateways' key, to sign tokens. Or ${KEY_VARIABLE}."),
]
Namespace = Annotated[str, typer.Option("--ns", help="The tenant.")]


class Gateways(msgspec.Struct, frozen=True):
    """Gateways of one cluster, and the key that its tokens are signed with, if it is known."""

    urls: list[str]
    key: bytes | None


def find_gateways(
    url: list[str] | None, key_file: Path | None, zone: str | None = None
) -> Gateways:
    """The gateways that the options mean, the environment, or the cluster of this machine.

    Raises:
        UsageError: The zone is named, and none of that name was started here.
        ConfigError: The file of the key cannot be used.
    """
    urls = url or _environment_urls(zone)
    key = find_key(key_file, zone, elsewhere=bool(urls))
    if urls:
        return Gateways(urls, key)
    state = _remembered(zone).read()
    if state is None:
        return Gateways([_DEFAULT_URL], key)
    return Gateways(state.gateway_urls() or _asked_urls(state.config.zone), key)


def find_key(key_file: Path | None, zone: str | None, *, elsewhere: bool = False) -> bytes | None:
    """The key that tokens are signed with: as given, else that of the cluster of this machine.

    Args:
        key_file: Where it is, if that is said.
        zone: The name of the cluster, if that is said.
        elsewhere: Whether the gateways were named: only a zone that is named, too, has their key.

    Raises:
        UsageError: As `find_gateways`.
        ConfigError: As `find_gateways`.
    """
    key = _given_key(key_file)
    if key is not None or (zone is None and (elsewhere or _environment_urls(zone))):
        return key
    return _remembered(zone).read_client_key()


def _environment_urls(zone: str | None) -> list[str]:
    """The gateways of the environment, unless a cluster of this machine is named."""
    return os.environ.get(URL_VARIABLE, "").split() if zone is None else []


def _remembered(zone: str | None) -> StateFolder:
    """The folder that remembers a cluster of this machine.

    Raises:
        UsageError: It is named, and there is none.
    """
    from presence_actors.actors.state_folder import StateFolder, command_for
    from presence_actors.cli.cluster import state_dir_of

    folder = StateFolder(state_dir_of(zone or ClusterConfig().zone))
    if zone is not None and folder.read() is None:
        raise UsageError(
            f"no cluster {zone} is running here", remedy=f"start it: {command_for(zone, 'up')}"
        )
    return folder


def _asked_urls(zone: str) -> list[str]:
    """The URLs by the cluster itself: its Ray may have gateways on other machines."""
    from presence_actors.actors.cluster import Cluster
    from presence_actors.cli.cluster import state_dir_of

    cluster = Cluster.attach(zone, state_dir=state_dir_of(zone))
    try:
        return cluster.gateway_urls
    finally:
        cluster.disconnect()


def minted(
    user: str,
    key: bytes | None,
    namespace: str,
    *,
    ttl_ms: int = _HOUR_MS,
    scopes: Sequence[Scope] = (),
) -> str:
    """A token for a user."""
    from presence_actors.edge.auth.tokens import mint

    return mint(user, key=key, ttl_ms=ttl_ms, namespace=namespace, scopes=scopes)


def signing(user: str, key: bytes | None, namespace: str) -> Callable[[], str]:
    """Makes tokens for a user as long as a command runs; raises at once if none can be made."""
    make = partial(minted, user, key, namespace)
    make()
    return make


def _given_key(key_file: Path | None) -> bytes | None:
    if key_file is not None:
        return read_secret(key_file, "key-file")
    return os.environ.get(KEY_VARIABLE, "").strip().encode() or None


def read_secret(path: Path, option: str) -> bytes:
    """A secret from a file that only its owner can read.

    Raises:
        ConfigError: Others can read it.
        UsageError: It cannot be read.
    """
    try:
        if path.stat().st_mode & _OTHERS_MODE:
            raise ConfigError(option, str(path), f"can be read by others; run: chmod 600 {path}")
        return path.read_bytes().strip()
    except OSError as error:
        raise UsageError(f"--{option} {path} cannot be read ({error.strerror})") from error


@asynccontextmanager
async def connected(
    urls: list[str],
    bearer: str | Callable[[], str],
    *,
    device: str = "cli",
    status: str = "online",
) -> AsyncIterator[PresenceClient]:
    """A client that is connected to one of the gateways.

    Raises:
        PresenceError: None of them answers.
    """
    from presence_actors.client import connect

    client = connect(urls, bearer, device=device, status=status, timeout_s=_CONNECT_S)
    try:
        await client.open()
    except Unavailable as error:
        raise _no_gateway(urls, error.what) from error
    try:
        yield client
    finally:
        await client.close()


async def get_topic(url: str, room: str, bearer: str | None, *, page: str | None) -> bytes:
    """A page of who is in a room, over HTTP.

    Raises:
        PresenceError: The gateway does not answer, or refuses.
    """
    import aiohttp
    import yarl

    from presence_actors.client.connector import gateway_url
    from presence_actors.wire.native import FrameRefused, room_topic

    try:
        topic = room_topic(room)
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused
    socket = yarl.URL(gateway_url(url))
    http_scheme = "https" if socket.scheme == "wss" else "http"
    # A name may have any character: as it is, some would end it, and others mean something else.
    path = f"/v1/topics/{quote(topic, safe='')}"
    address = socket.with_scheme(http_scheme).with_path(path, encoded=True)
    headers = {} if bearer is None else {"Authorization": f"Bearer {bearer}"}
    timeout = aiohttp.ClientTimeout(total=_CONNECT_S)
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout) as http,
            http.get(
                address,
                headers=headers,
                params={} if page is None else {"page": page},
            ) as response,
        ):
            body = await response.read()
    except (aiohttp.ClientError, OSError, TimeoutError) as error:
        raise _no_gateway([url], str(error) or "no answer in time") from error
    if response.status != 200:  # noqa: PLR2004  # OK
        raise _http_error(url, response.status, body)
    return body


def _http_error(url: str, status: int, body: bytes) -> PresenceError:
    try:
        words = str(json.loads(body)["message"])
    except (ValueError, KeyError, TypeError):
        words = f"HTTP {status}"
    text = f"{url}: {words}"
    return UsageError(text) if status in (400, 401, 403) else PresenceError(text)


def _no_gateway(urls: list[str], reason: str) -> PresenceError:
    return PresenceError(
        f"no gateway answers at {', '.join(urls)} ({reason}); start one with: presence up"
    )
