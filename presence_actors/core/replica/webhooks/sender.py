"""Passes a replica's events to both kinds of webhook, and tells them what is in doubt."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crdt import Row
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.lanes import Kind, Waiter
from presence_actors.core.replica.webhooks.notifications import Notifications
from presence_actors.core.replica.webhooks.progress import Progress
from presence_actors.core.replica.webhooks.triggers import Triggers
from presence_actors.core.shared.returns import LONG_AGO, News
from presence_actors.core.shared.rules import Markers
from presence_actors.core.views import NoticesView

__all__ = ["Webhooks"]


class Webhooks:
    """The webhooks of one replica. `news` says what it knows of the gateways."""

    def __init__(
        self, context: Context, markers: Markers, progress: Progress, news: Callable[[Now], News]
    ) -> None:
        self._context = context
        self._gateway_news = news
        self._has_news = False
        self.statuses = Notifications(context, markers)
        self.triggers = Triggers(context, progress, markers, self._news)

    def _news(self) -> News:
        news = self._gateway_news(self._context.now)
        is_heard = self._has_news and self._context.reach.ready and not self.statuses.is_in_silence
        return news if is_heard else news._replace(heard_at=LONG_AGO)

    def note(self, which: int, rows: Sequence[Row]) -> None:
        """Take the changed rows of a synced replica."""
        self.statuses.note(which, rows, self._context.now)
        if which == DURABLE:
            self.triggers.note_records(rows)

    def note_all(self) -> None:
        """Look at all that is stored, after this replica has synced."""
        self.statuses.note_all(self._context.now)

    def note_dropped(self, records: list[Row]) -> None:
        """Take the records that the durable map has dropped."""
        self.statuses.note_dropped(records, self._context.now)
        if self._context.is_ready:
            self.note(DURABLE, records)

    def note_cluster(self, event: ClusterChanged) -> None:
        """Set the other zones, and the removed machines."""
        self.statuses.note_cluster(event, self._context.now)
        self.triggers.note_cluster(event)

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer."""
        self.statuses.note_answer(answer, self._context.now)
        self.triggers.note_answer(answer)

    def run_due(
        self, *, is_synced: bool, is_up_to_date: bool, is_sender: bool, found_dead_at: int
    ) -> None:
        """Send the webhooks that are due. `Notifications.run_due` has most of the arguments.

        No trigger is posted unless the replica `is_up_to_date`: a return or a cancellation may wait
        in its input after a stall, or among the records that a peer is still sending.
        """
        self._has_news = is_synced and is_up_to_date
        self.statuses.run_due(
            self._context.now, is_synced=is_synced, is_sender=is_sender, found_dead_at=found_dead_at
        )
        self.triggers.run_due(is_sender=is_sender)

    def take_turn(self, waiter: Waiter) -> None:
        """Send the webhook of a user or a trigger for which there is a place now, if it is due."""
        key = waiter.key
        if waiter.kind is Kind.STATUS:
            self.statuses.take_turn((key[0], key[1]), self._context.now)
        else:
            self.triggers.take_turn((key[0], key[1], key[2]))

    def take_records(self) -> list[Row]:
        """Remove and return the records that are waiting to be written."""
        return self.statuses.take_records() + self.triggers.take_records()

    def deadline(self) -> Instant | None:
        """Return when the next webhook may be due."""
        due = (self.statuses.deadline(), self.triggers.deadline())
        return min((at for at in due if at is not None), default=None)

    def inspect(self) -> NoticesView:
        """Return a view of both kinds for operators and metrics."""
        view, deliveries = self.statuses.inspect(), self.triggers.deliveries
        return replace(
            view,
            sent=view.sent + deliveries.accepted,
            failed=view.failed + deliveries.failed,
            dead_total=view.dead_total + deliveries.dead_total,
            dead=[*view.dead, *self.triggers.dead()],
            failure=view.failure or deliveries.failure(self._context.now.instant),
            triggers=self.triggers.inspect(),
        )
