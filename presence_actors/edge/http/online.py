"""Serves the lists of a namespace's online users and occupied rooms, by walks over replicas."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any, Final
from unicodedata import normalize

from aiohttp import web
from msgspec.structs import replace

from presence_actors.core.commands import FindHidden, FindSources
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId
from presence_actors.core.limits import ID_CHARACTERS_MAX
from presence_actors.core.online import RoomSlice, RoomWalk, ShardWalk, Slice, Sources, Walk
from presence_actors.core.trigger_views import TriggerSlice
from presence_actors.edge.http.calls import Api, Call
from presence_actors.edge.http.queries import limit_of
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.wire.certainty import with_certain
from presence_actors.wire.http_headers import COST_HEADER
from presence_actors.wire.peer import (
    ROOMS_SUBJECT,
    SLICE_SUBJECT,
    decode_slice,
    encode_slice_question,
)
from presence_actors.wire.validation import ROOM, identifier, plain_text, room_topic

#: Walks under way at one gateway. A node may scan one slice for each in one turn. Beyond: 503.
_WALKS_MAX: Final = 4
_RETRY_MS: Final = 1_000


async def page(call: Call) -> web.Response:
    """Answer with a page of the users that have a session."""
    query = call.request.query
    after = UserId(identifier(query["page"], what="page")) if "page" in query else None
    walk = await _walk(call, after, limit_of(query.get("limit")))
    found = walk.page()
    return walked(call, walk, replace(found, users=[*map(with_certain, found.users)]))


async def count(call: Call) -> web.Response:
    """Answer with the number of users that have a session."""
    walk = await _walk(call, None, None)
    return walked(call, walk, walk.count())


async def rooms(call: Call) -> web.Response:
    """Answer with a page of the rooms that have a visible user."""
    query = call.request.query
    start = query.get("prefix", "").removeprefix(ROOM)
    prefix = ROOM + plain_text(start, what="prefix", characters_max=ID_CHARACTERS_MAX)
    after = room_topic(query["page"], what="page") if "page" in query else None
    limit = limit_of(query.get("limit"))
    async with walking(call, FindSources(after_room=after)) as sources:
        walk = RoomWalk(
            sources,
            call.identity.namespace,
            prefix=prefix,
            after=after,
            limit=limit,
            search=_search(call),
        )
        while not walk.is_done:
            await ask_slices(call.api, walk, ROOMS_SUBJECT, RoomSlice)
            walk.count((await call.run(FindHidden(walk.occupants()))).hidden)
    return walked(call, walk, walk.page())


def walked(call: Call, walk: ShardWalk[Any, Any], body: object) -> web.Response:
    """Return the result of a walk, and its cost if the caller may know of hidden users."""
    if Scope.EXPLAIN not in call.identity.scopes:
        return answer(body)
    return answer(body, headers={COST_HEADER: str(walk.full_slices)})


def _search(call: Call) -> str:
    text = call.request.query.get("search", "")
    return normalize("NFC", plain_text(text, what="search", characters_max=ID_CHARACTERS_MAX))


async def _walk(call: Call, after: UserId | None, limit: int | None) -> Walk:
    async with walking(call, FindSources(after)) as sources:
        walk = Walk(
            sources, call.identity.namespace, after=after, limit=limit, search=_search(call)
        )
        await ask_slices(call.api, walk, SLICE_SUBJECT, Slice)
    return walk


@contextlib.asynccontextmanager
async def walking(call: Call, find: FindSources) -> AsyncIterator[Sources]:
    """Count a walk as under way, and yield its sources."""
    api = call.api
    # The command goes first, because it refuses a revoked token.
    sources = (await call.run(find)).sources or Sources()
    if api.walks >= _WALKS_MAX:
        what = f"{_WALKS_MAX} listings are already under way"
        raise GatewayBusy(what=what, where="the gateway", retry_after_ms=_RETRY_MS)
    api.walks += 1
    try:
        yield sources
    finally:
        api.walks -= 1


async def ask_slices[S: (Slice, RoomSlice, TriggerSlice)](
    api: Api, walk: ShardWalk[Any, S], subject: str, kind: type[S]
) -> None:
    """Send a walk's questions until it has none."""
    while (asked := walk.question()) is not None:
        worker, question = asked[0], encode_slice_question(asked[1])
        answered = None if api.ask_slice is None else await api.ask_slice(worker, subject, question)
        walk.take(worker, decode_slice(answered, kind))
