"""Tracks the groups that a session watches: their subscriptions, their counts and their windows.

Watching is *standing*, and has no cursor: each connection is asked for all groups again. Every
frame has a whole *part*, the counts or one window. A part is certain only if the current connection
has sent it and is live. As for statuses, `certainty` decides when the application is told of that.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from presence_actors.core.grants import GROUP
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import Instant
from presence_actors.core.session.interface import (
    GroupHappened,
    Presence,
    RefusalHappened,
    Resolve,
    Say,
    SessionEffect,
    Tell,
)
from presence_actors.core.session.requests import in_parts
from presence_actors.core.vocabulary import (
    Err,
    ErrorCode,
    GroupCounts,
    Members,
    Ok,
    Sub,
    Unsub,
    Window,
)

#: Begins the id of each frame of this module.
GROUP_ID_PREFIX: Final = "g"

_RETRY_MS_MIN: Final = 1_000
_TEMPORARY: Final = (ErrorCode.UNAVAILABLE, ErrorCode.RATE_LIMITED)
_DONE: Final = Ok(id=0)
_MIXED: Final = Err(
    code=ErrorCode.BAD_FRAME, message="groups need a request of their own, without rooms or users"
)


@dataclass(slots=True)
class _Group:
    """One watched group. Its parts are keyed by their windows, and the counts by None."""

    windows: list[Window] = field(default_factory=list)
    #: Whether any gateway has accepted it.
    is_standing: bool = False
    parts: dict[Window | None, GroupCounts | Members] = field(default_factory=dict)
    #: What the application got last.
    told: dict[Window | None, GroupCounts | Members] = field(default_factory=dict)


class _Order(NamedTuple):
    """The groups of one `sub`, and the application's request, unless it only restates them."""

    names: list[str]
    request: RequestId | None = None


class Groups:
    """Keeps the gateway's subscriptions equal to the groups that the application watches.

    `is_awaited` returns whether a permit for a topic is on its way.
    """

    def __init__(self, is_awaited: Callable[[str], bool]) -> None:
        self._is_awaited = is_awaited
        self._groups: dict[str, _Group] = {}
        self._ids = map(f"{GROUP_ID_PREFIX}{{}}".format, count(1))
        self._unsent: list[_Order] = []
        self._sent: dict[str, _Order] = {}
        #: The groups to unsubscribe from, and those that wait for a permit.
        self._dropped: list[str] = []
        self._suspended: list[str] = []
        #: When to go on after a temporary refusal.
        self.retry_at: Instant | None = None
        #: Whether the link is not live.
        self.is_stale = False

    def __bool__(self) -> bool:
        return bool(self._groups)

    def watches(self, topic: str) -> bool:
        """Return whether a topic is that of a watched group."""
        return topic.startswith(GROUP) and topic.removeprefix(GROUP) in self._groups

    def part(self, name: str, window: Window | None) -> GroupCounts | Members | None:
        """Return a window of a group, or without one its counts, if that has loaded."""
        part = self._groups[name].parts.get(window) if name in self._groups else None
        return _doubted(part) if part is not None and self.is_stale else part

    # --- requests of the application --------------------------------------------------------------

    def take(self, request: RequestId, message: Sub | Unsub) -> list[SessionEffect]:
        """Watch groups with these windows, or stop watching them. `advance` sends the frames."""
        if message.topics or message.users:
            return [Resolve(request, _MIXED)]
        if isinstance(message, Unsub):
            self._dropped += [name for name in message.groups if self._groups.pop(name, None)]
            return [Resolve(request, _DONE)]
        for name in message.groups:
            group = self._groups.setdefault(name, _Group())
            group.windows = message.windows
            for window in [one for one in group.parts if one and one not in group.windows]:
                del group.parts[window], group.told[window]
        self._unsent.append(_Order(message.groups, request))
        return []

    # --- frames of the gateway --------------------------------------------------------------------

    def take_part(self, part: GroupCounts | Members) -> list[SessionEffect]:
        """Store a part, and return its event if it differs from the last one."""
        window = Window(part.start, part.size) if isinstance(part, Members) else None
        group = self._groups.get(part.group)
        if group is None or (window is not None and window not in group.windows):
            return []
        group.parts[window] = part
        return [*map(Tell, self._publish(group, window))]

    def answer(self, answer: Ok | Err, now: Instant) -> list[SessionEffect]:
        """Apply the answer to a `sub`."""
        if (order := self._sent.pop(str(answer.id), None)) is None:
            return []
        names = [name for name in order.names if name in self._groups]
        if isinstance(answer, Ok):
            for name in names:
                self._groups[name].is_standing = True
            return _resolved(order, answer)
        if answer.code in _TEMPORARY:
            self._unsent.insert(0, order)
            self.retry_at = Instant(now + max(answer.retry_after_ms or 0, _RETRY_MS_MIN))
            return []
        # One group fails a whole `sub`, so ask again for the others that were accepted before.
        effects, others = _resolved(order, answer), []
        for name in names:
            if not self._groups[name].is_standing:
                if not self._is_ordered(name):
                    del self._groups[name]
            elif answer.topic in (None, GROUP + name):
                effects += self._lose(name, answer)
            else:
                others.append(name)
        self._restate(others)
        return effects

    def lose_permission(self, error: Err, topic: str) -> list[SessionEffect]:
        """Drop or suspend a group that the gateway has ended. An unanswered `sub` decides anew."""
        name = topic.removeprefix(GROUP)
        is_asked = any(name in order.names for order in self._sent.values())
        return self._lose(name, error) if self.watches(topic) and not is_asked else []

    def _lose(self, name: str, error: Err) -> list[SessionEffect]:
        is_kept = error.code is ErrorCode.FORBIDDEN and self._is_awaited(GROUP + name)
        if is_kept:
            self._groups[name] = _Group(self._groups[name].windows, is_standing=True)
            self._suspended.append(name)
        else:
            del self._groups[name]
        refusal = RefusalHappened(GROUP + name, error.code, error.message, error.action, is_kept)
        return [Tell(refusal)]

    def _is_ordered(self, name: str) -> bool:
        return any(name in order.names for order in (*self._unsent, *self._sent.values()))

    # --- certainty --------------------------------------------------------------------------------

    @property
    def has_untold(self) -> bool:
        """Whether the application still takes something for certain that is not."""
        return any(
            group.told[window].certain and not part.certain
            for group in self._groups.values()
            for window, part in group.parts.items()
        )

    def publish(self) -> list[Presence]:
        """Return the events for the doubts that have come or gone."""
        groups = self._groups.values()
        return [one for group in groups for key in group.parts for one in self._publish(group, key)]

    def _publish(self, group: _Group, window: Window | None) -> list[Presence]:
        part = _doubted(group.parts[window]) if self.is_stale else group.parts[window]
        before, group.told[window] = group.told.get(window), part
        return [] if part == before else [GroupHappened(part)]

    # --- connections and time ---------------------------------------------------------------------

    def note_disconnected(self) -> None:
        """Record that the connection is lost, and plan to ask the next one for all groups."""
        orders = [*self._sent.values(), *self._unsent]
        self._unsent = [order for order in orders if order.request is not None]
        self._sent, self._dropped, self._suspended, self.retry_at = {}, [], [], None
        asked = {name for order in self._unsent for name in order.names}
        self._restate([name for name in self._groups if name not in asked])
        for group in self._groups.values():
            group.parts = {window: _doubted(part) for window, part in group.parts.items()}

    def end(self, error: Err) -> list[SessionEffect]:
        """Fail all pending requests, because the session has ended."""
        orders, self._sent, self._unsent = [*self._sent.values(), *self._unsent], {}, []
        return [effect for order in orders for effect in _resolved(order, error)]

    def advance(self, now: Instant, *, is_ready: bool) -> list[SessionEffect]:
        """Send what is queued, if the session is established and its permits are shown."""
        if self.retry_at is not None and now >= self.retry_at:
            self.retry_at = None
        if not is_ready or self.retry_at is not None:
            return []
        answered = [name for name in self._suspended if not self._is_awaited(GROUP + name)]
        self._suspended = [name for name in self._suspended if name not in answered]
        self._restate(answered)
        dropped, orders, self._dropped, self._unsent = self._dropped, self._unsent, [], []
        unsubs: list[SessionEffect] = [Say(Unsub(groups=part)) for part in in_parts(dropped)]
        return unsubs + [effect for order in orders for effect in self._send(order)]

    def _restate(self, names: list[str]) -> None:
        windows = {name: self._groups[name].windows for name in names if name in self._groups}
        self._unsent += map(_Order, in_parts([name for name in windows if not windows[name]]))
        self._unsent += [_Order([name]) for name in windows if windows[name]]

    def _send(self, order: _Order) -> list[SessionEffect]:
        names = [name for name in order.names if name in self._groups]
        if len(order.names) > 1:
            # A group that has got windows since then has its own order.
            names = [name for name in names if not self._groups[name].windows]
        if not names:
            return _resolved(order, _DONE)
        self._sent[frame := next(self._ids)] = _Order(names, order.request)
        return [Say(Sub(id=frame, groups=names, windows=self._groups[names[0]].windows))]


def _doubted[Part: GroupCounts | Members](part: Part) -> Part:
    return replace(part, certain=False)


def _resolved(order: _Order, answer: Ok | Err) -> list[SessionEffect]:
    return [] if order.request is None else [Resolve(order.request, answer)]
