"""Sends the activities of a device, and keeps them for each `hello`.

A gateway limits how often they change, and may make a client wait for 20 s. So they have a queue of
their own, which delays no other request and holds only the latest value of each name.
"""

from typing import Final, NamedTuple

from presence_actors.core.entries import Activities, Meta
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import ACTIVITIES_PER_SESSION_MAX
from presence_actors.core.session.interface import Resolve, Say, SessionEffect
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX, TOO_MANY_PENDING
from presence_actors.core.vocabulary import Activity, Err, ErrorCode, Ok

#: The id of each frame of this module. Only one is unanswered at a time.
ACTIVITY_ID: Final = "activity"

_RETRY_MS_MIN: Final = 1_000
_TOO_MANY: Final = Err(
    code=ErrorCode.TOO_MANY,
    message=f"a session may have {ACTIVITIES_PER_SESSION_MAX} activities: clear one",
)


class _Change(NamedTuple):
    name: str
    data: Meta | None
    #: Its own request, and those of the changes that it has replaced.
    requests: list[RequestId]


class DeviceActivities:
    """Tracks the activities that gateways have accepted, and the changes on their way."""

    def __init__(self) -> None:
        self._accepted: Activities = {}
        self._sent: _Change | None = None
        self._queued: dict[str, _Change] = {}
        #: When to call `advance`, after a temporary refusal.
        self.retry_at: Instant | None = None

    def for_hello(self) -> Activities:
        """Return the accepted activities that the application has not cleared since."""
        return {name: self._accepted[name] for name in self._wanted() if name in self._accepted}

    def take(self, request: RequestId, activity: Activity) -> list[SessionEffect]:
        """Queue a change, or refuse it. `advance` sends it."""
        name, data = activity.name, activity.data
        if sum(len(change.requests) for change in self._changes()) >= REQUESTS_PENDING_MAX:
            return [Resolve(request, TOO_MANY_PENDING)]
        if data is None:
            self.retry_at = None  # Clearing is exempt from the gateway's limit.
        elif len({name, *self._wanted()}) > ACTIVITIES_PER_SESSION_MAX:
            return [Resolve(request, _TOO_MANY)]
        replaced = self._queued[name].requests if name in self._queued else []
        self._queued[name] = _Change(name, data, [*replaced, request])
        return []

    def advance(self, now: Instant) -> list[SessionEffect]:
        """Send the next change, if it is due. Call this only while the session is established."""
        if self._sent is not None or not self._queued or now < (self.retry_at or now):
            return []
        # Clear first. Otherwise a new name could exceed the limit.
        change = min(self._queued.values(), key=lambda one: one.data is not None)
        self._sent, self.retry_at = self._queued.pop(change.name), None
        return [Say(Activity(id=ACTIVITY_ID, name=change.name, data=change.data))]

    def answer(self, answer: Ok | Err, now: Instant) -> list[SessionEffect]:
        """Apply the answer to the change that was sent."""
        if (change := self._sent) is None:
            return []
        if isinstance(answer, Err) and answer.code is ErrorCode.RATE_LIMITED:
            self.requeue()
            if change.data is None or all(one.data is not None for one in self._changes()):
                self.retry_at = Instant(now + max(answer.retry_after_ms or 0, _RETRY_MS_MIN))
            return []
        self._sent = None
        if change.data is None:
            self._accepted.pop(change.name, None)
        elif isinstance(answer, Ok):
            self._accepted[change.name] = change.data
        return [Resolve(request, answer) for request in change.requests]

    def requeue(self) -> None:
        """Queue the unanswered change again, unless a later one replaces it."""
        if (sent := self._sent) is not None:
            later = self._queued.setdefault(sent.name, _Change(sent.name, sent.data, []))
            later.requests[:0] = sent.requests
        self._sent = None

    def end(self, error: Err) -> list[SessionEffect]:
        """Fail all pending requests, because the session has ended."""
        return [Resolve(one, error) for change in self._changes() for one in change.requests]

    def _changes(self) -> list[_Change]:
        return [*([self._sent] if self._sent else []), *self._queued.values()]

    def _wanted(self) -> list[str]:
        latest = self._accepted | {change.name: change.data for change in self._changes()}
        return [name for name, data in latest.items() if data is not None]
