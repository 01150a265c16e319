"""Selects the gateway that a command connects to, and the token that it uses.

The gateway comes from `--url`, ``$PRESENCE_URL`` or the cluster started on this machine, in that
order. Without `--token`, a token is signed with the key from `--key-file`, ``$PRESENCE_JWT_KEY`` or
that cluster, in that order. Without a key the token is ``dev:NAME``, for development mode.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final
from urllib.parse import quote, urlencode

import msgspec
import typer

from presence_actors.cli.cluster_access import attached_to, state_folder_of
from presence_actors.cli.options.config_file import configured_zone
from presence_actors.cli.options.table import read_secret
from presence_actors.core.grants import Scope
from presence_actors.errors import PresenceError, Unavailable, UsageError
from presence_actors.runtime.http_proxy import bypass_proxy

if TYPE_CHECKING:
    from presence_actors.actors.local.state_folder import StateFolder
    from presence_actors.client import PresenceClient

KEY_VARIABLE: Final = "PRESENCE_JWT_KEY"
URL_VARIABLE: Final = "PRESENCE_URL"
_DEFAULT_URL: Final = "ws://127.0.0.1:4000"
#: How long a command tries to reach a gateway.
CONNECT_S: Final = 3.0
#: How long a command waits for a gateway that asks other processes in turn.
_ANSWER_S: Final = 5.0

Url = Annotated[
    list[str] | None,
    typer.Option(
        "--url",
        description=f"Gateway URL; repeatable. Default: ${URL_VARIABLE}, or those of --zone.",
    ),
]
LocalZone = Annotated[
    str | None, typer.Option("--zone", description="A zone started on this machine. Default: a.")
]
Token = Annotated[
    str | None, typer.Option("--token", description="Client token. Default: a new one.")
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        "--key-file",
        description=f"File with the secret or private key that signs. Or set ${KEY_VARIABLE}.",
    ),
]
Namespace = Annotated[str, typer.Option("--ns", description="Namespace (tenant).")]


class Gateways(msgspec.Struct, frozen=True):
    """The gateway URLs of one cluster, and the key of its tokens if available."""

    urls: list[str]
    key: bytes | None


def find_gateways(
    url: list[str] | None, key_file: Path | None, zone: str | None = None
) -> Gateways:
    """Return the gateways from the options, the environment or the local cluster.

    Raises:
        UsageError: `zone` is given, but was not started on this machine.
        ConfigError: The key file cannot be used.
    """
    urls = url or _environment_urls(zone)
    key = find_key(key_file, zone, explicit_urls=bool(urls))
    if urls:
        return Gateways(urls, key)
    state = _state_folder(zone).read()
    if state is None:
        return Gateways([_DEFAULT_URL], key)
    urls = state.gateway_urls() or _query_urls(state.config.zone)
    bypass_proxy(urls)
    return Gateways(urls, key)


def find_key(
    key_file: Path | None, zone: str | None, *, explicit_urls: bool = False
) -> bytes | None:
    """Return the key for signing tokens: the given key, or else that of the local cluster.

    Args:
        key_file: The value of `--key-file`, if given.
        zone: The value of `--zone`, if given.
        explicit_urls: Whether gateway URLs were given. If so, a local cluster's key is used only if
            `zone` is also given.

    Raises:
        UsageError: See `find_gateways`.
        ConfigError: See `find_gateways`.
    """
    key = _given_key(key_file)
    if key is not None or (zone is None and (explicit_urls or _environment_urls(zone))):
        return key
    return _state_folder(zone).read_client_key()


def names_gateways(url: list[str] | None) -> bool:
    """Return whether the options or the environment name gateways, which may be of any cluster."""
    return bool(url or _environment_urls(None))


def _environment_urls(zone: str | None) -> list[str]:
    """Return the gateway URLs from the environment, unless a zone is given."""
    return os.environ.get(URL_VARIABLE, "").split() if zone is None else []


def _state_folder(zone: str | None) -> StateFolder:
    """Return the state folder of `zone`, or of the default zone.

    Raises:
        UsageError: `zone` is given, but was not started on this machine.
    """
    from presence_actors.actors.local.state_folder import command_for

    folder = state_folder_of(zone or configured_zone())
    if zone is not None and folder.read() is None:
        raise UsageError(
            f"no cluster {zone} is running here", remedy=f"start it: {command_for(zone, 'up')}"
        )
    return folder


def _query_urls(zone: str) -> list[str]:
    """Query the cluster for its gateway URLs: an external Ray may span several machines."""
    with attached_to(zone) as cluster:
        return cluster.gateway_urls


def mint_token(user: str, key: bytes | None, namespace: str, scopes: Sequence[Scope] = ()) -> str:
    """Return a token for a user that opens all rooms and users, also at a closed gateway."""
    from msgspec import UNSET

    from presence_actors.signing.names import Prefix
    from presence_actors.signing.tokens import mint

    everything = UNSET if key is None else [Prefix("")]
    return mint(
        user, key=key, namespace=namespace, join=everything, users=everything, scopes=scopes
    )


def token_factory(
    user: str, key: bytes | None, namespace: str, scopes: Sequence[Scope] = ()
) -> Callable[[], str]:
    """Return a function that mints fresh tokens for a user. Raise at once if minting fails."""
    make = partial(mint_token, user, key, namespace, scopes)
    make()
    return make


def _given_key(key_file: Path | None) -> bytes | None:
    from presence_actors.signing.keys import usual_reading

    if key_file is not None:
        return usual_reading(read_secret(key_file, "key-file"))
    return os.environ.get(KEY_VARIABLE, "").strip().encode() or None


@asynccontextmanager
async def connected(
    urls: list[str],
    bearer: str | Callable[[], str],
    *,
    device: str = "cli",
    status: str = "online",
) -> AsyncIterator[PresenceClient]:
    """Yield a client that is connected to one of the gateways.

    Raises:
        PresenceError: No gateway responds.
    """
    from presence_actors.client import connect

    client = connect(urls, bearer, device=device, status=status, timeout_s=CONNECT_S)
    try:
        await client.open()
    except Unavailable as error:
        raise no_gateway(urls, error.what) from error
    try:
        yield client
    finally:
        await client.close()


def get_topic(url: str, room: str, bearer: str | None, *, page: str | None) -> bytes:
    """Fetch one page of a room's entries over HTTP.

    Raises:
        PresenceError: The gateway does not respond, or refuses the request.
    """
    from presence_actors.wire.validation import FrameRefused, room_topic

    try:
        topic = room_topic(room)
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused
    # A room name may contain any character, including those with a special meaning in URLs.
    path = f"/v1/topics/{quote(topic, safe='')}"
    return _get(url, path, {} if page is None else {"page": page}, bearer, CONNECT_S)


def get_from_any(urls: list[str], path: str, query: dict[str, str], bearer: str) -> bytes:
    """Fetch a response from the first gateway that gives one.

    Raises:
        UsageError: A gateway refuses the request.
        PresenceError: No gateway can answer. The error is that of the last.
    """
    for url in urls[:-1]:
        try:
            return _get(url, path, query, bearer, _ANSWER_S)
        except UsageError:
            raise
        except PresenceError:
            continue
    return _get(urls[-1], path, query, bearer, _ANSWER_S)


def _get(url: str, path: str, query: dict[str, str], bearer: str | None, wait_s: float) -> bytes:
    from presence_actors.runtime.gateway_urls import get

    try:
        status, body = get(url, f"{path}?{urlencode(query)}", bearer, silence_s=wait_s)
    except OSError as error:
        raise no_gateway([url], str(error)) from error
    except ValueError as error:
        raise UsageError("the token or a name has a character that HTTP cannot carry") from error
    if status != 200:  # noqa: PLR2004  # OK
        raise _http_error(url, status, body)
    return body


def _http_error(url: str, status: int, body: bytes) -> PresenceError:
    try:
        message = str(json.loads(body)["message"])
    except ValueError, KeyError, TypeError:
        message = f"HTTP {status}"
    text = f"{url}: {message}"
    return UsageError(text) if status in (400, 401, 403) else PresenceError(text)


def no_gateway(urls: list[str], reason: str) -> PresenceError:
    """Return the error for gateways that do not answer."""
    return PresenceError(
        f"no gateway answers at {', '.join(urls)} ({reason}); start one with: presence serve --dev"
    )
