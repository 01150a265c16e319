"""Serves the list and the number of a namespace's online users, by a walk over the replicas."""

from __future__ import annotations

from typing import Final

from aiohttp import web
from msgspec.structs import replace

from presence_actors.core.commands import FindSources
from presence_actors.core.ids import UserId
from presence_actors.core.online import Sources, Walk
from presence_actors.edge.http.calls import Call
from presence_actors.edge.http.queries import limit_of
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.wire.certainty import with_certain
from presence_actors.wire.peer import decode_slice, encode_slice_question
from presence_actors.wire.validation import identifier

__all__ = ["count", "page"]

#: Walks under way at one gateway. A node may scan one slice for each in one turn. Beyond: 503.
_WALKS_MAX: Final = 4
_RETRY_MS: Final = 1_000


async def page(call: Call) -> web.Response:
    """Answer with a page of the users that have a session."""
    query = call.request.query
    after = UserId(identifier(query["page"], what="page")) if "page" in query else None
    found = (await _walk(call, after, limit_of(query.get("limit")))).page()
    return answer(replace(found, users=[*map(with_certain, found.users)]))


async def count(call: Call) -> web.Response:
    """Answer with the number of users that have a session."""
    return answer((await _walk(call, None, None)).count())


async def _walk(call: Call, after: UserId | None, limit: int | None) -> Walk:
    api = call.api
    # The command goes first, because it refuses a revoked token.
    sources = (await call.run(FindSources(after))).sources or Sources()
    if api.walks >= _WALKS_MAX:
        what = f"{_WALKS_MAX} listings are already under way"
        raise GatewayBusy(what=what, where="the gateway", retry_after_ms=_RETRY_MS)
    walk = Walk(sources, call.identity.namespace, after=after, limit=limit)
    api.walks += 1
    try:
        while (asked := walk.question()) is not None:
            worker, question = asked[0], encode_slice_question(asked[1])
            answered = None if api.ask_slice is None else await api.ask_slice(worker, question)
            walk.take(worker, decode_slice(answered))
    finally:
        api.walks -= 1
    return walk
