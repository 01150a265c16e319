"""The checks of origins, hosts and addresses that precede the token."""

import pytest

from presence_actors.edge.auth.headers import (
    bearer,
    check_origins,
    is_loopback_host,
    origin_allowed,
)
from presence_actors.errors import ConfigError
from presence_actors.runtime.tcp import is_loopback

HOST = "presence.example:4000"
ALLOWED = frozenset({"https://good.example"})


@pytest.mark.parametrize(
    "origin",
    [None, "https://good.example", "http://presence.example:4000", "https://presence.example:4000"],
)
def test_a_missing_listed_or_own_origin_is_allowed(origin: str | None) -> None:
    """Only browsers send an origin. Behind a proxy, the server's own page may use https."""
    assert origin_allowed(origin, host=HOST, allowed=ALLOWED)


@pytest.mark.parametrize(
    "origin",
    [
        "",
        "null",
        "https://evil.example",
        "http://good.example",
        "https://good.example.evil.example",
        "https://evilgood.example",
        "https://GOOD.example",
        "https://good.example:80",
        "https://good.example:4430",
        "https://good.example/",
        "https://good.example@evil.example",
        "http://presence.example",
        "http://presence.example:4001",
        "ftp://presence.example:4000",
        "http://presence.example:4000.evil.example",
    ],
)
def test_every_other_origin_is_refused(origin: str) -> None:
    """The comparison is exact."""
    assert not origin_allowed(origin, host=HOST, allowed=ALLOWED)


def test_without_a_host_only_the_list_counts() -> None:
    """Without a Host header, no origin counts as the server's own."""
    assert not origin_allowed("http://None", host=None, allowed=ALLOWED)
    assert origin_allowed("https://good.example", host=None, allowed=ALLOWED)


@pytest.mark.parametrize("address", ["127.0.0.1", "127.8.9.10", "::1", "localhost"])
def test_loopback_is_loopback(address: str) -> None:
    """These are reachable from this machine only."""
    assert is_loopback(address)


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "10.0.0.1", "example.org", "", "127.0.0.1.a"])  # noqa: S104
def test_everything_else_is_not_loopback(address: str) -> None:
    """An unrecognised address counts as reachable from outside."""
    assert not is_loopback(address)


@pytest.mark.parametrize(
    "header", ["localhost", "localhost:4000", "127.0.0.1:4000", "[::1]:4000", "app.localhost:1"]
)
def test_a_loopback_host_header_is_recognised(header: str) -> None:
    """The port is optional."""
    assert is_loopback_host(header)


@pytest.mark.parametrize(
    "header",
    [
        None,
        "",
        "rebound.example:4000",
        "localhost.evil.example",
        "evil-localhost",
        "127.0.0.1.nip.example",
        "evil@127.0.0.1",
        "127.0.0.1/evil",
        "[::1",
        "0.0.0.0:4000",
    ],
)
def test_a_rebound_name_in_the_host_header_is_seen(header: str | None) -> None:
    """After DNS rebinding, the header still has the page's original host name."""
    assert not is_loopback_host(header)


def test_the_list_of_origins_is_what_browsers_send() -> None:
    """Anything else would never match, and is a mistake."""
    origins = ["https://app.example", "http://localhost:3000"]
    assert check_origins(origins, is_dev=True) == frozenset(origins)


@pytest.mark.parametrize(
    "origin",
    [
        "app.example",
        "https://App.example",
        "https://app.example/",
        "https://*",
        "https://*.example",
        "https://*.example.",
        "https://*app.example",
        "https://*-*.app.example",
        "https://pr-*",
        "https://a.*.example",
        "https://*.*.example",
        "https://*.app.example/",
        "https://*.0.0.1",
        "capacitor://*.app.example",
        "*.app.example",
        "file://",
        "https://a@app.example",
        "ftp://app.example",
        "https://",
        "https://[",
        "https://app.example:99999",
        "https://a.example,b.example",
        "https://straße.example",
        "null",
    ],
)
def test_an_origin_that_no_browser_sends_is_refused(origin: str) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match="allowed_origins"):
        check_origins([origin], is_dev=False)


@pytest.mark.parametrize(
    ("written", "sent"),
    [
        ("https://a.example:443", "https://a.example"),
        ("http://a.example:80", "http://a.example"),
        ("http://a.example:443", "http://a.example:443"),
        ("https://bücher.example", "https://xn--bcher-kva.example"),
        ("https://*.bücher.example:443", "https://*.xn--bcher-kva.example"),
        ("http://[0:0::1]:3000", "http://[::1]:3000"),
    ],
)
def test_an_origin_also_matches_the_form_that_browsers_send(written: str, sent: str) -> None:
    assert check_origins([written], is_dev=False) == {written, sent}


@pytest.mark.parametrize(
    ("origin", "is_allowed"),
    [
        ("https://acme.app.example", True),
        ("https://pr-7.acme.app.example", True),
        ("http://acme.localhost:3000", True),
        ("https://app.example", False),
        ("https://.app.example", False),
        ("https://evilapp.example", False),
        ("https://acme.evil-app.example", False),
        ("https://acme.appxexample", False),
        ("https://acme.app.example.evil.example", False),
        ("https://acme.app.example@evil.example", False),
        ("https://evil.example/.app.example", False),
        ("https://evil.example#.app.example", False),
        ("https://evil.example:1.app.example", False),
        ("https://acme.app.example\n", False),
        ("https://acme.app.example:8443", False),
        ("http://acme.app.example", False),
        ("http://acme.localhost", False),
        ("null", False),
    ],
)
def test_s_cswsh_a_pattern_admits_subdomains_and_no_look_alike(
    origin: str, *, is_allowed: bool
) -> None:
    allowed = check_origins(["https://*.app.example", "http://*.localhost:3000"], is_dev=False)
    assert origin_allowed(origin, host=HOST, allowed=allowed) is is_allowed


def test_s_cswsh_only_a_service_with_a_key_may_admit_all_origins() -> None:
    allowed = check_origins(["*"], is_dev=False)
    for origin in ("file://", "null", "https://elsewhere.example"):
        assert origin_allowed(origin, host=HOST, allowed=allowed)
    with pytest.raises(ConfigError, match="needs a key"):
        check_origins(["https://app.example", "*"], is_dev=True)


@pytest.mark.parametrize(
    "pattern", ["https://*.vercel.app", "https://pr-*.app.example", "http://*.localhost.example"]
)
def test_s_cswsh_without_a_key_a_pattern_must_be_under_localhost(pattern):
    assert check_origins(["http://*.localhost:3000", "http://pr-*.localhost"], is_dev=True)
    with pytest.raises(ConfigError, match="needs a key"):
        check_origins([pattern], is_dev=True)


def test_s_cswsh_a_wildcard_within_a_label_stays_within_it():
    allowed = check_origins(["https://shop-*-acme.vercel.app"], is_dev=False)
    admitted = {
        "https://shop-git-main-acme.vercel.app": True,
        "https://shop-1-acme.vercel.app:443": True,
        "https://shop--acme.vercel.app": False,
        "https://shop-1-other.vercel.app": False,
        "https://shop-1.evil-acme.vercel.app": False,
        "https://x.shop-1-acme.vercel.app": False,
        "https://shop-1-acme.vercel.app.evil.example": False,
    }
    assert {one: origin_allowed(one, host=HOST, allowed=allowed) for one in admitted} == admitted


@pytest.mark.parametrize(
    ("origin", "host", "is_allowed"),
    [
        ("https://presence.example:443", "presence.example", True),
        ("https://presence.example", "presence.example:443", True),
        ("http://presence.example:80", "presence.example", True),
        ("https://[::1]:443", "[::1]", True),
        ("https://good.example:443", "presence.example", True),
        ("http://presence.example:443", "presence.example", False),
        ("http://presence.example", "presence.example:443", False),
    ],
)
def test_a_default_port_does_not_count(origin, host, is_allowed):
    """React Native on Android copies the port of its URL into Origin, and not into Host."""
    assert origin_allowed(origin, host=host, allowed=ALLOWED) is is_allowed


def test_a_bearer_token_is_found_in_its_header() -> None:
    """The scheme is case-insensitive. Other schemes carry no token."""
    assert bearer("Bearer abc") == bearer("bearer  abc ") == "abc"
    assert bearer(None) is bearer("Basic abc") is bearer("Bearer ") is bearer("") is None


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_a_name_in_a_header_is_read_as_it_was_meant(encoding: str) -> None:
    """Most programs send UTF-8, and `fetch` Latin-1. aiohttp escapes bytes that are not UTF-8."""
    sent = "Bearer dev:Zoë".encode(encoding)
    assert bearer(sent.decode(errors="surrogateescape")) == "dev:Zoë"
