"""Serves commands over HTTP: those of app servers, and the heartbeats of HTTP sessions.

Status 200 means that a replica has the command, and that any records in it are saved. 503 means
that the outcome is uncertain. A repeat that says when the command was first made has the same
effect as sending it once.
"""

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from presence_actors.core.commands import (
    AmendIntent,
    Choose,
    ClearActivity,
    Forget,
    Hide,
    Kick,
    Privacy,
    Publish,
    ReadIntent,
    ReadPrivacy,
    RevokeToken,
    ShareLastSeen,
    Withdraw,
)
from presence_actors.core.entries import Meta
from presence_actors.core.grants import GROUP, Scope
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import HTTP_LEASE_MS_MIN
from presence_actors.core.shared.rate_limits import RateLimiter
from presence_actors.core.vocabulary import ErrorCode, Intent
from presence_actors.edge.http.calls import Call, flag_of, only
from presence_actors.edge.http.responses import answer
from presence_actors.errors import GatewayBusy
from presence_actors.runtime.clock import SystemClock
from presence_actors.wire.http_bodies import (
    ActivityBody,
    BlocksBody,
    HeartbeatBody,
    IntentBody,
    IntentChangeBody,
    IntentsBody,
    LastSeenFor,
    PresenceBody,
    PrivacyBody,
    RevocationBody,
    activity_of,
    blocks_of,
    change_of,
    heartbeat_of,
    intent_of,
    kick_text,
    presence_of,
    ref_of,
    revocation_of,
    session_named,
    statuses_of,
    watcher_of,
)
from presence_actors.wire.http_headers import ISSUED_BEFORE_HEADER, time_in
from presence_actors.wire.validation import FrameRefused, activity_name

#: The rate limit for all devices of one user together. Beyond: 429.
_BEATS_PER_SECOND: Final = 2
_BEATS_BURST: Final = 20
#: The default lease, in heartbeat intervals.
_BEATS_MISSED: Final = 3
_RETRY_MS: Final = 1_000
#: How often `forget` asks again before it answers 202, and the pause before each time.
_POLLS_MAX: Final = 10
_POLL_SECONDS: Final = 0.4

# --- kicks and intents ---------------------------------------------------------------------------


class Kicked(msgspec.Struct, frozen=True):
    """The result of a kick: sessions that started up to `until` end, on every gateway."""

    user: str
    until: WallMs


class Chosen(msgspec.Struct, frozen=True):
    """The user's intent, which applies to all devices."""

    user: str
    status: str
    text: str
    emoji: str
    until: int | None


class StatusesChanged(msgspec.Struct, frozen=True):
    """The status that the named users have now, except the invisible ones."""

    status: str
    until: int | None


async def kick(call: Call) -> web.Response:
    """End all sessions of a user, or the one that owns the entry with a ref."""
    query, ref = call.request.query, call.request.match_info.get("ref")
    only(query, known=("reason", "revoke"))
    revokes = flag_of(query, "revoke")
    if revokes:
        call.require(Scope.REVOKE)
    if revokes and ref is not None:
        raise FrameRefused(
            ErrorCode.BAD_FRAME, "revoke ends all sessions of the user; leave out the ref"
        )
    user, text = call.user(), kick_text(query.get("reason"))
    before = time_in(call.request.headers, ISSUED_BEFORE_HEADER)
    result = await call.run(Kick(user, ref and ref_of(ref), text, revokes, before))
    return answer(Kicked(user, result.at or WallMs(0)))


def _made(call: Call) -> WallMs:
    """Return the time from which a duration in a command counts."""
    now = SystemClock().now().wall
    return min(now, call.made or now)


async def get_intent(call: Call) -> web.Response:
    """Answer with the intent of a user."""
    return await _intent_after(call, ReadIntent(call.user()))


async def amend_intent(call: Call) -> web.Response:
    """Change the text or the emoji of a user's intent."""
    change = change_of(await call.body(IntentChangeBody))
    return await _intent_after(call, AmendIntent(call.user(), change))


async def _intent_after(call: Call, command: ReadIntent | AmendIntent) -> web.Response:
    result = await call.run(command)
    if (intent := result.intent) is None:
        raise TypeError(result)
    return answer(Chosen(command.user, intent.status, intent.text, intent.emoji, intent.until))


async def set_intent(call: Call) -> web.Response:
    """Set the intent of a user."""
    intent = intent_of(await call.body(IntentBody), _made(call))
    if intent.keeps_hiding:
        return await _intent_after(call, AmendIntent(call.user(), intent))
    return await _choose(call, call.user(), intent)


async def clear_intent(call: Call) -> web.Response:
    """Reset the intent of a user to the default."""
    return await _choose(call, call.user(), Intent())


async def change_statuses(call: Call) -> web.Response:
    """Change the status in the intents of many users."""
    command = statuses_of(await call.body(IntentsBody), _made(call))
    await call.run(command)
    return answer(StatusesChanged(command.status, command.until))


async def _choose(call: Call, user: UserId, intent: Intent) -> web.Response:
    await call.run(Choose(user, intent))
    return answer(Chosen(user, intent.chosen, **intent.changes, until=intent.until))


# --- activities ----------------------------------------------------------------------------------


class UserActivity(msgspec.Struct, frozen=True):
    """An activity that an app server has set. Once it is cleared, `data` and `until` are null."""

    user: str
    name: str
    data: Meta | None = None
    until: WallMs | None = None
    offline: bool = False


async def set_activity(call: Call) -> web.Response:
    """Set one activity of a user."""
    name, body = call.request.match_info["activity"], await call.body(ActivityBody)
    command = activity_of(body, call.user(), name, _made(call))
    await call.run(command)
    return answer(UserActivity(**msgspec.structs.asdict(command)))


async def clear_activity(call: Call) -> web.Response:
    """End one activity of a user."""
    user, name = call.user(), activity_name(call.request.match_info["activity"])
    await call.run(ClearActivity(user, name))
    return answer(UserActivity(user, name))


# --- HTTP sessions -------------------------------------------------------------------------------


class Carried(msgspec.Struct, frozen=True):
    """A live HTTP session: the presence of a device without a socket."""

    user: str
    session: str
    since: WallMs
    #: How long the session lasts without a heartbeat, and the heartbeat interval at which the loss
    #: of a gateway goes unnoticed by subscribers.
    lease_ms: int
    beat_ms: int


class Ended(msgspec.Struct, frozen=True):
    """An HTTP session that has ended."""

    user: str
    session: str


async def publish(call: Call) -> web.Response:
    """Start or renew a session for an app server."""
    name, body = call.request.match_info["session"], await call.body(PresenceBody)
    command = presence_of(body, call.user(), name, lease_ms=_lease_ms(call))
    return await _renew(call, name, command)


async def withdraw(call: Call) -> web.Response:
    """End a session for an app server."""
    return await _end(call, call.request.match_info["session"], call.user())


async def beat(call: Call) -> web.Response:
    """Start or renew a session of the caller."""
    _limit_beats(call)
    body = await call.body(HeartbeatBody)
    command = heartbeat_of(body, call.identity.user, lease_ms=_lease_ms(call))
    # For a token with the scope to publish, the machine reads only the command's profile.
    command = msgspec.structs.replace(command, profile=call.identity.profile)
    if (expires := call.identity.expires) is not None:
        # As on a socket, the grace period begins when the device learns that its token has expired.
        left_ms = max(expires - SystemClock().now().wall, call.api.beat_ms) + call.api.grace_ms
        lease_ms = min(command.lease_ms, max(left_ms, HTTP_LEASE_MS_MIN))
        command = msgspec.structs.replace(command, lease_ms=lease_ms)
    return await _renew(call, body.session, command)


async def leave(call: Call) -> web.Response:
    """End a session of the caller."""
    _limit_beats(call)
    return await _end(call, call.request.query.get("session", ""), call.identity.user)


def new_beat_rates() -> RateLimiter:
    """Return one gateway's limiter for `beat` and `leave`."""
    return RateLimiter(per_second=_BEATS_PER_SECOND, burst=_BEATS_BURST)


def _limit_beats(call: Call) -> None:
    message = f"a user's devices may send {_BEATS_PER_SECOND} requests per second in total"
    call.limit_rate(call.api.beat_rates, "user_http_heartbeats", message)


def _lease_ms(call: Call) -> int:
    """Return the lease of a session that does not request one."""
    return max(_BEATS_MISSED * call.api.beat_ms, HTTP_LEASE_MS_MIN)


async def _renew(call: Call, name: str, command: Publish) -> web.Response:
    full = call.driver.refusal("")
    if full is not None:
        raise GatewayBusy(what=full, where="", retry_after_ms=_RETRY_MS)
    result = await call.run(command, call.permits())
    since, beat_ms = result.at or WallMs(0), min(command.lease_ms // 2, call.api.beat_ms)
    return answer(Carried(command.user, name, since, command.lease_ms, beat_ms))


async def _end(call: Call, name: str, user: UserId) -> web.Response:
    await call.run(Withdraw(user, session_named(name)))
    return answer(Ended(user, name))


# --- blocks, last-seen privacy and revocations ---------------------------------------------------


class Block(msgspec.Struct, frozen=True):
    """Whether a user is hidden from a watcher."""

    user: str
    watcher: str
    hidden: bool


class BlockList(msgspec.Struct, frozen=True):
    """All watchers from which a user is hidden, sorted."""

    user: str
    hidden_from: list[UserId]


class BlocksChanged(msgspec.Struct, frozen=True):
    """The watchers that a request named: the user is hidden from `added`, and not `removed`."""

    user: str
    added: list[UserId]
    removed: list[UserId]


class PrivacySettings(msgspec.Struct, frozen=True):
    """The audience of a user's last-seen time."""

    user: str
    last_seen: LastSeenFor


class Revoked(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored revocation. Times are seconds since 1970, as in tokens."""

    user: str | None = None
    room: str | None = None
    group: str | None = None
    users: list[UserId] = []
    issued_before: int | None = None
    jti: str | None = None
    exp: int | None = None


async def change_block(call: Call) -> web.Response:
    """Set a block for PUT, and lift it for DELETE."""
    user, hidden = call.user(), call.request.method == "PUT"
    watcher = watcher_of(call.request.match_info["watcher"], user)
    await call.run(Hide(user, [watcher], hidden))
    return answer(Block(user, watcher, hidden))


async def change_blocks(call: Call) -> web.Response:
    """Set blocks and then lift others, so that an interrupted request errs on the private side."""
    user = call.user()
    hide, show = blocks_of(await call.body(BlocksBody), user)
    for command in (hide, show):
        if command.watchers:
            await call.run(command)
    return answer(BlocksChanged(user, hide.watchers, show.watchers))


async def list_blocks(call: Call) -> web.Response:
    """Answer with the watchers from which a user is hidden."""
    return answer(BlockList(call.user(), (await _privacy(call)).hidden_from))


async def get_privacy(call: Call) -> web.Response:
    """Answer with the audience of a user's last-seen time."""
    is_shared = (await _privacy(call)).shares_last_seen
    return answer(PrivacySettings(call.user(), "everybody" if is_shared else "nobody"))


async def set_privacy(call: Call) -> web.Response:
    """Set the audience of a user's last-seen time."""
    user, body = call.user(), await call.body(PrivacyBody)
    await call.run(ShareLastSeen(user, body.last_seen == "everybody"))
    return answer(PrivacySettings(user, body.last_seen))


async def _privacy(call: Call) -> Privacy:
    result = await call.run(ReadPrivacy(call.user()))
    if result.privacy is None:
        raise TypeError(result)
    return result.privacy


async def revoke(call: Call) -> web.Response:
    """Revoke one token by its id, or the tokens and permits that were issued before a time."""
    body = await call.body(RevocationBody)
    command = revocation_of(body)
    result = await call.run(command)
    if isinstance(command, RevokeToken):
        return answer(Revoked(jti=command.token_id, exp=command.expires // 1_000))
    before, topic = (result.at or 0) // 1_000, command.room or ""
    group = topic.removeprefix(GROUP) if topic.startswith(GROUP) else None
    return answer(
        Revoked(
            user=command.user,
            room=None if group else command.room,
            group=group,
            users=command.watched,
            issued_before=before,
        )
    )


# --- forgetting a user ---------------------------------------------------------------------------


class Forgotten(msgspec.Struct, frozen=True):
    """The state of a user's erasure."""

    user: str
    #: When the user was forgotten, in milliseconds since 1970; null if the user was not.
    at: WallMs | None
    done: bool
    #: The workers, gateways and shards that may still have data of the user.
    awaited: list[str]


async def forget(call: Call) -> web.Response:
    """Forget a user, and wait briefly until the erasure is done."""
    first = state = await _erasure(call, only_reports=False)
    for _ in range(_POLLS_MAX):
        if state.done:
            break
        await asyncio.sleep(_POLL_SECONDS)
        latest = await _erasure(call, only_reports=True)
        # Until a replica has the new marker, the report is on an earlier one or on none.
        state = latest if (latest.at or 0) >= (first.at or 0) else state
    return answer(state, status=200 if state.done else 202)


async def get_forgotten(call: Call) -> web.Response:
    """Answer with how far a user's erasure has come."""
    return answer(await _erasure(call, only_reports=True))


async def _erasure(call: Call, *, only_reports: bool) -> Forgotten:
    user, before = call.user(), time_in(call.request.headers, ISSUED_BEFORE_HEADER)
    result = await call.run(Forget(user, only_reports, before))
    return Forgotten(user, result.at, result.at is not None and not result.awaited, result.awaited)
