"""`Server`, as the tests of an app use it."""

import asyncio
import contextlib
import gc
import os
import socket
import threading
import time
import urllib.request
import weakref

import psutil
import pytest

from presence_actors import Knobs, PresenceError, UsageError, connect
from presence_actors.client import blocking
from presence_actors.embedded import Server
from tests.integration.polling import until
from tests.integration.quick_zone import QUICK
from tests.integration.receiver import WebhookReceiver

pytestmark = pytest.mark.sockets


def get(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as answer:
        return answer.read().decode()


def status_of(server, user):
    return server.backend.statuses([user])[user]


@pytest.fixture
def leaves_nothing():
    with Server():  # The first loop of a process opens descriptors that libuv keeps.
        pass
    gc.collect()
    threads, descriptors = set(threading.enumerate()), psutil.Process().num_fds()
    yield
    until(lambda: set(threading.enumerate()) <= threads, within_s=1, what="the threads end")
    assert psutil.Process().num_fds() <= descriptors


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_new_server_is_certain_at_once_and_leaves_nothing(nodes, leaves_nothing):
    with Server(nodes=nodes) as server:
        absent = status_of(server, "carol")
        assert (absent.status, absent.certain) == ("offline", True)
        server.connect("bob", node=nodes - 1).open()
        assert server.wait_for("bob", "online").certain
        assert len(set(server.urls)) == nodes
        assert "<title>" in get(server.http_url)
        assert "presence_connections" in get(server.metrics_urls[0])
    zone = weakref.ref(server._zone)
    del server
    gc.collect()
    assert zone() is None


def test_two_servers_share_neither_users_nor_keys():
    with Server() as one, Server(closed=True) as other, other.connect("bob") as bob:
        bob.join("lobby")
        assert (one.backend.absent(["bob"]), other.backend.absent(["bob"])) == (["bob"], [])
        for token in (other.token("bob"), "dev:bob"):
            with pytest.raises(UsageError):
                blocking.connect(one.url, token).open()


@pytest.mark.slow
async def test_webhooks_are_signed_with_the_servers_key(leaves_nothing):
    key, knobs = b"twenty-four bytes or more", Knobs(webhook_debounce_ms=50)
    async with (
        WebhookReceiver(key) as app,
        Server(webhook=app.url, webhook_key=key, knobs=knobs) as server,
    ):
        async with connect(server.url, server.token("bob")):
            await app.until([("bob", "online")])
        await app.until([("bob", "online"), ("bob", "offline")])


@pytest.mark.slow
def test_both_sides_of_a_cut_see_unreachable_and_never_offline():
    with (
        Server(nodes=3, replicas=3) as server,
        server.connect("alice") as alice,
        server.connect("bob", node=1) as bob,
    ):
        watches = {"bob": alice.watch(["bob"]), "alice": bob.watch(["alice"])}
        for user, watch in watches.items():
            until(lambda: watch.statuses[user].status == "online", within_s=5, what=user)  # noqa: B023
        server.cut(1)
        for before, after in (("online", "unreachable"), ("unreachable", "online")):
            for watch in watches.values():
                while (status := watch.stream.get(timeout_s=20).status) != after:
                    assert status == before
            server.heal()


@pytest.mark.slow
def test_the_next_server_has_the_records_and_awaits_only_clients_that_were_connected(tmp_path):
    with Server(data=tmp_path) as server:
        server.backend.set_intent("bob", "dnd", text="busy")
    with Server(data=tmp_path, nodes=2) as server:
        assert status_of(server, "bob").status == "offline"
        bob = blocking.connect(server.url, server.token("bob")).open()
        assert server.wait_for("bob", "dnd").text == "busy"
    bob.abandon()
    for _ in range(2):  # The second follows a server that Bob had no time to return to.
        with Server(data=tmp_path) as server:
            assert not status_of(server, "bob").certain


def test_short_settings_do_not_shorten_the_wait_after_a_crash(tmp_path):
    (tmp_path / "a.last_end").write_text("0")
    began = time.time()
    with Server(data=tmp_path, knobs=QUICK) as server:
        assert server._zone.gateways[0].inspect().view.awaits_clients_until > (began + 60) * 1_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "layout"),
    [(0, {}), (5_000, {"nodes": 2})],
    ids=["empty", "cut short, beside a worker without a file"],
)
def test_no_server_starts_without_its_records_until_the_loss_is_accepted(tmp_path, size, layout):
    with Server(data=tmp_path) as server:
        server.backend.set_intent("bob", "invisible")
    os.truncate(tmp_path / "a.w0.sqlite", size)
    for _ in range(2):
        with pytest.raises(UsageError, match=r"a\.w0\.sqlite was damaged.*16 of 16.*open_shards"):
            Server(data=tmp_path, **layout).start()
    assert [path.stat().st_size for path in tmp_path.glob("*.damaged-*")] == [size]
    for accepts in (True, False):
        with Server(data=tmp_path, open_shards=accepts, **layout) as server, server.connect("bob"):
            server.wait_for("bob", "online")


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 2])
def test_a_damaged_file_stops_no_server_if_another_has_its_records(tmp_path, nodes):
    with Server(data=tmp_path, nodes=2) as server:
        server.backend.set_intent("bob", "dnd")
        saved = lambda: [b"bob" in one.read_bytes() for one in tmp_path.glob("*-wal")]  # noqa: E731
        until(lambda: saved() == [True, True], within_s=5, what="both have saved it")
    os.truncate(tmp_path / "a.w0.sqlite", 0)
    with Server(data=tmp_path, nodes=nodes) as server, server.connect("bob"):
        server.wait_for("bob", "dnd")


@pytest.mark.slow
def test_a_taken_port_or_folder_is_refused_and_harms_nobody(tmp_path, leaves_nothing):
    with socket.create_server(("127.0.0.1", 0)) as taken, Server(data=tmp_path) as first:
        port = taken.getsockname()[1]
        for options, cause in (
            ({"port": port, "data": tmp_path / "other"}, f"^port = {port}.*in use"),
            ({"metrics_port": port}, f"^metrics_port = {port}.*in use"),
            ({"data": tmp_path}, "another server is using it"),
            ({"data": __file__}, "Not a directory"),
            ({"join": ["127.0.0.1:1"]}, "presence up"),
            ({"token_key": "short"}, "32"),
            ({"knobs": Knobs(client_lease_ms=1)}, "client_lease_ms"),
        ):
            with pytest.raises(PresenceError, match=cause):
                Server(**options).start()
        first.backend.set_intent("bob", "dnd")
    assert not list((tmp_path / "other").iterdir())
    with Server(data=tmp_path) as second, second.connect("bob"):
        second.wait_for("bob", "dnd")


def test_a_mistake_names_its_cause():
    with Server() as server:
        with pytest.raises(UsageError, match="2 nodes"):
            server.cut()
        with pytest.raises(UsageError, match="no node 1"):
            server.connect("bob", node=1)
        with pytest.raises(TimeoutError, match="bob is offline, not online"):
            server.wait_for("bob", "online", timeout_s=0.05)
    server.stop()
    with pytest.raises(UsageError, match="not running"):
        server.heal()
    with pytest.raises(UsageError, match="only once"):
        server.start()


@pytest.mark.slow
def test_a_cancelled_start_leaves_nothing(leaves_nothing):
    async def story():
        async with asyncio.timeout(0), Server():
            pytest.fail("it has not been cancelled")

    with pytest.raises(TimeoutError):
        asyncio.run(story())


def test_settings_override_the_preset_of_times():
    with Server(times="quick", knobs=Knobs(grace_connection_ms=200)) as server:
        assert server._config.knobs == Knobs.quick(grace_connection_ms=200)
        server.connect("bob").open()
        assert server.wait_for("bob", "online").certain


def test_a_client_of_a_test_takes_the_claims_of_a_token():
    with Server() as server:
        with server.connect("eve", keep=["ticket:42"], device="mobile") as eve:
            assert list(eve.join("anywhere").who()) == ["eve"]
        with server.connect("eve", join=["lobby"]) as eve, pytest.raises(UsageError):
            eve.join("anywhere")


@pytest.mark.parametrize("is_open", [False, True])
def test_a_token_of_the_app_under_test_opens_only_what_it_names(is_open):
    with Server(open=is_open) as server, blocking.connect(server.url, server.token("eve")) as eve:
        for request in (lambda: eve.join("lobby"), lambda: eve.watch(["bob"])):
            refused = pytest.raises(UsageError, match=r"CHANGELOG\.md#name-what-a-token-opens")
            with contextlib.nullcontext() if is_open else refused:
                request()


def test_a_webhook_can_be_set_once_the_app_has_its_port():
    with (
        Server(webhook=True, knobs=Knobs(webhook_debounce_ms=50)) as server,
        WebhookReceiver(server.webhook_key).in_thread() as app,
    ):
        with pytest.raises(PresenceError, match="must be an address"):
            server.set_webhook("app:8000")
        server.set_webhook(app.url)
        with server.connect("eve"):
            until(lambda: app.accepted() == [("eve", "online")], within_s=10, what="the webhook")
    with Server() as server, pytest.raises(UsageError, match="webhook=True"):
        server.set_webhook(app.url)


def test_the_oldest_member_comes_first_on_request():
    with Server() as server, server.connect("zoe") as zoe, server.connect("ann") as ann:
        zoe.join("table")
        table = ann.join("table")
        assert list(table.who()) == ["ann", "zoe"]
        assert list(table.who(oldest_first=True)) == ["zoe", "ann"]


def test_a_server_without_a_key_never_admits_all_origins():
    with pytest.raises(PresenceError, match="needs a key"):
        Server(token_key=None, allowed_origins=["*"]).start()


def test_a_user_of_a_namespace_shows_only_there():
    with Server() as server, server.connect("ann", namespace="acme"):
        assert server.wait_for("ann", "online", namespace="acme").certain
        assert status_of(server, "ann").status == "offline"
        with blocking.connect(server.url, server.token("bob", namespace="acme")):
            server.wait_for("bob", "online", namespace="acme")
            assert server.backend_for("acme").absent(["ann", "bob", "cat"]) == ["cat"]
        with pytest.raises(UsageError, match="namespace"):
            server.connect("ann", namespace="no such/name")


@pytest.mark.slow
def test_a_stop_closes_the_connections_that_arrive_with_it(leaves_nothing):
    def keep_calling(port, callers):
        with contextlib.suppress(OSError):
            while len(callers) < 300:
                callers.append(socket.create_connection(("127.0.0.1", port), timeout=5))
                callers[-1].sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")

    for _ in range(10):
        callers = []
        with Server() as server:
            port = int(server.http_url.rpartition(":")[2])
            thread = threading.Thread(target=keep_calling, args=(port, callers))
            thread.start()
            while len(callers) < 20 and thread.is_alive():
                time.sleep(0)
        thread.join()
        for caller in callers:
            with caller, contextlib.suppress(ConnectionResetError):
                while caller.recv(4_096):
                    pass
