"""Connection storms: a burst is admitted, and each further client gets its own retry slot."""

import asyncio
from functools import partial
from itertools import count

import aiohttp
import pytest

from presence_actors.client import connect
from presence_actors.core.events import ClientConnected, ClientDisconnected, ClientTurnedAway
from presence_actors.core.vocabulary import Hello
from presence_actors.edge.driver import driver
from presence_actors.edge.driver.arrivals import FairQueue
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.signing.tokens import mint
from presence_actors.wire import native, native_msgpack
from tests.integration.edge.raw_socket import RawSocket, upgrade
from tests.integration.edge.scripted import KEY, Gateway, Play

pytestmark = [pytest.mark.sockets, pytest.mark.slow]


async def test_s_dos_storm_clients_beyond_the_burst_get_increasing_retry_delays(play: Play) -> None:
    """A retry in its slot is admitted. Refused clients never reach the machine."""
    limits = EdgeLimits(admissions_per_s=2, admissions_burst=2, hello_wait_ms_max=0)
    async with Gateway(limits=limits) as gateway:
        waits = []
        for number in range(5):
            client = await gateway.connect()
            await client.say(Hello(token=f"dev:user-{number}"))
            answer = await client.hear()
            if answer["type"] == "welcome":
                continue
            assert (answer["type"], answer["code"]) == ("err", "rate_limited")
            waits.append(answer["retry_after_ms"])
            assert (await client.end())[0] == 4529
        assert len(gateway.machine.told(ClientConnected)) == 2
        assert gateway.driver.counts["turned_away"] == len(waits) == 3
        first, second, third = waits
        assert first < second < third <= 1_500
        await asyncio.sleep(third / 1_000)
        await gateway.greet("user-4")


async def test_a_refused_upgrade_gets_its_own_retry_slot(play: Play) -> None:
    """Retry-After is in whole seconds."""
    limits = EdgeLimits(connections_max=1, admissions_per_s=1)
    async with Gateway(limits=limits) as gateway:
        first, _ = await gateway.greet()
        told = []
        for _ in range(3):
            raw = await RawSocket.connect(gateway)
            raw.send(upgrade(gateway))
            status, headers = await raw.response()
            assert status == 503
            told.append(int(headers["retry-after"]))
        assert told == [1, 2, 3]
        assert await first.is_served()


@pytest.mark.parametrize("path", ["socket", "realtime/v1"])
async def test_upgrades_of_stock_clients_are_delayed_to_the_admission_rate(
    path: str, play: Play
) -> None:
    """Stock clients accept no retry delay. Open connections are served meanwhile."""
    limits = EdgeLimits(admissions_per_s=20, admissions_burst=3)
    async with Gateway(limits=limits) as gateway:
        other, _ = await gateway.greet("other")
        loop = asyncio.get_running_loop()
        start, opened = loop.time(), list[float]()
        word = "token" if path == "socket" else "apikey"

        async def ring(number: int) -> None:
            url = f"{gateway.url}/{path}/websocket?{word}=dev:u{number}&vsn=2.0.0"
            async with gateway.http.ws_connect(url):
                opened.append(loop.time() - start)

        await asyncio.gather(*(ring(number) for number in range(10)), other.is_served())
        # Three at once, at most, and then one after the other.
        for place, at in enumerate(sorted(opened)):
            assert at >= (place - 2) * 0.05 - 0.01
        assert gateway.driver.counts["kept_waiting"] >= 5
        assert gateway.driver.counts["turned_away"] == 0


async def test_a_stock_client_that_would_wait_for_too_long_is_refused(play: Play) -> None:
    """The refusal is delayed, and has Retry-After for clients that read it."""
    limits = EdgeLimits(
        admissions_per_s=1, admissions_burst=1, upgrade_wait_ms_max=0, refusal_ms=50
    )
    async with Gateway(limits=limits) as gateway:
        url = f"{gateway.url}/socket/websocket?token=dev:a&vsn=2.0.0"
        first = await gateway.http.ws_connect(url)
        with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
            await gateway.http.ws_connect(url)
        assert refused.value.status == 503
        assert refused.value.headers is not None
        assert int(refused.value.headers["Retry-After"]) >= 1
        assert gateway.driver.counts["turned_away"] == 1
        await first.close()


async def test_a_client_that_goes_while_it_waits_is_forgotten(play: Play) -> None:
    """Its slot stays unused, and the driver keeps no connection for it."""
    limits = EdgeLimits(admissions_per_s=1, admissions_burst=1)
    async with Gateway(limits=limits) as gateway:
        url = f"{gateway.url}/socket/websocket?token=dev:a&vsn=2.0.0"
        async with gateway.http.ws_connect(url):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await gateway.http.ws_connect(url)
            await asyncio.sleep(1.5)
            assert gateway.driver.connections == 1
            assert gateway.driver.counts["kept_waiting"] == 1
        async with gateway.http.ws_connect(url):
            pass


async def test_long_poll_sessions_wait_for_admission(play: Play) -> None:
    """The first response is delayed until the client's slot."""
    limits = EdgeLimits(admissions_per_s=10, admissions_burst=1)
    async with Gateway(limits=limits) as gateway:
        loop = asyncio.get_running_loop()
        start = loop.time()
        for place in range(3):
            status, body, _ = await gateway.get("/socket/longpoll?token=dev:a&vsn=2.0.0")
            assert (status, body["status"]) == (200, 410)
            assert loop.time() - start >= place * 0.1 - 0.01


def test_s_dos_storm_open_connections_are_served_during_a_storm(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A ping is answered before fifty simultaneous hellos are all handled.

    The fair queue's clock is frozen. Otherwise, on a slow machine, one long iteration could give it
    enough time for all fifty.
    """
    monkeypatch.setattr(driver, "FairQueue", partial(FairQueue, clock=lambda: 0.0))

    async def story() -> None:
        async with Gateway(limits=EdgeLimits(arrivals_per_turn=1)) as gateway:
            other, _ = await gateway.greet("other")
            crowd = [await gateway.connect() for _ in range(50)]
            for number, client in enumerate(crowd):
                await client.say(Hello(token=f"dev:user-{number}"))
            assert await other.is_served()
            assert gateway.driver.counts["greeted"] < 40
            for client in crowd:
                assert (await client.hear())["type"] == "welcome"
            assert gateway.driver.counts["greeted"] == 51

    play(story)


async def test_queued_disconnects_reach_the_machine_before_a_reconnect(
    play: Play,
) -> None:
    async with Gateway(limits=EdgeLimits(arrivals_per_turn=1)) as gateway:
        crowd = [(await gateway.greet(f"user-{number}"))[0] for number in range(20)]
        for client in crowd:
            await client.socket.close()
        _, last = await gateway.greet("user-0")
        gone = [one.connection for one in gateway.machine.told(ClientDisconnected)]
        assert len(gone) == 20
        assert last not in gone


async def test_s_dos_storm_only_a_refusal_with_a_valid_token_is_reported_and_says_if_it_resumes(
    play: Play,
) -> None:
    limits = EdgeLimits(admissions_per_s=1, admissions_burst=0, hello_wait_ms_max=0)
    async with Gateway(limits=limits) as gateway:
        for hello, code, reports in (
            (Hello(token="forged", session="s", resume=1), "unauthorized", []),
            (Hello(token="dev:new"), "rate_limited", [True]),
            (Hello(token="dev:back", session="s", resume=1), "rate_limited", [True, False]),
        ):
            client = await gateway.connect()
            await client.say(hello)
            assert (await client.hear())["code"] == code
            assert [one.is_new for one in gateway.machine.told(ClientTurnedAway)] == reports


@pytest.mark.parametrize(
    ("limit", "is_own"), [("connections_max", False), ("unauthenticated_per_address_max", True)]
)
async def test_a_refused_upgrade_is_reported_with_whether_its_address_is_to_blame(
    limit: str, is_own: bool, play: Play
) -> None:
    async with Gateway(key=KEY, limits=EdgeLimits(**{limit: 1})) as gateway:
        connect = partial(
            gateway.http.ws_connect,
            f"{gateway.url}/ws",
            protocols=["presence.v1.json"],
            headers={"X-Forwarded-For": "192.0.2.1"},
        )
        first = await connect()
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await connect()
        assert [one.is_over_limit for one in gateway.machine.told(ClientTurnedAway)] == [is_own]
        await first.close()


@pytest.mark.parametrize("codec", [native, native_msgpack])
async def test_a_handshake_that_has_waited_too_long_gets_a_retry_time(
    codec, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each reading of the queue's clock is a second later than the last."""
    monkeypatch.setattr(driver, "FairQueue", partial(FairQueue, clock=count().__next__))

    async with Gateway(limits=EdgeLimits(admissions_per_s=1)) as gateway:
        gateway.driver.fair_queue.holds_handshakes = lambda _tenant: True
        connect = gateway.http.ws_connect
        ours = partial(connect, f"{gateway.url}/ws", protocols=[codec.SUBPROTOCOL])
        async with ours() as socket:
            await socket.send_json({"type": "hello"})
            err = codec.decode_server((await socket.receive()).data)
            assert (err.code, err.retry_after_ms) == ("rate_limited", 1_000)
            assert (await socket.receive()).data == 4529
        (awaited,) = gateway.machine.told(ClientTurnedAway)
        assert awaited.retry_after_ms >= 1_000

        stock = partial(connect, f"{gateway.url}/socket/websocket?token=dev:a&vsn=2.0.0")
        for other in (stock, partial(ours, origin="https://other.example")):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                await other()
            assert (refused.value.status, refused.value.headers["Retry-After"]) == (503, "1")


@pytest.mark.parametrize("is_fixed", [True, False])
async def test_a_client_names_its_tenant_and_passes_the_held_handshakes_of_others(
    is_fixed: bool,
) -> None:
    token = mint("ann", key=KEY, namespace="quiet")
    async with Gateway(key=KEY) as gateway:
        gateway.driver.fair_queue.tenants.add("quiet")
        gateway.driver.fair_queue.holds_handshakes = lambda tenant: tenant != "quiet"
        async with connect(gateway.url, token if is_fixed else lambda: token, timeout_s=2):
            assert gateway.driver.counts["turned_away"] == 0


async def test_s_dos_storm_only_a_valid_token_gives_a_namespace_a_turn() -> None:
    async with Gateway(key=KEY) as gateway:
        for namespace, key in (("forged", KEY + b" other"), ("real", KEY)):
            url = f"{gateway.url}/ws?ns=claimed"
            async with gateway.http.ws_connect(url, protocols=[native.SUBPROTOCOL]) as socket:
                token = mint("ann", key=key, namespace=namespace)
                await socket.send_json({"type": "hello", "token": token})
                await socket.receive()
        tenant_of = gateway.driver.fair_queue.tenants.tenant_of
        assert [*map(tenant_of, ("claimed", "forged", "real"))] == ["?", "?", "real"]
