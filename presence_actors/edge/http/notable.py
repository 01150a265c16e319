"""Helps the lists that have the parameter `notable`, which asks for what hints at a mistake."""

import asyncio
from collections.abc import Iterable
from typing import Final

from presence_actors.core.commands import Explain
from presence_actors.core.grants import Scope
from presence_actors.core.ids import UserId
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.http.calls import Call
from presence_actors.wire.validation import FrameRefused

#: The users whose topics one call loads at a time.
USERS_AT_ONCE: Final = 50
_FLAGS: Final = {"true": True, "false": False}


def wants_notable(call: Call) -> bool:
    """Return the parameter, or raise `FrameRefused`. Such a list tells who is invisible."""
    is_wanted = _FLAGS.get(call.request.query.get("notable", "false"))
    if is_wanted is None:
        raise FrameRefused(ErrorCode.BAD_FRAME, "notable must be true or false")
    if is_wanted:
        call.require(Scope.EXPLAIN)
    return is_wanted


async def excused_among(call: Call, users: Iterable[UserId | None]) -> set[UserId]:
    """Return the users who may be in a room unseen. A room's shard does not have their intents."""
    asked, excused = [*dict.fromkeys(filter(None, users))], set[UserId]()
    for start in range(0, len(asked), USERS_AT_ONCE):
        commands = (call.run(Explain(user)) for user in asked[start : start + USERS_AT_ONCE])
        standings = filter(None, (result.standing for result in await asyncio.gather(*commands)))
        excused.update(one.shown.user for one in standings if one.may_be_unseen)
    return excused
