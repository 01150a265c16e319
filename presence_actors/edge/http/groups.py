"""Serves the routes that declare and read groups."""

import asyncio
from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import asdict

from presence_actors.core.commands import ChangeGroup, ListMembers, ReadGroup
from presence_actors.core.ids import UserId
from presence_actors.core.limits import (
    GROUP_BODY_BYTES_MAX,
    GROUP_KEY_CHARACTERS_MAX,
    GROUP_LOAD_MS_MAX,
    GROUP_MEMBERS_MAX,
    QUERY_ENTRIES_MAX,
)
from presence_actors.core.vocabulary import ErrorCode, Member, UserStatus, Window
from presence_actors.edge.http.calls import Call
from presence_actors.edge.http.responses import answer
from presence_actors.wire.validation import FrameRefused, identifier, plain_text, user_id

#: How long a caller waits for a change. The largest takes a fraction of that.
_CHANGE_MS: Final = 30_000
#: Members that are validated before other work gets its turn.
_CHECKED_AT_ONCE: Final = 1_000

_Given = list[str] | dict[str, str | None]


class MembersBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All members of a group: their ids, or for each id the key by which she is sorted."""

    members: _Given


class MembersChangeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The members to add or to give another key, and those to remove."""

    add: _Given = []
    remove: list[str] = []


class GroupSize(msgspec.Struct, frozen=True):
    """A group whose change is saved, and its number of members."""

    group: str
    size: int


class GroupMembers(msgspec.Struct, frozen=True):
    """All members of a group, each with her key."""

    group: str
    members: dict[UserId, str]


class ListedMember(msgspec.Struct, frozen=True):
    """A member with her status. An absent one has no text and no emoji."""

    user: str
    status: UserStatus
    key: str
    text: str
    emoji: str


class Group(msgspec.Struct, frozen=True):
    """The counts of a group by status, and its members from `start` on, the present ones first."""

    group: str
    online: int
    away: int
    dnd: int
    unreachable: int
    offline: int
    unknown: int
    certain: bool
    start: int
    members: list[ListedMember]


async def declare(call: Call) -> web.Response:
    """Replace all members of a group."""
    body = await call.body(MembersBody, GROUP_BODY_BYTES_MAX)
    given = await _checked(body.members, "members")
    return await _change(call, ChangeGroup(_group(call), given, replaces=True))


async def change(call: Call) -> web.Response:
    """Add and remove members."""
    body = await call.body(MembersChangeBody, GROUP_BODY_BYTES_MAX)
    add, remove = await _checked(body.add, "add"), await _checked(body.remove, "remove")
    if both := add.keys() & remove.keys():
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{min(both)!r} is both in add and in remove")
    return await _change(call, ChangeGroup(_group(call), add, [*remove]))


async def _change(call: Call, command: ChangeGroup) -> web.Response:
    result = await call.run(command, wait_ms=_CHANGE_MS)
    return answer(GroupSize(command.group, result.size))


async def _checked(given: _Given, what: str) -> dict[UserId, str]:
    """Return members with normalised ids and keys, or raise `FrameRefused`."""
    keys = given if isinstance(given, dict) else dict.fromkeys(given)
    if len(keys) > GROUP_MEMBERS_MAX:
        error = f"{what} has {len(keys):,} users; a group may have {GROUP_MEMBERS_MAX:,} members"
        raise FrameRefused(ErrorCode.TOO_MANY, error)
    checked: dict[UserId, str] = {}
    for number, (name, key) in enumerate(keys.items(), start=1):
        user = user_id(name, what=f"the id {name[:40]!r} in {what}")
        checked[user] = plain_text(
            key or "", what=f"the key of {user}", characters_max=GROUP_KEY_CHARACTERS_MAX
        )
        if not number % _CHECKED_AT_ONCE:
            await asyncio.sleep(0)
    return checked


async def members(call: Call) -> web.Response:
    """Answer with all members of a group, without their statuses."""
    group = _group(call)
    result = await call.run(ListMembers(group), wait_ms=GROUP_LOAD_MS_MAX)
    return answer(GroupMembers(group, result.members))


async def read(call: Call) -> web.Response:
    """Answer with the counts of a group, and a window of its members."""
    start = _number(call, "start", GROUP_MEMBERS_MAX)
    command = ReadGroup(_group(call), Window(start, _number(call, "size", QUERY_ENTRIES_MAX)))
    result = await call.run(command, call.permits(), wait_ms=GROUP_LOAD_MS_MAX)
    if result.counts is None:
        raise TypeError(result)
    found: list[Member] = [] if result.window is None else result.window.members
    listed = [ListedMember(**asdict(one)) for one in found]
    return answer(Group(**asdict(result.counts), start=start, members=listed))


def _group(call: Call) -> str:
    return identifier(call.request.match_info["group"], what="group")


def _number(call: Call, name: str, maximum: int) -> int:
    text = call.request.query.get(name, "0")
    if not (len(text) <= len(str(maximum)) and text.isascii() and text.isdigit()) or (
        int(text) > maximum
    ):
        raise FrameRefused(ErrorCode.BAD_FRAME, f"{name} = {text[:40]!r}: must be 0 to {maximum}")
    return int(text)
