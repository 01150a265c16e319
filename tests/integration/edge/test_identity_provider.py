"""A gateway that starts before it has the keys of its identity provider."""

import pytest
from aiohttp import WSServerHandshakeError

from presence_actors.core.vocabulary import CloseCode, ErrorCode, Hello
from presence_actors.edge.auth import key_cache
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver.limits import EdgeLimits
from tests.integration.edge.scripted import Gateway, Play
from tests.key_pairs import KeyPair, KeyServer, jwks, provider

pytestmark = pytest.mark.sockets

PAIR = KeyPair("k1")


async def test_clients_may_retry_until_the_keys_arrive(play: Play, monkeypatch) -> None:
    monkeypatch.setattr(key_cache, "_START_S_MAX", 0)
    monkeypatch.setattr(key_cache, "_LOAD_S_MAX", None)
    token = PAIR.sign()

    async with KeyServer(jwks(PAIR)) as server:
        server.answering.clear()
        verifier = TokenVerifier(None, idp=provider(server.url, open=True))
        async with Gateway(verifier=verifier, limits=EdgeLimits(refusal_ms=0)) as gateway:
            client = await gateway.connect()
            await client.say(Hello(token=token))
            assert (await client.hear())["code"] == ErrorCode.UNAVAILABLE
            assert (await client.end())[0] == CloseCode.BUSY
            bearer = f"Bearer {token}"
            status, _, headers = await gateway.get("/v1/topics/lobby", Authorization=bearer)
            assert (status, headers["Retry-After"]) == (503, "1")
            broadcast = f"{gateway.url}/realtime/v1/api/broadcast"
            async with gateway.http.post(broadcast, headers={"apikey": token}) as response:
                assert response.status == 503
            with pytest.raises(WSServerHandshakeError, match=r"^503"):
                await gateway.http.ws_connect(f"{gateway.url}/socket/websocket?token={token}")
            _, body, _ = await gateway.get(f"/socket/longpoll?vsn=2.0.0&token={token}")
            assert body["status"] == 500

            server.answering.set()
            while status == 503:
                status, _, _ = await gateway.get("/v1/topics/lobby", Authorization=bearer)
            assert status == 200
            await gateway.greet(token=token)
