"""Checks the Origin, Host and Authorization headers, without the libraries that JWTs need.

A browser sends the page's origin with every WebSocket request and scripts cannot change it, so a
comparison prevents cross-site WebSocket hijacking. A gateway without a key trusts every client that
reaches it, so it also requires a loopback name in the Host header. That prevents DNS rebinding: a
page rebound to 127.0.0.1 still sends its own host name. A proxy may send a loopback name for any
client, so the addresses that it reports must be loopback too.
"""

import functools
import hmac
import ipaddress
import re
import unicodedata
from collections.abc import Collection, Iterable, Mapping
from typing import Final
from urllib.parse import urlsplit

from presence_actors.errors import ConfigError
from presence_actors.runtime.tcp import is_loopback

#: The size of the caches below. The same few addresses and names recur.
_CACHED_MAX: Final = 1_024
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
#: The clients in a header `Forwarded` (RFC 7239).
_FORWARDED_CLIENT: Final = re.compile(r'\bfor="?([^",;\s]+)', re.IGNORECASE)
#: Admits every origin, also `file://` and `null`. Any site can make a frame that sends `null`.
_ANY: Final = "*"
#: A pattern has one `*`, in the first label of its host.
_PATTERN: Final = re.compile(
    r"https?://[a-z0-9_-]*\*[a-z0-9_-]*\.([a-z0-9_.-]*[a-z][a-z0-9-]*)(:\d+)?"
)
_ORIGIN: Final = re.compile(r"(?!wss?:|file:|ftp:)[a-z][a-z0-9+.-]*://[^\s/\\?#@*,;$%\"'<>{}]+")


@functools.lru_cache(maxsize=_CACHED_MAX)
def is_loopback_host(header: str | None) -> bool:
    """Return whether a Host header names a loopback host, with or without a port.

    >>> is_loopback_host("localhost:4000"), is_loopback_host("[::1]:4000")
    (True, True)
    >>> is_loopback_host("127.0.0.1.rebind.example"), is_loopback_host(None)
    (False, False)
    """
    if not header or "@" in header or "/" in header:
        return False
    try:
        name = urlsplit(f"//{header}").hostname or ""
    except ValueError:
        return False
    return is_loopback(name) or name.endswith(".localhost")


def is_from_afar(headers: Mapping[str, str]) -> bool:
    """Return whether a proxy reports that a request came from another machine.

    Every entry counts, since a client that forges one only locks itself out.

    >>> is_from_afar({"X-Forwarded-For": "::1"}), is_from_afar({"Forwarded": "for=192.0.2.7"})
    (False, True)
    """
    entries: list[str] = []
    for name, value in headers.items():
        if name.lower() in ("x-forwarded-for", "x-real-ip"):
            entries += value.replace(",", " ").split()
        elif name.lower() == "forwarded":
            entries += _FORWARDED_CLIENT.findall(value)
    return not all(map(_is_local, entries))


def _is_local(entry: str) -> bool:
    if not (address := bare_address(entry) or bare_address(entry.strip("[]"))):
        return entry in ("unix:", "localhost")  # nginx reports a Unix socket as `unix:`.
    found = ipaddress.ip_address(address)
    return (getattr(found, "ipv4_mapped", None) or found).is_loopback


def bare_address(entry: str) -> str:
    """Return an entry's address without the port that some proxies add; empty if invalid."""
    text = entry.strip()
    for candidate in (text, text.rpartition(":")[0].removeprefix("[").removesuffix("]")):
        try:
            return str(ipaddress.ip_address(candidate))
        except ValueError:
            continue
    return ""


def origin_allowed(origin: str | None, *, host: str | None, allowed: Collection[str]) -> bool:
    """Return whether a page of this origin may open a socket.

    A request without an origin is not from a browser, so only its token counts. Otherwise the
    origin must be this server (with either scheme, since a proxy may terminate TLS), or match an
    entry of `allowed`. A default port does not count: React Native sends it, and browsers do not.

    >>> origin_allowed("http://good.example:80", host="h:1", allowed={"http://good.example"})
    True
    >>> origin_allowed("http://good.example.evil", host="h:1", allowed={"http://good.example"})
    False
    """
    if origin is None or origin in allowed or _ANY in allowed:
        return True
    origin = _without_default_port(origin)
    own = () if host is None else (f"http://{host}", f"https://{host}")
    return (
        origin in allowed
        or origin in map(_without_default_port, own)
        or any(_ANY in entry and _expression(entry).fullmatch(origin) for entry in allowed)
    )


def _without_default_port(origin: str) -> str:
    port = _DEFAULT_PORTS.get(origin.partition(":")[0])
    return origin.removesuffix(f":{port}") if port else origin


@functools.lru_cache(maxsize=_CACHED_MAX)
def _expression(pattern: str) -> re.Pattern[str]:
    """Compile a pattern. A `*` that is a whole label stands for several, and any other for less."""
    label = "[a-z0-9_-]{1,63}"
    wildcard = rf"{label}(?:\.{label}){{0,31}}" if "://*." in pattern else label
    return re.compile(wildcard.join(map(re.escape, pattern.split(_ANY))))


def check_origins(origins: Collection[str], *, is_dev: bool) -> frozenset[str]:
    """Return the origins as they are written, and as browsers send them.

    Args:
        origins: Each is like ``https://app.example``, ``capacitor://localhost``,
            ``https://*.app.example``, ``https://shop-*-acme.host.example`` or ``*``.
        is_dev: Whether the service lacks a key, so that only its origin keeps a page out.

    Raises:
        ConfigError: An origin has none of these forms, or would open such a service to strangers.
    """
    allowed = set(origins)
    for origin in origins:
        try:
            if origin != _ANY:
                allowed.add(_pattern(origin) if _ANY in origin else _as_browsers_send(origin))
        except ValueError as error:
            raise ConfigError("allowed_origins", origin, str(error)) from error
        if is_dev and _ANY in origin and not is_loopback_host(origin.partition("://")[2]):
            raise ConfigError(
                "allowed_origins",
                origin,
                "needs a key, such as --jwt-key-file: otherwise anyone with a page there could act "
                "as any user; see CHANGELOG.md#choose-a-key-or-development-mode",
            )
    return frozenset(allowed)


def _pattern(origin: str) -> str:
    """Return a pattern in the form in which browsers send its origins."""
    stand_in = "any-name-at-all"
    pattern = _as_browsers_send(origin.replace(_ANY, stand_in, 1)).replace(stand_in, _ANY)
    found = _PATTERN.fullmatch(pattern)
    # No top-level domain has one owner, and an address has no subdomains.
    if found is None or ("." not in found[1] and found[1] != "localhost"):
        raise ValueError(
            "must have one * in its first label, and a domain after that, as "
            "https://*.app.example and https://pr-*.app.example have"
        )
    return pattern


def _as_browsers_send(origin: str) -> str:
    """Return an origin in ASCII and without a default port (RFC 6454, 6.2)."""
    parts = urlsplit(unicodedata.normalize("NFC", origin))
    host = parts.hostname
    if host and parts.scheme not in _DEFAULT_PORTS and _ORIGIN.fullmatch(origin):
        return origin  # That of an app or an extension, whose host no browser normalises.
    if not host or not _ORIGIN.fullmatch(origin) or origin != origin.lower():
        raise ValueError(
            "must be scheme://host[:port] in lower case and without a path, https://*.DOMAIN for "
            "all subdomains, or * for all pages, also those from files"
        )
    if ":" in host:
        host = f"[{ipaddress.IPv6Address(host)}]"
    elif not host.isascii():
        encoded = host.encode("idna")
        # Python's IDNA 2003 replaces a few letters, such as ß, that browsers keep.
        if encoded.decode("idna") != host:
            raise ValueError("must have its host in the xn-- form, as location.origin shows it")
        host = encoded.decode()
    port = "" if parts.port in (None, _DEFAULT_PORTS[parts.scheme]) else f":{parts.port}"
    return f"{parts.scheme}://{host}{port}"


def bearer(authorization: str | None) -> str | None:
    """Return the bearer token of an Authorization header, or None.

    A name in the token may be UTF-8, as most programs send it, or Latin-1, as `fetch` does.

    >>> bearer("Bearer abc"), bearer("Basic abc")
    ('abc', None)
    """
    if authorization is None:
        return None
    scheme, _, token = authorization.strip().partition(" ")
    if scheme.lower() != "bearer":
        return None
    try:
        token.encode()
    except UnicodeEncodeError:
        token = token.encode(errors="surrogateescape").decode("latin-1")
    return token.strip() or None


def operator_token(keys: Iterable[bytes]) -> str:
    """Derive the operators' token from the cluster secret. During a change it has two parts.

    That secret exists whatever signs users' tokens. The token only reads the state of the cluster,
    and does not reveal the secret.
    """
    return ".".join(hmac.digest(key, b"token of operators", "sha256").hex() for key in keys)


def is_operator(authorization: str | None, keys: Iterable[bytes]) -> bool:
    """Return whether an `Authorization` header has the token of any of these keys."""
    parts = (bearer(authorization) or "").encode(errors="replace").split(b".", 2)
    expected = operator_token(keys).encode().split(b".")
    return any(one and hmac.compare_digest(part, one) for part in parts for one in expected)
