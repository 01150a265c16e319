"""Writes records of every kind through every interface, and finds those that a kill has lost."""

import asyncio
import contextlib
import itertools
import time
from collections import Counter

import aiohttp

from presence_actors import connect
from presence_actors.backend import AsyncBackend
from presence_actors.core.grants import Scope
from presence_actors.lab.sim.promise.judge import NEVER, Judge, Record, Write
from presence_actors.signing.tokens import mint

_CALLERS = 8


def _in_an_hour():
    return int(time.time() + 3_600) * 1_000


class Kinds:
    """Each method writes for a new user. It returns a coroutine function that reads that back."""

    def __init__(self, url, key, kit, http):
        self._url, self._key, self._kit, self._http = url, key, kit, http
        self.connections = contextlib.AsyncExitStack()

    def _has_intent(self, user, **fields):
        async def is_kept(kinds):
            intent = await kinds._kit.intent(user)
            return all(getattr(intent, name) == value for name, value in fields.items())

        return is_kept

    def _is_refused(self, user, token):
        async def is_kept(kinds):
            return await kinds._status_of("GET", f"/v1/users/{user}/intent", token) == 401

        return is_kept

    def _has(self, read, expected):
        async def is_kept(kinds):
            return await read(kinds._kit) == expected

        return is_kept

    def _has_activities(self, user, *names):
        async def read(kit):
            return (*(await kit.statuses([user]))[user].activities,)

        return self._has(read, names)

    def _has_triggers(self, user, count):
        async def read(kit):
            # Right after a start, the list says that it is not complete.
            async with asyncio.timeout(5):
                while True:
                    listed = kit.triggers(user=user)
                    found = [one async for one in listed]
                    if listed.complete:
                        return len(found)

        return self._has(read, count)

    async def _status_of(self, method, path, token, body=None):
        headers = {"Authorization": f"Bearer {token}"}
        async with self._http.request(method, self._url + path, headers=headers, json=body) as got:
            return got.status

    async def _client(self, user):
        url = self._url.replace("http", "ws", 1)
        return await self.connections.enter_async_context(connect(url, self._kit.token(user)))

    async def client_invisible(self, user):
        await (await self._client(user)).set_intent("invisible")
        return self._has_intent(user, status="invisible")

    async def client_text(self, user):
        await (await self._client(user)).update_intent(text="lunch")
        return self._has_intent(user, text="lunch")

    async def http_invisible(self, user):
        token = mint(user, key=self._key)
        body = {"status": "invisible"}
        assert await self._status_of("PUT", f"/v1/users/{user}/intent", token, body) == 200
        return self._has_intent(user, status="invisible")

    async def http_block(self, user):
        token = mint("app", key=self._key, scopes=[Scope.PRIVACY])
        assert await self._status_of("PUT", f"/v1/users/{user}/hidden-from/bob", token) == 200
        return self._has(lambda kit: kit.blocked(user), ["bob"])

    async def invisible(self, user):
        await self._kit.set_intent(user, "invisible")
        return self._has_intent(user, status="invisible")

    async def visible_again(self, user):
        await self._kit.set_intent(user, "invisible")
        await self._kit.set_intent(user, "dnd")
        return self._has_intent(user, status="dnd")

    async def text(self, user):
        await self._kit.update_intent(user, text="lunch")
        return self._has_intent(user, text="lunch")

    async def block(self, user):
        await self._kit.block(user, f"{user}-watcher")

        async def read(kit):
            explained = await kit.explain(user, watcher=f"{user}-watcher")
            return await kit.blocked(user), explained["rule"]

        return self._has(read, ([f"{user}-watcher"], "blocked"))

    async def unblock(self, user):
        await self._kit.block(user, "bob", "cho")
        await self._kit.unblock(user, "bob")
        return self._has(lambda kit: kit.blocked(user), ["cho"])

    async def privacy(self, user):
        await self._kit.set_privacy(user, last_seen="nobody")

        async def read(kit):
            return (await kit.privacy(user)).last_seen

        return self._has(read, "nobody")

    async def revoke(self, user):
        token = self._kit.token(user)
        await self._kit.revoke(user)
        return self._is_refused(user, token)

    async def revoke_token(self, user):
        token = self._kit.token(user, token_id=user)
        await self._kit.revoke_token(user, until=_in_an_hour())
        return self._is_refused(user, token)

    async def log_out(self, user):
        token = self._kit.token(user)
        await self._kit.kick(user, revoke=True)
        return self._is_refused(user, token)

    async def activity(self, user):
        await self._kit.set_activity(user, "call", {}, until=_in_an_hour(), offline=True)
        return self._has_activities(user, "call")

    async def clear_activity(self, user):
        for name in ("call", "game"):
            await self._kit.set_activity(user, name, {}, until=_in_an_hour(), offline=True)
        await self._kit.clear_activity(user, "call")
        return self._has_activities(user, "game")

    async def trigger(self, user):
        await self._kit.when_gone("seat", user=user, after_s=86_400)
        return self._has_triggers(user, 1)

    async def cancel_trigger(self, user):
        for name in ("seat", "lock"):
            await self._kit.when_gone(name, user=user, after_s=86_400)
        await self._kit.cancel_when_gone("seat", user=user)
        return self._has_triggers(user, 1)

    async def forget(self, user):
        token = self._kit.token(user)
        await self._kit.forget(user)
        return self._is_refused(user, token)


KINDS = [name for name in vars(Kinds) if not name.startswith("_")]
#: A client would state its intent again after the start, and an erasure takes seconds.
_IN_THE_STREAM = [name for name in KINDS if not name.startswith(("client", "forget"))]


class Ledger:
    """Remembers the confirmed writes, over any number of starts of the service."""

    def __init__(self, key):
        self._key = key
        self._numbers = itertools.count()
        self._unread = []
        self.record = Record(0, 0, faults=[(0, NEVER)])

    def write_and_kill(self, url, kind, kill):
        """Call `kill` as a write of this kind is confirmed, under a stream of others."""

        async def stream(kinds):
            while True:
                await self._write(kinds, _IN_THE_STREAM[next(self._numbers) % len(_IN_THE_STREAM)])
                is_flowing.set()

        async def play():
            async with self._kinds(url) as kinds, asyncio.TaskGroup() as group:
                callers = [group.create_task(stream(kinds)) for _ in range(_CALLERS)]
                await is_flowing.wait()
                await self._write(kinds, kind)
                kill()
                for caller in callers:
                    caller.cancel()

        is_flowing = asyncio.Event()
        asyncio.run(play())

    def read_back(self, url):
        """Read the writes since the last call."""

        async def play():
            async with self._kinds(url) as kinds:
                while self._unread:
                    write, is_kept = self._unread.pop()
                    write.is_kept["a"] = await is_kept(kinds)

        asyncio.run(play())

    def lost(self):
        """Return the number of lost writes of each kind, by the judge of the promise."""
        return Counter(one.text.partition("-")[0] for one in Judge(self.record).breaches())

    def __str__(self):
        confirmed = sum(one.confirmed < NEVER for one in self.record.writes)
        return f"{confirmed} confirmed writes, {self.lost().total()} lost {dict(self.lost())}"

    async def _write(self, kinds, kind):
        user = f"{kind}-{len(self.record.writes)}"
        self.record.writes.append(write := Write(user, "a", begin=1))
        is_kept = await getattr(kinds, kind)(user)
        write.confirmed = 2
        self._unread.append((write, is_kept))

    @contextlib.asynccontextmanager
    async def _kinds(self, url):
        kit = AsyncBackend(url, key=self._key, timeout_s=60)
        async with kit, aiohttp.ClientSession() as http:
            kinds = Kinds(url, self._key, kit, http)
            async with kinds.connections:
                yield kinds
