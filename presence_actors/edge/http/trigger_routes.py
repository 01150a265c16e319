"""Serves the routes that set, cancel and list triggers."""

import base64
from typing import Annotated, Final

import msgspec
from aiohttp import web
from msgspec import UNSET
from msgspec.structs import replace

from presence_actors.core.commands import FindSources, WhenGone
from presence_actors.core.ids import ShardId, UserId, room_name
from presence_actors.core.online import TriggerWalk
from presence_actors.core.shared.trigger_records import trigger_key
from presence_actors.core.trigger_views import ListedTrigger, TriggerQuestion, TriggerSlice
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.http.calls import Call
from presence_actors.edge.http.notable import USERS_AT_ONCE, excused_among, wants_notable
from presence_actors.edge.http.online import ask_slices, walked, walking
from presence_actors.edge.http.queries import limit_of
from presence_actors.edge.http.responses import answer
from presence_actors.wire.http_bodies import BackBody, TriggerBody, back_of, trigger_of
from presence_actors.wire.peer import TRIGGERS_SUBJECT
from presence_actors.wire.validation import FrameRefused, identifier, room_topic


class _Last(msgspec.Struct, frozen=True, array_like=True):
    """The last trigger of a page: its id, and its names or else its shard."""

    id: str
    place: TriggerBody | Annotated[int, msgspec.Meta(ge=0)]
    is_back: bool = False


_LAST: Final = msgspec.json.Decoder(_Last)


class _Named(msgspec.Struct, frozen=True):
    id: str
    user: str | None
    room: str | None


class TriggerCancelled(_Named, frozen=True):
    """A trigger that is not armed any more, if it was."""

    ended: bool


class TriggerSet(_Named, frozen=True):
    """A trigger that is armed and saved."""

    after_ms: int


class BackSet(_Named, frozen=True):
    """A trigger for an arrival that is armed and saved."""


async def set_trigger(call: Call) -> web.Response:
    """Set a trigger."""
    body = await call.body(TriggerBody)
    command = trigger_of(body, call.request.match_info["trigger"])
    await call.run(command)
    return answer(TriggerSet(*_names(command), command.after_ms))


async def set_back(call: Call) -> web.Response:
    """Set a trigger for an arrival."""
    command = back_of(await call.body(BackBody), call.request.match_info["trigger"])
    await call.run(command)
    return answer(BackSet(*_names(command)))


async def cancel(call: Call) -> web.Response:
    """End a trigger without a webhook."""
    names, name = call.request.query, call.request.match_info["trigger"]
    return await _cancel(call, trigger_of(TriggerBody(**names), name))


async def cancel_back(call: Call) -> web.Response:
    """End a trigger for an arrival without a webhook."""
    names, name = call.request.query, call.request.match_info["trigger"]
    return await _cancel(call, back_of(BackBody(**names), name))


async def _cancel(call: Call, command: WhenGone) -> web.Response:
    result = await call.run(replace(command, cancels=True))
    return answer(TriggerCancelled(*_names(command), bool(result.ended)))


def _names(command: WhenGone) -> tuple[str, str | None, str | None]:
    return command.id, command.user, command.room and room_name(command.room)


async def page(call: Call) -> web.Response:
    """Answer with a page of the armed triggers."""
    query, namespace = call.request.query, call.identity.namespace
    question = TriggerQuestion(
        namespace,
        ShardId(0),
        id=identifier(query["id"], what="id") if "id" in query else None,
        user=UserId(identifier(query["user"], what="user")) if "user" in query else None,
        room=room_topic(query["room"], what="room") if "room" in query else None,
        only_notable=wants_notable(call),
        knows_back=True,
    )
    find, limit, shard = FindSources(), limit_of(query.get("limit")), None
    if "page" in query:
        last, shard = _last_in(query["page"])
        find = FindSources(after_room=last.room) if last.room else FindSources(last.user)
        key = trigger_key(namespace, last.id, last.user, last.room, is_back=last.is_back)
        question = replace(question, after=key[1:])
    async with walking(call, find) as sources:
        question = replace(question, shard=sources.first if shard is None else shard)
        walk = TriggerWalk(sources, question, limit=limit)
        await ask_slices(call.api, walk, TRIGGERS_SUBJECT, TriggerSlice)
        while question.only_notable and (users := walk.unchecked()[:USERS_AT_ONCE]):
            walk.excuse(users, await excused_among(call, users))
            await ask_slices(call.api, walk, TRIGGERS_SUBJECT, TriggerSlice)
    following = None if walk.last is None else _page_after(*walk.last)
    return walked(call, walk, walk.page(following))


def _page_after(last: ListedTrigger, shard: ShardId) -> str:
    names = TriggerBody(user=last.user or UNSET, room=last.room or UNSET)
    place = names if last.user or last.room else shard
    fields = (last.id, place, True) if last.is_back else (last.id, place)
    return base64.urlsafe_b64encode(msgspec.json.encode(fields)).decode().rstrip("=")


def _last_in(text: str) -> tuple[WhenGone, ShardId | None]:
    """Return the last trigger of the previous page, and its shard if it has no names."""
    try:
        last = _LAST.decode(base64.urlsafe_b64decode(text + "=="))
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        reason = "page is invalid; give the `next` of the previous page"
        raise FrameRefused(ErrorCode.BAD_FRAME, reason) from error
    if isinstance(last.place, int):
        return trigger_of(TriggerBody(), last.id), ShardId(last.place)
    return replace(trigger_of(last.place, last.id), is_back=last.is_back), None
