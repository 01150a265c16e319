"""Which proxy a request takes."""

import os

import pytest

from presence_actors.runtime.http_proxy import _warn_once, bypass_proxy, proxy_for


@pytest.fixture(autouse=True)
def _environment(monkeypatch):
    exempt = ".Corp.test, one.test:443,10.0.0.0/8 [fd00::1]"
    variables = {"HTTPS_PROXY": "tls:1", "http_proxy": "http://plain:2/", "NO_PROXY": exempt}
    monkeypatch.setattr(os, "environ", variables)


@pytest.mark.parametrize("host", ["notcorp.test", "one.test:8443", "192.0.2.1", "localhost.test"])
def test_the_scheme_selects_the_variable(host):
    assert proxy_for(f"https://{host}") == proxy_for(f"wss://{host}") == "http://tls:1"
    assert proxy_for(f"http://{host}") == proxy_for(f"ws://{host}") == "http://plain:2"


@pytest.mark.parametrize(
    "host",
    ["localhost", "127.0.0.2", "[::1]:4000", "a.corp.test", "one.test", "10.1.2.3", "[fd00::1]"],
)
def test_loopback_and_no_proxy_are_reached_directly(host):
    assert proxy_for(f"wss://{host}/ws") is None


@pytest.mark.parametrize("variables", [{"no_proxy": "*"}, {"https_proxy": ""}])
def test_lower_case_wins(variables):
    os.environ.update(variables)
    assert proxy_for("https://a.test") is None


def test_the_hosts_of_the_own_cluster_are_reached_directly():
    bypass_proxy(["ws://own.test:4000", ""])
    assert proxy_for("http://own.test:9000/metrics") is None


@pytest.mark.parametrize("proxy", ["socks5://a:secret@p:1", "http://a:secret", "http://["])
def test_an_unusable_proxy_is_ignored_and_named_once_without_its_password(proxy, caplog):
    os.environ["HTTPS_PROXY"] = proxy
    _warn_once.cache_clear()
    assert [proxy_for("https://a.test"), proxy_for("https://b.test")] == [None, None]
    assert (caplog.text.count("HTTPS_PROXY"), caplog.text.count("secret")) == (1, 0)
