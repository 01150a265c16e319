"""An app that makes the usual mistakes at a zone's second gateway, and what a console asks."""

import asyncio
import contextlib
import json
import time

import aiohttp
import jwt
import pytest
from aiohttp import web

from presence_actors import connect
from presence_actors.backend import AsyncBackend, WebhookRefused
from presence_actors.edge.auth.console_tokens import console_token
from presence_actors.embedded import Server
from presence_actors.errors import PresenceError
from presence_actors.links.cluster_secret import ClusterSecret

KEY = b"thirty-two bytes that guard none"
HOOK_KEY = b"thirty-two bytes that sign hooks"
MARKUP = '<img src="/supplied.png" onerror="document.title=1">'


def expired(user, *, key=KEY, **claims):
    now = int(time.time())
    given = {"sub": user, "aud": "presence", "iat": now - 120, "exp": now - 60, **claims}
    return jwt.encode(given, key, "HS256")


class App:
    """Its handler verifies with `hook_key`, and fails for the users in `failing`."""

    def __init__(self):
        self.hook_key = HOOK_KEY
        self.failing = {}
        self.stack = contextlib.AsyncExitStack()

    async def __aenter__(self):
        application = web.Application()
        application.router.add_post("/hook", self._handle)
        runner = web.AppRunner(application, access_log=None)
        await runner.setup()
        self.stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}/hook"
        server = Server(nodes=2, token_key=KEY, webhook_key=HOOK_KEY, webhook=url)
        self.server = await self.stack.enter_async_context(server)
        self.http = await self.stack.enter_async_context(aiohttp.ClientSession())
        self.kit = self.kit_of("default")
        return self

    async def __aexit__(self, *_):
        await self.stack.aclose()

    async def _handle(self, request):
        kit = AsyncBackend(self.server.urls, webhook_key=self.hook_key)
        try:
            event = kit.read_any_webhook(request.headers, await request.read())
        except WebhookRefused as error:
            raise web.HTTPUnauthorized(text=str(error)) from error
        if event.user in self.failing:
            raise web.HTTPInternalServerError(text=self.failing[event.user])
        return web.Response(text="thanks")

    def kit_of(self, namespace):
        return AsyncBackend(self.server.urls[1], key=KEY, namespace=namespace)

    def operator_token(self, namespace="default", *, ttl_s=600):
        secret = ClusterSecret.decode(self.server._zone._settings.link_secret.value)
        return console_token(secret.keys, namespace, int(time.time()), int(time.time()) + ttl_s)

    async def user(self, name, *rooms, namespace="default", **options):
        token = self.kit_of(namespace).token(name, join=rooms)
        client = await self.stack.enter_async_context(
            connect(self.server.urls[1], token, **options)
        )
        for room in rooms:
            await client.join(room)
        return client

    async def join_with_a_wrong_permit(self, name, room="table:ann", *, namespace="default"):
        client = await self.user(name, namespace=namespace)
        permit = self.kit_of(namespace).permit(name, join=["table-ann"])
        with pytest.raises(PresenceError, match=f"{name} may not join"):
            await client.join(room, permit=permit)
        return client

    async def set_triggers_around_a_mistake(self):
        """Set one trigger for a misspelt room, among hundreds for which nothing is wrong."""
        await self.user("ann", "hall")
        await self.user("ben", "table:ben")
        await self.kit.set_intent("ivy", "invisible")
        token = self.kit.token("ivy", join=["lobby", "table-ivy"], visible_in=["table-ivy"])
        ivy = await self.stack.enter_async_context(connect(self.server.urls[1], token))
        await asyncio.gather(ivy.join("lobby"), ivy.join("table-ivy"))
        lea = await self.user("lea", "design")
        await self.until("/v1/rooms", self.operator_token(), lambda text: "design" in text)
        await lea.close()
        await self.until("/v1/rooms", self.operator_token(), lambda text: "design" not in text)
        for batch in range(10):
            sound = [(f"{batch}-{number}", "ann", "hall") for number in range(20)]
            hidden = [(f"{batch}-{number}", "ivy", "lobby") for number in range(3)]
            await asyncio.gather(
                *(
                    self.kit.when_gone(name, user=user, room=room, after_s=600)
                    for name, user, room in sound + hidden
                )
            )
        await self.kit.when_gone("left", user="lea", room="design", after_s=119)
        await self.kit.when_gone("offline", user="ivy", after_s=600)
        await self.kit.when_gone("misspelt", user="ben", room="table-ben", after_s=36 * 3_600)

    async def say_hello(self, token):
        """Return the gateway's first frame."""
        url = f"{self.server.urls[1]}/ws"
        async with self.http.ws_connect(url, protocols=["presence.v1.json"]) as socket:
            await socket.send_json({"type": "hello", "v": 1, "token": token})
            return await socket.receive_json()

    async def connect_from(self, origin):
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await self.http.ws_connect(f"{self.server.urls[1]}/ws", origin=origin)

    async def get(self, path, token, *, status=200, method="GET"):
        """Ask the first gateway."""
        headers = {"Authorization": f"Bearer {token}"}
        async with self.http.request(method, self.server.http_url + path, headers=headers) as reply:
            assert reply.status == status, await reply.text()
            return await reply.json()

    async def until(self, path, token, holds):
        """Return the first answer whose JSON text `holds`."""
        async with asyncio.timeout(20):
            while not holds(json.dumps(found := await self.get(path, token))):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        return found
