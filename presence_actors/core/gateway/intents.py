"""What users choose to show on all devices: from the client's frame to a durable record.

The answer to the client comes when a replica has the record, so that `ok` means it survives this
gateway.
"""

from __future__ import annotations

from crdt import Origin, Row, Stamp
from presence_actors.config import Knobs
from presence_actors.core.gateway.sessions import Session
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.ids import ConnectionId, RequestId, Topic, UserId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.user_records import is_late, said_again
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.values import INTENT_KEY, IntentStatus, IntentValue, encode_value
from presence_actors.core.vocabulary import Intent

__all__ = ["PendingAcks", "effective_intent", "intent_error", "intent_row", "say_again"]

_SPELT_NONE = "online"


def intent_error(message: Intent) -> str | None:
    """What is wrong with a choice, or None."""
    words = [_SPELT_NONE, *(status.value for status in IntentStatus if status.value)]
    if not message.status or message.status in words:
        return None
    listed = ", ".join(words)
    return f"intent {message.status!r} must be one of {listed}, or empty for none"


def intent_row(
    topic: Topic,
    user: UserId,
    message: Intent,
    *,
    seen: Row | None = None,
    made: WallMs | None = None,
) -> Row:
    """The choice as an unstamped row, with the epoch of the one before it that is known here.

    `made` is when the user made it, if the client says it again.
    """
    value = IntentValue(
        status="" if message.status == _SPELT_NONE else message.status,
        text=message.text,
        emoji=message.emoji,
        until=None if message.until is None else WallMs(message.until),
        made=made,
    )
    return Row(
        key=(topic, user, INTENT_KEY),
        stamp=Stamp(0),
        origin=Origin(""),
        epoch=0 if seen is None else seen.epoch,
        status=1,
        holder="",
        value=encode_value(value),
    )


def effective_intent(
    view: TopicView | None, link: Upstream, now: Now, drift_ms_max: int
) -> IntentStatus:
    """What a user has chosen to show on all devices, as far as a gateway knows.

    What was chosen here and is still on its way counts already, unless it comes too late.

    Args:
        view: The user's topic, if the gateway watches it.
        link: To the replica of its shard.
        now: The time here.
        drift_ms_max: Bound on the difference of two clocks.
    """
    if view is None or view.user is None:
        return IntentStatus.NONE
    held = view.rows[DURABLE]
    key = (view.topic, view.user, INTENT_KEY)
    waiting = link.unacknowledged(key)
    is_valid = waiting is not None and not is_late(
        waiting, held.get(key), sent=now.instant, wall=now.wall, drift_ms_max=drift_ms_max
    )
    chosen = [waiting] if waiting is not None and is_valid else held.values()
    return IntentStatus(intent_of(chosen, now.wall).status)


def say_again(session: Session, view: TopicView, link: Upstream, now: Now, knobs: Knobs) -> None:
    """Has a replica write what the client said of its user's choice, if the cluster forgot that.

    After a restart of everything clients are the only ones to know. If several clients of a user
    say one, the latest choice wins.
    """
    said, session.said = session.said, None
    if said is None:
        return
    made = WallMs(now.wall - (now.instant - said[1]) - said[0].age_ms)
    held = view.rows[DURABLE].get((session.topic, session.user, INTENT_KEY))
    known = None if held is None else said_again(held)
    if held is None or (known is not None and known + 2 * knobs.drift_ms_max < made):
        row = intent_row(session.topic, session.user, said[0], seen=held, made=made)
        link.write_durable(row, None, Instant(now.instant + knobs.flush_ms))


class PendingAcks:
    """Who waits for an answer. Bounded: an entry goes when it is answered or the client goes.

    Acts of app servers wait here, too, under the numbers of their requests
    (`core.gateway.commands`).
    """

    def __init__(self) -> None:
        self._asked: dict[RequestId, tuple[ConnectionId, int | str] | RequestId] = {}
        self._last = 0

    def ask_for(self, act: RequestId) -> RequestId:
        """A number of ours for part of an act."""
        self._last += 1
        self._asked[RequestId(self._last)] = act
        return RequestId(self._last)

    def ask(self, connection: ConnectionId, request: int | str | None) -> RequestId | None:
        """A number of ours for the client's request; None if it wants no answer."""
        if request is None:
            return None
        self._last += 1
        self._asked[RequestId(self._last)] = (connection, request)
        return RequestId(self._last)

    def take(self, request: RequestId) -> tuple[ConnectionId, int | str] | RequestId | None:
        """Who asked, and under which id; or the act that this was part of."""
        return self._asked.pop(request, None)

    def forget(self, connection: ConnectionId) -> None:
        """The client is gone."""
        self._asked = {
            request: asked
            for request, asked in self._asked.items()
            if not isinstance(asked, tuple) or asked[0] != connection
        }
