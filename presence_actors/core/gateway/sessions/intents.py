"""Turns intents, the statuses that users choose for all their devices, into durable records.

The client gets `ok` once the record is saved (`core.replica.confirmations`).
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from crdt import Key, Origin, Row, Stamp
from presence_actors.core.commands import ChangeStatuses
from presence_actors.core.entries import IntentStatus
from presence_actors.core.epochs import (
    AMENDMENT,
    hidden_until,
    intent_epoch,
    made_at,
    ordered_after,
)
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.topics.subscriptions import Subscriptions
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.ids import Topic, UserId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import DURABLE
from presence_actors.core.shared.rules import generation_of
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.values import INTENT_KEY, IntentValue, decode_intent, encode_value
from presence_actors.core.vocabulary import Amend, Intent, OwnIntent

_NO_INTENT_ALIAS = "online"
_NO_INTENT = OwnIntent()
_EMPTY = IntentValue("", "", "", None)
#: What an amendment adds to the epoch. Each copies what it does not change, so a change of status
#: would erase a text that is set at the same moment, unless it loses to that.
_STATUS_STEP, _TEXT_STEP = 1, 2


def intent_error(message: Intent) -> str | None:
    """Return an error message if the intent is invalid, else None."""
    allowed = [_NO_INTENT_ALIAS, *(status.value for status in IntentStatus if status.value)]
    if not message.status or message.status in allowed:
        return None
    listed = ", ".join(allowed)
    return f"intent {message.status!r} must be one of {listed}, or empty for none"


def intent_row(key: Key, message: Intent, made: int, *, restated: bool = False) -> Row:
    """Return an intent as an unstamped row, as if it were the user's first."""
    value = IntentValue(
        status=message.chosen,
        text=message.text or "",
        emoji=message.emoji or "",
        until=None if message.until is None else WallMs(message.until),
        restated=restated,
    )
    epoch = intent_epoch(int(message.status == IntentStatus.INVISIBLE), made)
    return Row(key, Stamp(0), Origin(""), epoch, 1, "", encode_value(value))


def _choices(intent: IntentValue) -> IntentValue:
    """Return only what an amendment copies."""
    if not (intent.status or intent.text or intent.emoji):
        return _EMPTY
    kept = IntentValue(intent.status, intent.text, intent.emoji, intent.until)
    return replace(kept, text_until=intent.text_until, status_until=intent.status_until)


def _with_text(amend: Amend | Intent, before: IntentValue) -> IntentValue:
    value = replace(before, **amend.changes)
    if isinstance(amend, Amend):
        return value
    end = None if amend.until is None else WallMs(amend.until)
    if value.status == IntentStatus.INVISIBLE:
        return replace(value, text_until=end)
    return IntentValue("", value.text, value.emoji, end)


def _with_status(change: ChangeStatuses, before: IntentValue) -> IntentValue:
    """Return an intent with another status. Its text ends when it would have ended."""
    if before.status == IntentStatus.INVISIBLE:
        return before
    end, text_end = change.until, before.text_until or before.until
    if not (before.text or before.emoji):
        return _choices(IntentValue(change.status, "", "", end))
    value = IntentValue(change.status, before.text, before.emoji, text_end)
    if not change.status or end == text_end:
        return value
    if end is None or (text_end is not None and text_end < end):
        return replace(value, until=end, text_until=text_end)
    return replace(value, status_until=end)


class Intents:
    """Reads and writes the intents of users, in the order of `core.epochs`."""

    def __init__(
        self, context: Context, upstreams: Upstreams, subscriptions: Subscriptions
    ) -> None:
        self._context = context
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        #: The dates of the intents of this millisecond, since their topics may not be loaded.
        self._dates: dict[Topic, int] = {}

    def status(self, topic: Topic, user: UserId) -> IntentStatus:
        """Return the status that the user has chosen, as far as this gateway knows."""
        return IntentStatus(self.own(topic, user).status)

    def shown_from(self, topic: Topic, user: UserId) -> WallMs:
        """Return when the user stopped being invisible; 0 if she never was, or still is."""
        current, wall = self._current(topic, user), self._context.now.wall
        if current is None or intent_of([current], wall).status == IntentStatus.INVISIBLE:
            return WallMs(0)
        return hidden_until(current, wall)

    def own(self, topic: Topic, user: UserId) -> OwnIntent:
        """Return the intent as its user sees it, as far as this gateway knows."""
        current = self._current(topic, user)
        value = intent_of(() if current is None else (current,), self._context.now.wall)
        if not (value.status or value.text or value.emoji):
            return _NO_INTENT
        until = value.status_until or value.until
        return OwnIntent(status=value.status, text=value.text, emoji=value.emoji, until=until)

    def amend(self, topic: Topic, user: UserId, amend: Amend | Intent) -> None:
        """Send a replica the current intent with another text or emoji, unless that is later.

        An `Intent` that `keeps_hiding` also replaces the status and its end, except `invisible`.
        """
        self._amend(topic, user, amend.age_ms, partial(_with_text, amend), step=_TEXT_STEP)

    def change_status(
        self, topic: Topic, user: UserId, change: ChangeStatuses, age_ms: int
    ) -> None:
        """Like `amend`, for the status. As an amendment, it loses to any intent that we lack."""
        self._amend(topic, user, age_ms, partial(_with_status, change), step=_STATUS_STEP)

    def _amend(
        self,
        topic: Topic,
        user: UserId,
        age_ms: int,
        change: Callable[[IntentValue], IntentValue],
        *,
        step: int,
    ) -> None:
        current, made, wall = self._current(topic, user), self._ago(age_ms), self._context.now.wall
        forgotten_at = self._subscriptions.markers.forgotten_at(topic, user)
        changed = (decode_intent(current.value).amended or made_at(current)) if current else 0
        if age_ms and max(changed, forgotten_at or 0) > made:
            return
        if current is not None and self._subscriptions.markers.erases(current):
            current = None
        before = _EMPTY if current is None else _choices(intent_of([current], wall))
        if (value := change(before)) == before:
            return
        # An emptied intent ends now. By its epoch, it might be old enough to be dropped at once.
        until = value.until if value.status or value.text or value.emoji else wall
        value, holder = replace(value, until=until, amended=made), AMENDMENT
        if current is None:
            epoch = intent_epoch(generation_of(forgotten_at), forgotten_at or 0)
        else:
            epoch = current.epoch
            if not current.stamp:
                # The new row may replace this one in the queue, so it must have the same force.
                value = replace(value, restated=decode_intent(current.value).restated)
                holder = current.holder
        key = (topic, user, INTENT_KEY)
        row = Row(key, Stamp(0), Origin(""), epoch + step, 1, holder, encode_value(value))
        self._upstreams.of(topic).queue.write_durable(row)

    def date_repeat(self, topic: Topic, user: UserId, age_ms: int) -> Instant | None:
        """Return when a repeated command's intent was made, or None if the current one is later.

        It follows one of the same millisecond, which may be from its caller's previous command.
        """
        current, made = self._current(topic, user), self._ago(age_ms)
        lead_ms = made - (made_at(current) if current else 0)
        return None if lead_ms < 0 else self._context.after((lead_ms == 0) - age_ms)

    def write(
        self, topic: Topic, user: UserId, intent: Intent, made: Instant, *, restated: bool = False
    ) -> None:
        """Date an intent in server time and send it to a replica, unless it is superseded.

        A `restated` intent that says when it was made counts as of then, since a cut or a crash may
        have kept it from this replica. It ends no `invisible`. Any other only fills a gap.
        """
        knobs = self._context.knobs
        current = self._current(topic, user)
        now = self._context.now
        wall: int = self._ago(max(0, now.instant - made))
        if restated and intent.status == IntentStatus.INVISIBLE and intent.made is not None:
            restated, wall = False, min(wall, intent.made)
            is_hidden = self.status(topic, user) == IntentStatus.INVISIBLE
            if is_hidden and current and made_at(current) + knobs.drift_ms_max >= wall:
                return  # A repetition would take another turn, and so undo a later intent.
        elif restated and current and self._is_missed(intent, current, wall):
            restated, wall = False, min(wall, intent.made or wall)
        elif made >= now.instant:
            self._dates = {one: at for one, at in self._dates.items() if at >= wall}
            wall = self._dates[topic] = max(wall, self._dates.get(topic, 0) + 1)
            # A new intent follows all that arrived before it, regardless of clock skew.
            wall = max(wall, made_at(current) + 1 if current else 0)
        age_ms = now.wall - (min(wall, intent.made or wall) if restated else wall)
        if age_ms >= knobs.ended_intent_ms and intent.status != IntentStatus.INVISIBLE:
            return  # It may have lost to an intent that has been dropped since.
        forgotten_at = self._subscriptions.markers.forgotten_at(topic, user)
        if forgotten_at is not None and made >= now.instant:
            wall = max(wall, forgotten_at + 1)
        new = intent_row((topic, user, INTENT_KEY), intent, wall, restated=restated)
        new = new._replace(epoch=new.epoch + intent_epoch(generation_of(forgotten_at), 0))
        if self._subscriptions.markers.erases(new):
            return
        row = ordered_after(new, current, drift_ms_max=knobs.drift_ms_max)
        if row is not None:
            self._upstreams.of(topic).queue.write_durable(row)

    def _is_missed(self, intent: Intent, current: Row, by_age: int) -> bool:
        """Return whether a restated intent is later than the current one, beyond doubt."""
        value = decode_intent(current.value)
        lead_ms = min(by_age, intent.made or 0) - (value.amended or made_at(current))
        return value.status != IntentStatus.INVISIBLE and lead_ms > self._context.knobs.drift_ms_max

    def _ago(self, age_ms: int) -> WallMs:
        return WallMs(self._upstreams.beats.clock.wall() - age_ms)

    def _current(self, topic: Topic, user: UserId) -> Row | None:
        """Return the current intent: the stored one, or one in flight to a replica."""
        key, view = (topic, user, INTENT_KEY), self._subscriptions.get(topic)
        stored = None if view is None else view.rows[DURABLE].get(key)
        pending = self._upstreams.of(topic).queue.unacknowledged(key)
        if pending is None:
            return stored
        drift_ms = self._context.knobs.drift_ms_max
        return ordered_after(pending, stored, drift_ms_max=drift_ms) or stored
