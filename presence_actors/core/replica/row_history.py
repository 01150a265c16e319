"""Derives transitions from the rows that a worker's replicas merge, for explanations.

Only workers record intents, webhooks and the ends that replicas write. Their other records are less
exact than a gateway's, but outlive the gateway and also cover other zones.

A replica records nothing before it is synced, or from a delta that it merges in columns. Both
happen when it catches up, and recording would need a Python object for each row.
"""

from collections.abc import Iterable
from typing import Final

from crdt import Row, epoch_resume
from crdt.hlc import stamp_wall
from presence_actors.core.epochs import is_same_resume, made_at, shown_time
from presence_actors.core.explanation import Cause, Recorded, SeatReport
from presence_actors.core.ids import NodeId, Topic, name_of, started_wall
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import PRESENCE
from presence_actors.core.replica.store import MergeResult
from presence_actors.core.replica.webhooks.attempt_log import WebhookLog
from presence_actors.core.replica.webhooks.user_rows import ACCEPTED, DISPUTED
from presence_actors.core.shared.rules import Markers, is_rule
from presence_actors.core.shared.transition_ring import TransitionRing
from presence_actors.core.values import (
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    LeaveReason,
    NotifiedValue,
    decode_end,
    decode_entry,
    decode_intent,
    decode_notified,
    entry_status,
)

_ENDS: Final[dict[str, Cause]] = {
    LeaveReason.KICKED: Cause.KICKED,
    LeaveReason.GATEWAY_LOST: Cause.GATEWAY_LOST,
    LeaveReason.RETIRED: Cause.RETIRED,
}


class RowHistory:
    """Writes the ring that all replicas of one worker share."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        #: A copy of the replicas' markers, since the ring outlives a replica whose shard moves.
        self._markers = Markers()
        self.started = WallMs(started_wall(node))
        self._ring = TransitionRing(self._markers, self.started)
        self.webhooks = WebhookLog(name_of(node), self._markers)

    def note_markers(self, records: Iterable[Row]) -> None:
        """Take the markers among durable records, and erase their users' transitions."""
        for namespace in self._markers.add_all(records):
            self._ring.note_marker()
            self.webhooks.erase_forgotten(namespace)

    def note(self, which: int, result: MergeResult, now: Now, *, is_synced: bool) -> None:
        """Record the transitions among the changes of a replica's map."""
        if which != PRESENCE:
            self.note_markers(row for row, _ in result.rows)
        for row, previous in result.versions if is_synced else ():
            if which != PRESENCE:
                self._note_record(row, previous, now)
            elif "/user:" in row.key[0]:  # a quick test, since most rows are in rooms
                self._note_entry(row, previous if previous and previous.status else None, now)

    def report(self, topic: Topic) -> SeatReport:
        """Return the transitions and the webhooks of the user with this topic."""
        ring, (namespace, _, user) = self._ring, topic.partition("/user:")
        return SeatReport(
            node=self._node,
            since=ring.since,
            is_full=ring.is_full,
            transitions=ring.latest(topic),
            webhooks=self.webhooks.of_user(namespace, user),
        )

    def deadline(self) -> Instant | None:
        """Return when the next step of an erasure is due."""
        return self._ring.deadline()

    def run_due(self, now: Now) -> None:
        """Take the step of an erasure that is due."""
        self._markers.drop_ended(now.wall)
        self._ring.run_due(now)

    def _note_record(self, row: Row, previous: Row | None, now: Now) -> None:
        if is_rule(row) or row.key[2] == LAST_SEEN_KEY or self._markers.erases(row):
            return
        if row.key[2] == NOTIFIED_KEY:
            notified = decode_notified(row.value)
            if notified.state != DISPUTED and (previous is None or previous.epoch != row.epoch):
                self._add(row, self._of_webhook(row, notified), now)
        elif previous is None or made_at(previous) != made_at(row):
            intent = decode_intent(row.value)
            cause = Cause.INTENT_SET if intent.status else Cause.INTENT_CLEARED
            self._add(
                row, Recorded(shown_time(row), cause, detail=intent.status, until=intent.until), now
            )

    def _of_webhook(self, row: Row, notified: NotifiedValue) -> Recorded:
        """Return the transition for a webhook's record."""
        cause = Cause.WEBHOOK_DONE if notified.state == ACCEPTED else Cause.WEBHOOK_SENT
        detail = f"{notified.status}, number {epoch_resume(row.epoch)}"
        return Recorded(WallMs(stamp_wall(row.stamp)), cause, detail=detail)

    def _note_entry(self, row: Row, previous: Row | None, now: Now) -> None:
        """Record how a row differs from the live version that it replaces, if any."""
        topic, _, session = row.key
        live = row if row.status else previous
        if live is None or not topic.startswith("/user:", topic.find("/")):
            return
        change = _change(row, previous)
        if change is None or self._markers.ends(live):
            return
        recorded = Recorded(
            WallMs(stamp_wall(row.stamp)),
            change[0],
            session,
            decode_entry(live.value).device,
            row.holder or live.holder,
            change[1],
            is_derived=bool(row.holder),
            status=entry_status(live.status).word,
        )
        self._add(row, recorded, now)

    def _add(self, row: Row, recorded: Recorded, now: Now) -> None:
        topic, user, _ = row.key
        forgotten_at = self._markers.forgotten_at(topic, user) or 0
        self._ring.add(topic, recorded, now, forgotten_at=forgotten_at)


def _change(row: Row, previous: Row | None) -> tuple[Cause, str] | None:
    """Return the cause and the detail of a new version; None if it only restates the entry."""
    if not row.status:
        reason = decode_end(row.value).reason
        return _ENDS.get(reason, Cause.ENDED), reason
    if previous is None:
        return Cause.CONNECTED, ""
    if row.holder != previous.holder or not is_same_resume(row.epoch, previous.epoch):
        return Cause.RESUMED, ""
    status = entry_status(row.status)
    return None if status is entry_status(previous.status) else (Cause.STATUS_SET, status.word)
