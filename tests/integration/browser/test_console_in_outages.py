"""The console in Chromium and Firefox, while the service fails in each way and comes back."""

import asyncio
import contextlib
import re
import signal
import time

import psutil
import pytest

from presence_actors import connect
from presence_actors.config import Times
from presence_actors.embedded import Server
from presence_actors.runtime.gateway_urls import get
from presence_actors.signing.tokens import mint
from tests.integration.cli.conftest import Operator, operator
from tests.integration.free_ports import first_of_free_ports
from tests.integration.mistakes import KEY
from tests.integration.nginx import run_nginx, self_signed
from tests.integration.serving import serving

__all__ = ["operator"]

pytestmark = pytest.mark.browser

PLACES = {"room": "room=lobby", "overview": "", "machines": "view=zone", "user": "user=alice"}
#: Notes each text that the page shows, with its time. A reload would lose the list.
_RECORD = """void ((window.shown = []), new MutationObserver(() => {
  const text = document.body.innerText
  if (shown.at(-1)?.[1] !== text) shown.push([Date.now(), text])
}).observe(document, { subtree: true, childList: true, attributes: true, characterData: true }))"""
_CLAIM = re.compile(r"\b(certain|healthy|ready|online|offline|connected|alice|Nobody|Nothing)\b")
_LEAVE = re.compile(
    r"(\w+)\s*(?:left|is gone from|lost the|went with|was re|was erased|: \w+ → offline)"
)
_LINK = "document.querySelector('#link').dataset.state"
_NO_BANNER = "document.querySelector('#banner').hidden"
#: With quick times, the wait for clients after a restart takes 19 s.
_WAIT_S = 40
#: By then a room's page has given up the entries that a new stream lacks.
_SETTLED_S = 7


class Console:
    """One window for each view, behind nginx with TLS."""

    def __init__(self, operator: Operator, stack: contextlib.AsyncExitStack) -> None:
        self.operator, self.stack, self.folder = operator, stack, operator.state_dir
        self.pages = {}
        (key := self.folder / "key").touch(0o600)
        key.write_bytes(KEY)
        self.flags = ("--jwt-key-file", str(key), "--times=quick", "--metrics-port=off")

    async def run(self, *words):
        done = await asyncio.to_thread(self.operator.run, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def kill_listener(self, port):
        for process in self.operator.processes():
            with contextlib.suppress(psutil.NoSuchProcess):
                ports = [one.laddr.port for one in process.net_connections("tcp") if not one.raddr]
                if port in ports:
                    return process.kill()
        raise AssertionError(f"no process of this test listens at {port}")

    async def open(self, browser, gateways):
        tls = self_signed(self.folder)
        url = await self.stack.enter_async_context(run_nginx(self.folder, gateways, tls=tls))
        token = (await self.run("console")).partition("#")[2]
        first = await self.stack.enter_async_context(browser())
        for name, place in PLACES.items():
            page = self.pages[name] = await first.window() if self.pages else first
            await page.show(width=1100, height=640)
            await page.open(f"{url.replace('localhost', '127.0.0.1')}/#{place}&{token}")
            await page.until("it has contact", f"document.querySelector('nav a') && {_LINK}")
            await page.look(_RECORD)
        return self.pages["room"]

    async def member(self, name, urls):
        token = mint(name, key=KEY, join=["lobby"])
        client = connect(urls, token, device="desk", knobs=Times.QUICK.knobs())
        await self.stack.enter_async_context(client)
        await client.join("lobby")
        return client

    async def pictures(self, moment):
        for name, page in self.pages.items():
            await page.screenshot(self.folder / f"{moment}-{name}.png")

    async def is_well(self, *members, within_s=15):
        """Wait until each view shows these members of the room, and no doubt."""
        room, rows = self.pages["room"], [[name, "online"] for name in members]
        listed = (
            "[...document.querySelectorAll('#people tr')].map((row) => Object.values(row.dataset))"
        )
        same = f"JSON.stringify({listed}) === JSON.stringify({rows})"
        await room.until(f"the room has {members}", f"{same} && {_NO_BANNER}", within_s=within_s)
        for name in ("overview", "machines"):
            is_certain = "document.querySelector('main #tile-certain')?.textContent === 'certain'"
            await self.pages[name].until("it is certain", is_certain, within_s=within_s)
        await self.pages["user"].reads("main .who h2", "alice", "online")

    @contextlib.asynccontextmanager
    async def has_no_contact(self, moment):
        """Check that no view claims anything or changes, until the block ends."""
        for page in self.pages.values():
            await page.reads("#banner:not([hidden])", "No contact since ")
        since, last = time.time() * 1_000, "document.querySelector('#last-view').innerHTML"
        kept = [await page.look(last) for page in self.pages.values()]
        await self.pictures(moment)
        yield
        for page, picture in zip(self.pages.values(), kept, strict=True):
            later = [text for at, text in await page.look("shown") if at >= since]
            for text in (*later, await page.look("document.body.innerText")):
                assert not _CLAIM.search(text), text
                assert re.search(r"How it was at \d\d:", text), text
            assert await page.look(last) == picture != ""

    async def has_reported_leaves_of(self, *users):
        """Check all that the room's page has ever shown, and that no window was reloaded."""
        texts = [text for _, text in await self.pages["room"].look("shown")]
        assert {user for text in texts for user in _LEAVE.findall(text)} == {*users}, texts[-1]
        for page in self.pages.values():
            for _, text in await page.look("shown"):
                assert not re.search("Nobody is|No room is|Open the console", text), text
            assert [one for one in page.complaints if "'source': 'network'" not in one] == []


async def test_a_restart_shows_as_no_contact_then_as_doubt_and_never_as_a_leave(
    any_browser, operator
):
    async with contextlib.AsyncExitStack() as stack:
        console, running = Console(operator, stack), stack.enter_context(contextlib.ExitStack())
        flags = ("--nodes=2", "--port", first_of_free_ports(2), *console.flags)
        state = {"PRESENCE_STATE_DIR": str(operator.state_dir)}
        served = running.enter_context(serving(*flags, **state))
        await console.member("alice", served.urls)
        bob = await console.member("bob", served.urls)
        room = await console.open(any_browser, served.urls)
        await console.is_well("alice", "bob")
        await room.reads("#age", "read ", " s ago")
        await console.pictures("1-well")

        await asyncio.to_thread(running.close)
        async with console.has_no_contact("2-down"):
            await room.reads("#banner", "status 502", "reaches no gateway")
            await bob.close()
            await asyncio.sleep(2)
        await room.look("document.querySelector('#last summary').click()")
        await room.screenshot(console.folder / "2-down-room-unfolded.png")

        await asyncio.to_thread(running.enter_context, serving(*flags, **state))
        await room.reads("#banner", "The service has restarted")
        await room.reads("main #people tr", "bob", "unreachable")
        await room.reads("main #people tr", "alice", "online")
        await console.pages["overview"].reads("main #tile-certain", "not certain")
        await console.pictures("3-restarted")
        await console.has_reported_leaves_of()

        await console.is_well("alice", within_s=_WAIT_S)
        await console.pictures("4-recovered")
        await room.reads("#events li", "bob is gone from lobby")
        await console.has_reported_leaves_of("bob")


@pytest.mark.long
async def test_a_service_that_hangs_and_a_gateway_that_dies_cause_no_leave(any_browser, operator):
    async with contextlib.AsyncExitStack() as stack:
        console = Console(operator, stack)
        flags = ("--nodes=2", "--port", first_of_free_ports(2), *console.flags)
        flags += ("--knob=grace_connection=20s", "--knob=grace_gateway=30s")
        served = stack.enter_context(serving(*flags, PRESENCE_STATE_DIR=str(operator.state_dir)))
        await console.member("alice", served.urls)
        await console.member("bob", served.urls[::-1])
        room = await console.open(any_browser, served.urls)
        await console.is_well("alice", "bob")

        served.process.send_signal(signal.SIGSTOP)
        try:
            async with console.has_no_contact("1-hangs"):
                await room.reads("#banner", "does not answer in time")
        finally:
            served.process.send_signal(signal.SIGCONT)
        await console.is_well("alice", "bob", within_s=_WAIT_S)

        assert await asyncio.to_thread(served.order, "kill 0") == "ok"
        await console.pages["machines"].reads("main #troubles")
        await console.member("cho", served.urls[1])
        for name in ("alice", "bob", "cho"):
            await room.reads("main #people tr", name, "online")
        await console.pages["overview"].reads("main #findings")
        await asyncio.sleep(_SETTLED_S)
        await console.pictures("2-killed")
        await console.has_reported_leaves_of()


@pytest.mark.long
@pytest.mark.ray
async def test_two_zones_lose_a_gateway_are_cut_and_restart(any_browser, operator):
    async with contextlib.AsyncExitStack() as stack:
        console, port, link = Console(operator, stack), *map(first_of_free_ports, (4, 4))
        (secret := console.folder / "secret").touch(0o600)
        secret.write_text("the secret of two zones in one test")
        up = (
            "up",
            "--nodes=2",
            "--shards=4",
            "--faults",
            f"--secret-file={secret}",
            *console.flags,
        )
        # Ray's restarts take longer than quick times give a client.
        up += ("--knob=grace_gateway=30s",)
        up_a = (*up, f"--port={port}", f"--link-port={link}")
        for zone in "ab":
            stack.push_async_callback(asyncio.to_thread, operator.run, "down", "--zone", zone)
        await console.run(*up_a)
        await console.run(*up, "--zone=b", f"--port={port + 2}", f"--join=127.0.0.1:{link}")
        urls = [f"ws://127.0.0.1:{port + index}" for index in range(4)]
        await console.member("alice", urls[:2])
        await console.member("bert", urls[2:])
        bea = await console.member("bea", urls[2:])
        room = await console.open(any_browser, urls[:2])
        everybody = ("alice", "bea", "bert")
        await console.is_well(*everybody, within_s=_WAIT_S)
        await console.pictures("1-well")

        # One of the two has the room's stream.
        for gateway in (0, 1):
            console.kill_listener(port + gateway)
            await console.pages["machines"].reads("main #troubles", within_s=_WAIT_S)
            await console.pictures(f"2-killed-{gateway}")
            await console.pages["machines"].reads("main", "is healthy", within_s=2 * _WAIT_S)
            await console.is_well(*everybody, within_s=2 * _WAIT_S)
        await room.reads("#events li", "this page has contact again")

        await console.run("cut", "a", "b")
        await room.reads("#banner", "Zone b has not been heard here since ")
        await room.reads("main #people tr", "bert", "unreachable")
        await console.pages["overview"].reads("main #tile-certain", "not certain")
        await console.pictures("3-cut")
        await console.run("heal")
        await console.is_well(*everybody, within_s=_WAIT_S)

        await console.run("down")
        async with console.has_no_contact("4-down"):
            await console.has_reported_leaves_of()
            await bea.close()
        await console.run(*up_a)
        await room.until("it has contact", f"{_LINK} === 'live'")
        await console.pictures("5-restarted")
        await console.is_well("alice", "bert", within_s=2 * _WAIT_S)
        await console.pictures("6-recovered")
        await console.has_reported_leaves_of("bea")


@pytest.mark.long
@pytest.mark.ray
async def test_a_link_outlasts_the_restart_of_a_cluster_that_makes_its_own_secret(operator):
    async with contextlib.AsyncExitStack() as stack:
        console, port = Console(operator, stack), first_of_free_ports(1)
        up = ("up", "--nodes=1", "--shards=4", f"--port={port}", *console.flags)
        stack.push_async_callback(asyncio.to_thread, operator.run, "down")
        await console.run(*up)
        page, _, token = (await console.run("console")).partition("/#token=")
        await console.run("down")
        await console.run(*up)
        assert get(page, "/v1/zone", token, silence_s=10)[0] == 200


async def test_a_service_that_comes_back_with_a_key_asks_for_a_link(any_browser, operator):
    asks = "!document.querySelector('#token-form').hidden"
    async with contextlib.AsyncExitStack() as stack:
        console, page = Console(operator, stack), await stack.enter_async_context(any_browser())
        port = ("--port", first_of_free_ports(1), "--metrics-port=off")
        state = {"PRESENCE_STATE_DIR": str(operator.state_dir)}
        with serving(*port, **state) as served:
            await page.open(served.http_url)
            await page.reads("main", "Nobody is online")
            await page.look(_RECORD)
        await page.reads("#banner", "No contact since ", "No gateway can be reached")

        with serving(*port, *console.flags, **state):
            await page.until("it asks for a link", asks)
            assert not _CLAIM.search(await page.look("document.querySelector('main').innerText"))
            await page.screenshot(console.folder / "form.png")
            await page.open(await console.run("console"))
            await page.reads("main .calm", "Nothing needs a look")
            await page.look("document.querySelector('#forget-token').click()")
            await page.until("it asks again", asks)

        with serving(*port, **state):
            await page.reads("main", "Nobody is online")
        assert await page.look("shown.length") > 0


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        ('auth_basic "staff"; auth_basic_user_file /dev/null;', "status 401, and wants HTTP Basic"),
        pytest.param("return 403;", "status 403", marks=pytest.mark.long),
        pytest.param("return 302 /login;", "a redirect", marks=pytest.mark.long),
        pytest.param(
            'default_type text/html; return 200 "Log in";',
            "status 200 and a page of its own",
            marks=pytest.mark.long,
        ),
    ],
    ids=["basic", "forbidden", "redirect", "login"],
)
async def test_a_proxy_that_answers_in_the_gateways_place_is_named(
    any_browser, tmp_path, answer, words
):
    guarded = f"location /v1/ {{ {answer} proxy_pass http://presence; }}\nlocation / {{"
    async with (
        Server(nodes=2) as server,
        run_nginx(tmp_path, server.urls, edits={"location / {": guarded}) as url,
        any_browser() as page,
    ):
        await page.open(f"{url.replace('localhost', '127.0.0.1')}/#token={server.token('ann')}")
        await page.reads("#banner", "No contact.", "A proxy answers with ", words)
        await page.screenshot(tmp_path / "proxy.png")


@pytest.mark.long
async def test_a_login_at_the_proxy_needs_no_reload(any_browser, tmp_path):
    check = 'if ($cookie_login = "") { return 302 /login; }'
    guarded = f"location /v1/ {{ {check} proxy_pass http://presence; }}\nlocation / {{"
    async with (
        Server(nodes=2) as server,
        run_nginx(tmp_path, server.urls, edits={"location / {": guarded}) as url,
        any_browser() as page,
    ):
        await page.open(f"{url.replace('localhost', '127.0.0.1')}/#token={server.token('ann')}")
        await page.reads("#banner", "as to a login page")
        await page.look("document.cookie = 'login=1'")
        await page.reads("footer", "Namespace default")
