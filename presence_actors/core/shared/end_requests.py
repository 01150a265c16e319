"""Encodes and matches end requests, which ask the holder of a session to end it.

Only its holder ends an entry, because only the holder knows whether the device is connected. A kick
by an app server, or a goodbye at another gateway, must therefore reach the holder, possibly after a
partition. So the request is replicated as data: a tombstone with the reason, in the user's topic,
under a key that no session can have. Every gateway with a session of the user watches that topic
and ends the matching sessions.

::

    app server --DELETE--> g0 --row--> w0 --gossip--> w1 --row--> g1: ends the session, with reason
                          <----- ok, when w0 has it

A request matches only sessions that began by `until`, so a late request cannot end a later session.
`until` is the wall time of the gateway that received the command, or the newest session start that
it has seen, if that is later. For a repeated command, it is when the caller first made it.
Other sessions are compared across two clocks, so one that began
within `drift_ms_max` of the command may or may not match.

Like any tombstone, the request is dropped after the horizon.

A message to the holder would need a reliable store of its own to wait out a partition, and a
durable record would never go away.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from crdt import REMOVED, Key, Origin, Row, Stamp
from presence_actors.core.entries import entry_ref
from presence_actors.core.ids import SessionId, Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.values import LeaveReason, decode_end

#: Session ids cannot contain control characters (`wire.validation`).
_MARK: Final = "\x1fdismissed"


class EndRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of an end request's row. Its first fields are those of `EndValue`."""

    reason: str
    unsure: bool
    #: Sessions that began later do not match.
    until: WallMs
    #: The public ref of one of the session's entries, or None for all sessions.
    ref: str | None = None
    #: An explanation for the user.
    text: str = ""
    #: Whether a kick also revokes the user's tokens.
    is_logout: bool = False


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(EndRequest)


def end_request_row(
    topic: Topic,
    user: UserId,
    *,
    reason: LeaveReason,
    until: WallMs,
    ref: str | None = None,
    text: str = "",
    is_logout: bool = False,
) -> Row:
    """Return an end request as an unstamped row."""
    key = _MARK if ref is None else f"{_MARK}/{ref}"
    value = EndRequest(reason, unsure=False, until=until, ref=ref, text=text, is_logout=is_logout)
    return Row(
        key=(topic, user, key),
        stamp=Stamp(0),
        origin=Origin(""),
        epoch=0,
        status=REMOVED,
        holder="",
        value=_ENCODER.encode(value),
    )


def restated_kick(request: EndRequest, own: Topic, user: UserId, session: SessionId) -> Row | None:
    """Return a kick of one session under the ref of its entry in the user's own topic.

    The session may have left the room that the kick names, and resumed at a gateway that never knew
    of that room. Any gateway recognises this ref.
    """
    ref = entry_ref((own, user, session))
    if request.reason != LeaveReason.KICKED or request.ref in (None, ref):
        return None
    return end_request_row(
        own,
        user,
        reason=LeaveReason.KICKED,
        until=request.until,
        ref=ref,
        text=request.text,
        is_logout=request.is_logout,
    )


def is_end_request(row: Row) -> bool:
    """Return whether a row is an end request."""
    return row.key[2].startswith(_MARK)


def end_requests_in(rows: Iterable[Row]) -> list[EndRequest]:
    """Return the end requests among the rows of a user's topic."""
    return [_DECODER.decode(row.value) for row in rows if is_end_request(row)]


def end_requests_for(
    rows: Mapping[Key, Row], own: Topic, user: UserId, session: SessionId, topics: Iterable[Topic]
) -> list[EndRequest]:
    """Look up the end requests that may match one session, among the rows of its user's topic."""
    names = [_MARK, *(f"{_MARK}/{entry_ref((topic, user, session))}" for topic in topics)]
    return end_requests_in(filter(None, (rows.get((own, user, name)) for name in names)))


def end_request_of(
    get: Callable[[tuple[str, str, str]], Row | None], row: Row, *, since: WallMs
) -> EndRequest | None:
    """Return the end request that matches an entry in its user's own topic, if any.

    Args:
        get: Looks up a row by its key.
        row: The entry.
        since: When the session began.
    """
    topic, user, _ = row.key
    if not topic.endswith(f"/user:{user}"):
        return None
    for name in (_MARK, f"{_MARK}/{entry_ref(row.key)}"):
        stored = get((topic, user, name))
        if stored is not None and since <= (found := _DECODER.decode(stored.value)).until:
            return found
    return None


def matching_end_request(
    requests: Iterable[EndRequest],
    topics: Iterable[Topic],
    user: UserId,
    session: SessionId,
    *,
    since: WallMs,
) -> EndRequest | None:
    """Return a request that matches a session in `topics` that began at `since`.

    A kick goes first, because a session may outlive a withdrawal.
    """
    refs: set[str] | None = None
    for request in sorted(requests, key=lambda one: one.reason != LeaveReason.KICKED):
        if since > request.until:
            continue
        if refs is None:
            refs = {entry_ref((topic, user, session)) for topic in topics}
        if request.ref is None or request.ref in refs:
            return request
    return None


def is_goodbye(row: Row) -> bool:
    """Return whether a row is a tombstone with the reason `left`."""
    return not row.live and decode_end(row.value).reason == LeaveReason.LEFT
