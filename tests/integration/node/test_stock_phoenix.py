"""Tests the unmodified npm `phoenix` client and its `Presence` against two gateways."""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import pytest

from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.party import LOBBY, PACKAGES, Party
from tests.integration.quick_zone import QuickZone
from tests.stories.stage import REAL_KNOBS

pytestmark = [pytest.mark.node, pytest.mark.sockets, pytest.mark.usefixtures("node")]


def run(name: str, scenario: Callable[[Party], Coroutine[Any, Any, None]]) -> None:
    """Run a scenario on a new cluster."""

    async def play() -> None:
        async with (
            QuickZone(token_key=TOKEN_KEY, knobs=REAL_KNOBS) as cluster,
            Party(cluster, name) as party,
        ):
            await scenario(party)

    asyncio.run(play())


@pytest.mark.parametrize("package", PACKAGES)
def test_stock_and_native_clients_see_each_other(package: str) -> None:
    """Joins, updates and leaves, in both directions, across two gateways."""

    async def scenario(party: Party) -> None:
        ann, ben = await party.native("ann", 0, mood="a"), await party.native("ben", 1, mood="b")
        paul = await party.stock(package, "paul", party.socket(0))
        assert (await paul.join(LOBBY, meta={"mood": "p"}))["event"] == "ok"
        await paul.until_listed(LOBBY, ann=1, ben=1, paul=1)
        all_users: dict[str, list[dict[str, object]]]
        all_users = {"ann": [{"mood": "a"}], "ben": [{"mood": "b"}], "paul": [{"mood": "p"}]}
        for native in (ann, ben):
            await native.until("all three", partial(native.sees, all_users))

        # An update of a native client is a join and a leave of one key, never without a meta.
        room = await ben.client.observe("lobby")
        await room.update(mood="b2")
        await paul.until("ben's new mood", lambda: len(paul.of("leave", key="ben")) == 1)
        joined, left = paul.of("join", key="ben")[-1], paul.of("leave", key="ben")[-1]
        assert (joined["metas"][0]["mood"], left["metas"][0]["mood"]) == ("b2", "b")
        assert joined["metas"][0]["phx_ref_prev"] == left["metas"][0]["phx_ref"]
        assert len(left["current"]["metas"]) == 1

        # A native client sees the stock client's update as a single `Update`.
        assert (await paul.push(LOBBY, "track", {"mood": "p2"}))["event"] == "ok"
        await ann.until("paul's new mood", lambda: ann.there()["paul"] == [{"mood": "p2"}])
        assert ann.about("paul") == ["Join", "Update"]

        # Both leave without a grace period.
        await ben.client.close()
        await paul.until("ben gone", lambda: len(paul.of("leave", key="ben")) == 2)
        assert (await paul.leave(LOBBY))["event"] == "ok"
        await ann.until("paul gone", lambda: "paul" not in ann.there())
        assert ann.about("paul") == ["Join", "Update", "Leave"]
        assert [call["topic"] for call in paul.of("channel_close")] == [LOBBY]

    run(f"meet-{package}", scenario)


@pytest.mark.parametrize("package", PACKAGES)
def test_a_lost_connection_is_not_noticed_and_a_goodbye_is(package: str) -> None:
    """A lost connection gets a grace period; `disconnect()` does not."""

    async def scenario(party: Party) -> None:
        olga = await party.stock(package, "olga", party.socket(1))
        paul = await party.stock(package, "paul", party.socket(0))
        for client in (olga, paul):
            await client.join(LOBBY, meta={})
        for client in (olga, paul):
            await client.until_listed(LOBBY, olga=1, paul=1)
        before, own = len(olga.received), len(paul.received)
        opened = len(paul.of("open"))
        paul.order("drop")
        await paul.until("open again", lambda: len(paul.of("open")) > opened)
        await paul.until(
            "synced", lambda: "sync" in [call["event"] for call in paul.received[own:]]
        )
        await asyncio.sleep(REAL_KNOBS.grace_connection_ms / 1_000 + 1)
        assert olga.received[before:] == []
        assert not {"join", "leave"} & {call["event"] for call in paul.received[own:]}
        paul.order("disconnect")
        loop = asyncio.get_running_loop()
        start = loop.time()
        await olga.until("paul gone", lambda: olga.of("leave", key="paul"))
        assert loop.time() - start < REAL_KNOBS.grace_connection_ms / 1_000

    run(f"lost-{package}", scenario)


@pytest.mark.parametrize("package", PACKAGES)
def test_the_older_framing_works_as_the_newer_one(package: str) -> None:
    """Two clients of two versions in one room."""

    async def scenario(party: Party) -> None:
        olga = await party.stock(package, "olga", party.socket(1))
        old = await party.stock(package, "old", party.socket(0), vsn="1.0.0")
        for client in (olga, old):
            assert (await client.join(LOBBY, meta={}))["event"] == "ok"
        for client in (olga, old):
            await client.until_listed(LOBBY, olga=1, old=1)
        assert (await old.leave(LOBBY))["event"] == "ok"
        await olga.until_listed(LOBBY, olga=1)

    run(f"framing-{package}", scenario)


@pytest.mark.parametrize("package", PACKAGES)
def test_a_user_named_like_an_object_property_breaks_no_client(package: str) -> None:
    """All handlers keep working, even in the older client, which throws on such a key."""

    async def scenario(party: Party) -> None:
        olga = await party.stock(package, "olga", party.socket(1))
        await olga.join(LOBBY, meta={})
        await olga.until_listed(LOBBY, olga=1)
        for name in ("constructor", "__proto__"):
            nasty = await party.stock(package, name, party.socket(0))
            await nasty.join(LOBBY, meta={"phx_ref": "forged"})
            expected = {"olga": 1, f"~{name}": 1}
            await olga.until_listed(LOBBY, **expected)
            assert (await olga.listed(LOBBY))[f"~{name}"][0]["phx_ref"] != "forged"
            await nasty.leave(LOBBY)
            await olga.until_listed(LOBBY, olga=1)

    run(f"names-{package}", scenario)


def test_a_token_in_the_subprotocol_is_taken() -> None:
    """The option `authToken` of phoenix 1.8."""

    async def scenario(party: Party) -> None:
        paul = await party.stock(
            "phoenix-1-8", "paul", party.socket(0), auth_token=party.token("paul")
        )
        await paul.join(LOBBY, meta={})
        await paul.until_listed(LOBBY, paul=1)

    run("subprotocol", scenario)


@pytest.mark.parametrize("package", PACKAGES)
def test_a_refused_request_returns_an_error_and_affects_nothing_else(package: str) -> None:
    """Covers a topic that is not a room, an unknown event, a large meta and too many channels."""

    async def scenario(party: Party) -> None:
        paul = await party.stock(package, "paul", party.socket(0))
        await paul.join(LOBBY, meta={})
        refused = await paul.join("user:olga")
        reason = "unmatched topic 'user:olga'; begin it with 'room:'"
        assert (refused["event"], refused["response"]) == ("error", {"reason": reason})
        refused = await paul.push(LOBBY, "shout", {})
        assert refused["event"] == "error"
        refused = await paul.push(LOBBY, "track", {"a": "x" * 5_000})
        assert refused["event"] == "error"
        for number in range(99):
            assert (await paul.join(f"room:{number}"))["event"] == "ok"
        refused = await paul.join("room:more")
        assert refused["response"] == {"reason": "too many channels joined"}
        await paul.until_listed(LOBBY, paul=1)
        assert len(paul.of("open")) == 1

    run(f"refused-{package}", scenario)


@pytest.mark.parametrize("package", PACKAGES)
def test_a_client_without_a_socket_polls(package: str) -> None:
    """Joins, updates and leaves, in both directions; others notice no difference."""

    async def scenario(party: Party) -> None:
        olga = await party.stock(package, "olga", party.socket(1))
        paul = await party.stock(package, "paul", party.socket(0), polls=True)
        for client in (olga, paul):
            assert (await client.join(LOBBY, meta={}))["event"] == "ok"
        for client in (olga, paul):
            await client.until_listed(LOBBY, olga=1, paul=1)

        # A poll fails, and the client reconnects.
        before, own = len(olga.received), len(paul.received)
        paul.order("drop")
        await paul.until(
            "synced", lambda: "sync" in [call["event"] for call in paul.received[own:]]
        )
        await asyncio.sleep(1)
        assert olga.received[before:] == []

        assert (await paul.push(LOBBY, "track", {"n": 2}))["event"] == "ok"
        await olga.until("paul's change", lambda: olga.of("leave", key="paul"))
        assert (await olga.push(LOBBY, "track", {"n": 3}))["event"] == "ok"
        await paul.until("olga's change", lambda: paul.of("leave", key="olga"))
        refused = await paul.push(LOBBY, "shout", {})
        assert refused["event"] == "error"

        # docs/clients/phoenix.md advises this: `disconnect()` never reaches the gateway.
        assert (await paul.push(LOBBY, "untrack", {}))["event"] == "ok"
        paul.order("disconnect")
        loop = asyncio.get_running_loop()
        start = loop.time()
        await olga.until_listed(LOBBY, olga=1)
        assert loop.time() - start < REAL_KNOBS.grace_connection_ms / 1_000

    run(f"polls-{package}", scenario)


@pytest.mark.parametrize("package", PACKAGES[1:])
def test_a_client_whose_socket_does_not_open_falls_back_to_polls(
    package: str,
) -> None:
    """A proxy blocks the upgrade. Version 1.6 has no fallback."""

    async def scenario(party: Party) -> None:
        front = await party.front(0, sockets=False)
        paul = await party.stock(package, "paul", front.url, fallback_ms=2_000)
        assert (await paul.join(LOBBY, meta={}))["event"] == "ok"
        await paul.until_listed(LOBBY, paul=1)

    run(f"fallback-{package}", scenario)
