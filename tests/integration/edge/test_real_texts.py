"""Real-world names and texts, written and read through every interface of a gateway.

All writers are devices of one user in one room, and each reader must see them all.
"""

import asyncio
import contextlib
import io
import json
import re
import time
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from urllib.parse import quote

import aiohttp
import jwt
import pytest
import yarl

from presence_actors import connect
from presence_actors.cli.act.listing import entries_table
from presence_actors.cli.output import console
from presence_actors.config import Knobs
from presence_actors.errors import PresenceError, UsageError
from tests.integration.quick_zone import QuickZone
from tests.integration.receiver import WebhookReceiver
from tests.real_texts import TEXTS, text_at

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

KEY = b"0123456789abcdef0123456789abcdef"
STEP_SECONDS = 20


def token_of(user, **claims):
    """Mint a token as a backend would, without normalising the name."""
    now = int(time.time())
    return jwt.encode(
        {"sub": user, "iat": now, "exp": now + 600, "aud": "presence", **claims}, KEY, "HS256"
    )


def escaped(text):
    return quote(text, safe="")


class Service:
    """Two gateways, and clients for each of their interfaces."""

    def __init__(self, cluster, http, stack, receiver):
        self.receiver = receiver
        self.urls = cluster.urls
        self.http = http
        self.stack = stack

    async def ask(self, method, path, *, user="shop", **more):
        scopes = "presence:read presence:intent presence:publish presence:kick"
        token = token_of(user, **({"scope": scopes} if user == "shop" else {}))
        # Send the URL unchanged. Normalising it here would hide how the gateway handles it.
        url = yarl.URL(self.urls[0].replace("ws://", "http://") + path, encoded=True)
        headers = {"Authorization": f"Bearer {token}"}
        async with self.http.request(method, url, headers=headers, **more) as answer:
            return answer.status, await answer.json()

    async def socket(self, path, **query):
        words = "&".join(f"{name}={escaped(value)}" for name, value in query.items())
        url = yarl.URL(f"{self.urls[1]}{path}?{words}", encoded=True)
        return await self.stack.enter_async_context(self.http.ws_connect(url))

    async def client(self, user, encoding):
        return await self.stack.enter_async_context(
            connect(self.urls[0], token_of(user), encoding=encoding, device=encoding)
        )


@asynccontextmanager
async def service():
    """Start the service, and close it with all its connections on exit."""
    async with (
        WebhookReceiver(KEY) as receiver,
        QuickZone(knobs=Knobs(), token_key=KEY, webhook=(receiver.url, KEY)) as cluster,
        aiohttp.ClientSession() as http,
        AsyncExitStack() as stack,
    ):
        yield Service(cluster, http, stack, receiver)


async def heard(socket, *events):
    """Return the payload of the next frame with one of these events, in either Phoenix version."""
    while True:
        frame = json.loads(await socket.receive_str(timeout=STEP_SECONDS))
        name, payload = (frame["event"], frame["payload"]) if isinstance(frame, dict) else frame[3:]
        if name in events:
            return payload


async def first_event(service, query, kind):
    """Return the first frame of this type in an event stream."""
    url = yarl.URL(f"{service.urls[1].replace('ws://', 'http://')}/v1/events?{query}", encoded=True)
    headers = {"Authorization": f"Bearer {token_of('reader')}"}
    async with service.http.get(url, headers=headers) as answer, asyncio.timeout(STEP_SECONDS):
        async for line in answer.content:
            frame = json.loads(line.removeprefix(b"data: ")) if line.startswith(b"data: {") else {}
            if frame.get("type") == kind:
                return frame
    raise AssertionError("the stream ended")


# --- writers: a device of this user is in this room, with this meta -------------------------------


async def by_client(service, user, room, meta, encoding="json"):
    client = await service.client(user, encoding)
    await client.join(f"room:{room}", meta)


async def by_msgpack(service, user, room, meta):
    await by_client(service, user, room, meta, "msgpack")


async def by_phoenix(service, user, room, meta):
    socket = await service.socket("/socket/websocket", vsn="2.0.0", token=token_of(user))
    await socket.send_json(["1", "1", f"room:{room}", "phx_join", {"meta": meta}])
    reply = await heard(socket, "phx_reply")
    assert reply["status"] == "ok", reply


async def supabase_join(service, user, room):
    socket = await service.socket("/realtime/v1/websocket", vsn="1.0.0", apikey=token_of(user))
    config = {"presence": {"key": ""}, "broadcast": {}, "postgres_changes": [], "private": False}
    frame = {"topic": f"realtime:{room}", "ref": "1", "join_ref": "1"}
    await socket.send_json(frame | {"event": "phx_join", "payload": {"config": config}})
    reply = await heard(socket, "phx_reply")
    assert reply["status"] == "ok", reply
    return socket, frame


async def by_supabase(service, user, room, meta):
    socket, frame = await supabase_join(service, user, room)
    payload = {"type": "presence", "event": "track", "payload": meta}
    await socket.send_json(frame | {"event": "presence", "payload": payload, "ref": "2"})
    assert (await heard(socket, "phx_reply"))["status"] == "ok"


async def by_heartbeat(service, user, room, meta):
    body = {"session": "door", "rooms": {f"room:{room}": meta}}
    status, answer = await service.ask("POST", "/v1/heartbeat", user=user, json=body)
    assert status == 200, answer


async def by_app_server(service, user, room, meta):
    path = f"/v1/users/{escaped(user)}/presence/calendar"
    status, answer = await service.ask("PUT", path, json={"rooms": {f"room:{room}": meta}})
    assert status == 200, answer


WRITERS = (by_client, by_msgpack, by_phoenix, by_supabase, by_heartbeat, by_app_server)


# --- readers: the user and the note of each device in a room --------------------------------------


async def in_client(service, room, encoding="json"):
    client = await service.client("reader", encoding)
    watched = await client.observe(f"room:{room}")
    return [(entry.key, entry.meta.get("note")) for entry in watched.entries.values()]


async def in_msgpack(service, room):
    return await in_client(service, room, "msgpack")


async def in_rest(service, room):
    status, answer = await service.ask("GET", f"/v1/topics/{escaped('room:' + room)}")
    assert status == 200, answer
    return [(entry["key"], entry["meta"].get("note")) for entry in answer["entries"]]


async def in_event_stream(service, room):
    frame = await first_event(service, f"topics={escaped('room:' + room)}", "snap")
    return [(entry["key"], entry["meta"].get("note")) for entry in frame["state"]]


def of_presences(state):
    """Both stock protocols have {key: {"metas": [...]}}."""
    return [(key, meta.get("note")) for key, user in state.items() for meta in user["metas"]]


async def in_phoenix(service, room):
    socket = await service.socket("/socket/websocket", vsn="2.0.0", token=token_of("reader"))
    await socket.send_json(["1", "1", f"room:{room}", "phx_join", {}])
    return of_presences(await heard(socket, "presence_state"))


async def in_supabase(service, room):
    socket, _frame = await supabase_join(service, "reader", room)
    return of_presences(await heard(socket, "presence_state"))


async def in_terminal(service, room):
    client = await service.client("reader", "json")
    watched = await client.observe(f"room:{room}")
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        console().print(entries_table(watched.entries.values()))
    lines = printed.getvalue().splitlines()[1:]
    found = [re.fullmatch(r"(.*?) +online +\S+ +[\d:]+ +(.*?) *", line) for line in lines]
    return [(row[1], json.loads(row[2] or "{}").get("note")) for row in found]


READERS = (
    in_client,
    in_msgpack,
    in_rest,
    in_event_stream,
    in_phoenix,
    in_supabase,
    in_terminal,
)


# --- intents and user statuses --------------------------------------------------------------------


async def choice_by_client(service, user, **choice):
    client = await service.client(user, "json")
    await client.set_intent("dnd", **choice)


async def choice_by_msgpack(service, user, **choice):
    client = await service.client(user, "msgpack")
    await client.set_intent("dnd", **choice)


async def choice_by_app_server(service, user, **choice):
    body = {"status": "dnd", **choice}
    status, answer = await service.ask("PUT", f"/v1/users/{escaped(user)}/intent", json=body)
    if status != 200:
        raise UsageError(answer["message"])


CHOOSERS = (choice_by_client, choice_by_msgpack, choice_by_app_server)


async def status_in_client(service, user):
    client = await service.client("reader", "msgpack")
    watched = (await client.watch([user])).statuses[user]
    return watched.user, watched.text


async def status_in_rest(service, user):
    status, answer = await service.ask("GET", f"/v1/users?ids=nobody,{escaped(user)}")
    assert status == 200, answer
    _nobody, shown = answer["users"]
    return shown["user"], shown.get("text", "")


async def status_in_event_stream(service, user):
    frame = await first_event(service, f"users={escaped(user)}", "status")
    return frame["user"], frame.get("text", "")


STATUS_READERS = (status_in_client, status_in_rest, status_in_event_stream)


async def not_told_of(service, users):
    """Return the users that no webhook has reported by the timeout."""
    for _attempt in range(10 * STEP_SECONDS):
        users = users - {user for user, _status in service.receiver.accepted()}
        if not users:
            break
        await asyncio.sleep(0.1)
    return users


async def settled(read, wanted):
    """Call `read` until it returns `wanted` or time is up, and return its last result.

    A gateway acknowledges a write before the other gateway has the change.
    """
    for _attempt in range(20 * STEP_SECONDS):
        if (answer := await read()) == wanted:
            break
        await asyncio.sleep(0.05)
    return answer


async def attempt(wrong, what, work):
    """Await `work`, and record a failure in `wrong` so that one run reports all failures."""
    try:
        return await work
    except (AssertionError, KeyError, ValueError, PresenceError, aiohttp.ClientError) as error:
        wrong[what] = str(error) or repr(error)
        return None


async def test_names_and_texts_survive_a_round_trip():
    wrong = {}
    async with service() as here:
        for index, (what, (given, kept)) in enumerate(TEXTS["names"].items()):
            text, _ = text_at(index)
            for write in WRITERS:
                note = {"note": text}
                await attempt(wrong, (what, write.__name__), write(here, given, given, note))
            all_devices = [(kept, text)] * len(WRITERS)
            for read in READERS:

                async def devices(read=read, room=given):
                    return [device for device in await read(here, room) if device[0] != "reader"]

                seen = await attempt(wrong, (what, read.__name__), settled(devices, all_devices))
                if seen != all_devices:
                    wrong.setdefault((what, read.__name__), seen)
            for turn, choose in enumerate(CHOOSERS):
                # Vary the text. Otherwise the previous writer's text would pass the check.
                text, shown = text_at(index + turn)
                await attempt(wrong, (what, choose.__name__), choose(here, given, text=text))
                for read in STATUS_READERS:
                    seen = await attempt(
                        wrong,
                        (what, read.__name__),
                        settled(partial(read, here, given), (kept, shown)),
                    )
                    if seen != (kept, shown):
                        wrong.setdefault((what, choose.__name__, read.__name__), seen)
        untold = await not_told_of(here, {kept for _given, kept in TEXTS["names"].values()})
        assert untold == set()
    assert wrong == {}


async def test_invalid_input_is_refused_with_its_cause():
    wrong = {}

    async def refused(what, word, work):
        said = {}
        await attempt(said, what, work)
        if word not in said.get(what, "taken"):
            wrong[what] = said.get(what, "taken")

    async with service() as here:
        for what, (name, word) in TEXTS["bad_names"].items():
            for write in WRITERS:
                await refused((what, write.__name__), word, write(here, "ann", name, {}))
            for write in (by_client, by_heartbeat):
                await refused((what, "token", write.__name__), word, write(here, name, "lobby", {}))
        for what, (until, word) in TEXTS["bad_times"].items():
            for choose in CHOOSERS:
                await refused((what, choose.__name__), word, choose(here, "ann", until=until))
    assert wrong == {}
