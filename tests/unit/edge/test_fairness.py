"""One caller's requests and frames leave room for the others."""

import asyncio

import pytest

from presence_actors.core.grants import Scope
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.driver.connection import Client
from presence_actors.edge.driver.frame_shares import FrameShares
from presence_actors.edge.http import turns
from presence_actors.edge.sockets.listener import PortRouter
from presence_actors.wire.validation import FrameRefused


async def test_large_requests_let_other_tenants_and_callers_pass():
    gate, served = turns.Turns(pytest.fail), []

    async def request(name):
        async with gate.taken(Identity(*name.split("/")), 1_000, waits=False):
            served.append(name)

    await asyncio.gather(*map(request, [*4 * ["a/eve"], "a/ann", "b/bob"]))
    assert served == ["a/eve", "b/bob", "a/eve", "a/ann", "a/eve", "a/eve"]
    assert not gate._lanes


async def test_a_request_without_a_turn_is_refused_and_a_long_poll_gives_its_turn_up(monkeypatch):
    refusals = []
    gate, eve = turns.Turns(lambda *one: refusals.append(one)), Identity("a", "eve")
    async with gate.taken(eve, 1_000, waits=True), gate.taken(eve, 1_000, waits=False):
        monkeypatch.setattr(turns, "_WAIT_S", 0)
        with pytest.raises(FrameRefused, match="rate_limited"):
            await gate.taken(eve, 1, waits=False).__aenter__()
        # Neither heartbeats nor the backend wait behind the reads of users.
        for caller, reads in ((eve, False), (Identity("a", "app", scopes=(Scope.READ,)), True)):
            async with gate.taken(caller, 1, waits=False, reads=reads):
                assert len(refusals) == 1
    await asyncio.sleep(0)
    assert (refusals, gate._lanes) == ([("tenant_work", "a/eve")], {})


async def test_a_users_further_frames_wait_in_order_and_a_goodbye_is_not_lost():
    handled = asyncio.Queue()
    # Each frame takes 6 ms, and no other time passes until `idle_s` does.
    idle_s = 0
    shares = FrameShares(
        lambda _, one: handled.put_nowait(one), lambda: idle_s + 0.006 * handled.qsize()
    )
    tab, phone, bob = (Client(n, None, address="", sender=n // 2) for n in range(3))
    for client, frame in [*zip(4 * [tab], "1234", strict=True), (phone, "bye"), (bob, "bob")]:
        assert shares.take(client, frame)
    shares.flush(phone)
    assert shares.take(phone, 17_000_000 * "x")
    assert not shares.take(phone, "too many")
    found = [handled.get_nowait() for _ in range(handled.qsize())]
    assert found == ["1", "2", "bob", "bye"]
    for expected in "3x4":
        idle_s += 1
        assert (await handled.get())[0] == expected


def test_two_servers_of_a_process_read_into_their_own_buffers():
    unused = dict.fromkeys(("take_socket", "http", "fair_queue", "proxies", "on_expired"))
    one, other = (PortRouter({}, **unused)().get_buffer(1) for _ in range(2))
    assert one is not other
