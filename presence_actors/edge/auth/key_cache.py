"""Keeps the public keys of a file or an address in memory, and loads them in the background."""

import asyncio
import contextlib
import logging
import time
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import aiohttp
import msgspec

from presence_actors.edge.auth.keys import PUBLIC_KEY_RULE, Key, public_keys
from presence_actors.errors import ConfigError
from presence_actors.runtime.http_proxy import via_proxy
from presence_actors.runtime.tcp import is_loopback

_log = logging.getLogger(__name__)

#: The least time between two loads, whatever tokens arrive. A file is read that often.
_PAUSE_S: Final = 30
#: The time between two loads of an address that answers. A removed key is accepted that long.
_REFRESH_S: Final = 300
_LOAD_S_MAX: Final = 10
#: How long the start of a gateway waits for the first load.
_START_S_MAX: Final = 1
_DOCUMENT_BYTES_MAX: Final = 256 * 1024


class _Discovery(msgspec.Struct):
    """The metadata of an OpenID provider, as at ``/.well-known/openid-configuration``."""

    jwks_uri: str
    issuer: str = ""


def is_address(source: str) -> bool:
    """Return whether a source of keys is an address, and not a file."""
    return "://" in source


class KeyCache:
    """The last keys that were loaded from a source. A failed load changes nothing.

    Args:
        setting: The name of the source in errors and in the log.
        source: A file, or an address with https. Loopback may use http. An address may also have
            a discovery document, which names the address of the keys.

    Raises:
        ConfigError: The address is invalid.
    """

    def __init__(self, setting: str, source: str) -> None:
        if is_address(source) and not _is_protected(source):
            raise ConfigError(
                setting, source, "must be a file, or an https address without user and password"
            )
        self._setting = setting
        self._source = source
        self._keys: list[Key] = []
        #: Why the last load has brought no keys.
        self._failure = "it has not answered yet"
        #: The issuer that the source's discovery document names; empty without one.
        self.issuer = ""
        #: When the last load began, in seconds since 1970. Set by a successful load, and cleared
        #: at the end of the pause after it.
        self._fresh_as_of: float | None = None
        #: Set by a token with an unknown key; cleared by the next load.
        self._wanted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def check_file(self) -> None:
        """Raise `ConfigError` if the source is a file without usable keys. This blocks."""
        if is_address(self._source):
            return
        try:
            keys = public_keys(self._read())
        except (OSError, ValueError) as error:
            raise ConfigError(self._setting, self._source, f"cannot be used: {error}") from error
        if not keys:
            raise ConfigError(
                self._setting, self._source, f"must have a signing key: {PUBLIC_KEY_RULE}"
            )

    async def start(self) -> None:
        """Start loading, and wait briefly for the first keys."""
        first = asyncio.create_task(self._load_and_log())
        self._task = asyncio.create_task(self._reload(first))
        await asyncio.wait([first], timeout=_START_S_MAX)

    async def stop(self) -> None:
        """Stop loading."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def matching(self, kid: str | None) -> list[Key]:
        """Return the keys that a token's `kid` may mean. A missing `kid` matches on either side."""
        return [key for key in self._keys if kid is None or key.kid in (kid, None)]

    def request_load(self, issued: float) -> bool:
        """Ask for a load, for a token without a matching key. Return whether it may bring the key.

        It cannot if the keys are fresh and newer than the token, which was `issued` at this time.
        """
        if self._fresh_as_of is not None and issued <= self._fresh_as_of:
            return False
        self._wanted.set()
        return True

    def why_empty(self) -> str | None:
        """Return why there are no keys, or None if there are some."""
        if self._keys:
            return None
        return f"no keys from --{self._setting.replace('_', '-')}: {self._failure}"

    async def load(self) -> bool:
        """Load the keys once. Return whether the source had a set of keys, even an empty one."""
        began = time.time()
        try:
            async with asyncio.timeout(_LOAD_S_MAX):
                keys = await asyncio.to_thread(public_keys, await self._document())
        except TimeoutError:
            self._failure = f"no answer within {_LOAD_S_MAX} s"
            return False
        except (aiohttp.ClientError, OSError, ValueError) as error:
            self._failure = str(error) or type(error).__name__
            return False
        self._failure = "" if keys else f"it has no signing key ({PUBLIC_KEY_RULE})"
        self._keys, self._fresh_as_of = keys, began
        self._wanted.clear()
        return True

    async def _reload(self, first: asyncio.Task[bool]) -> None:
        loaded = await first
        while True:
            await asyncio.sleep(_PAUSE_S)
            self._fresh_as_of = None
            if loaded and is_address(self._source):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_REFRESH_S - _PAUSE_S):
                        await self._wanted.wait()
            loaded = await self._load_and_log()

    async def _load_and_log(self) -> bool:
        loaded = await self.load()
        if not loaded:
            _log.warning("KeysNotLoaded setting=%s reason=%r", self._setting, self._failure)
        elif not self._keys:
            _log.warning("NoUsableKeys setting=%s", self._setting)
        return loaded

    async def _document(self) -> bytes:
        if not is_address(self._source):
            return await asyncio.to_thread(self._read)
        document = await self._fetch(self._source)
        try:
            discovery = msgspec.json.decode(document, type=_Discovery)
        except msgspec.DecodeError, UnicodeError, RecursionError:
            return document
        address, self.issuer = discovery.jwks_uri, discovery.issuer
        schemes = ("https", urlsplit(self._source).scheme)
        if not _is_protected(address) or urlsplit(address).scheme not in schemes:
            raise ValueError("its jwks_uri must be an https address without user and password")
        return await self._fetch(address)

    def _read(self) -> bytes:
        with Path(self._source).open("rb") as file:
            return _bounded(file.read(_DOCUMENT_BYTES_MAX + 1))

    async def _fetch(self, address: str) -> bytes:
        # A redirect could leave https, and a compressed body could grow without bound.
        async with (
            aiohttp.ClientSession(auto_decompress=False, middlewares=[via_proxy]) as session,
            session.get(
                address, allow_redirects=False, headers={"Accept-Encoding": "identity"}
            ) as response,
        ):
            if response.status != HTTPStatus.OK:
                raise ValueError(f"HTTP {response.status}")
            document = b""
            async for chunk in response.content.iter_any():
                document = _bounded(document + chunk)
            return document


def _bounded(document: bytes) -> bytes:
    if len(document) > _DOCUMENT_BYTES_MAX:
        raise ValueError(f"it has more than {_DOCUMENT_BYTES_MAX} bytes")
    return document


def _is_protected(address: str) -> bool:
    try:
        parts = urlsplit(address)
    except ValueError:
        return False
    if not parts.hostname or "@" in parts.netloc:
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))
