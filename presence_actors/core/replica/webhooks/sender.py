"""Passes a replica's events to each kind of webhook, and tells them what is in doubt."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crdt import Row
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import DURABLE
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes, Waiter
from presence_actors.core.replica.webhooks.notifications import Notifications
from presence_actors.core.replica.webhooks.progress import Progress
from presence_actors.core.replica.webhooks.triggers import Triggers
from presence_actors.core.shared.returns import LONG_AGO, News
from presence_actors.core.shared.rules import Markers
from presence_actors.core.views import NoticesView


class Webhooks:
    """The webhooks of one replica. `news` says what it knows of the gateways."""

    def __init__(
        self,
        context: Context,
        lanes: Lanes,
        markers: Markers,
        progress: Progress,
        news: Callable[[Now], News],
    ) -> None:
        self._context = context
        self._gateway_news = news
        self._has_news = False
        self.statuses = Notifications(context, lanes, markers)
        self.triggers = Triggers(context, lanes, progress, markers, self._news)
        self._nameless, self._arrivals = progress.nameless, progress.arrivals

    def _news(self) -> News:
        news = self._gateway_news(self._context.now)
        is_heard = self._has_news and self._context.reach.ready and not self.statuses.is_in_silence
        return news if is_heard else news._replace(heard_at=LONG_AGO)

    def note(self, which: int, rows: Sequence[Row]) -> None:
        """Take the changed rows of a synced replica."""
        self.statuses.note(which, rows, self._context.now)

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

    def note_lost(self, since: WallMs) -> None:
        """Take the last contact with a peer whose machine has lost its lease."""
        self.statuses.note_lost(since, self._context.now)

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer."""
        self.statuses.note_answer(answer, self._context.now)
        self.triggers.note_answer(answer)
        self._nameless.note_answer(answer)
        self._arrivals.note_answer(answer)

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
        self._nameless.run_due(is_sender=is_sender and self._has_news)
        self._arrivals.run_due(is_sender=is_sender and self._has_news)

    def take_turn(self, waiter: Waiter) -> None:
        """Send the webhook of a user or a trigger for which there is a place now, if it is due."""
        key = waiter.key
        if waiter.kind is Kind.STATUS:
            self.statuses.take_turn((key[0], key[1]), self._context.now)
        elif waiter.kind is Kind.BACK:
            self._arrivals.take_turn((key[0], key[1], key[2]))
        else:
            triggers = self.triggers if waiter.kind is Kind.TRIGGER else self._nameless
            triggers.take_turn((key[0], key[1], key[2]))

    def take_records(self) -> list[Row]:
        """Remove and return the records that are waiting to be written."""
        ended = self.triggers.take_records() + self._nameless.take_records()
        return self.statuses.take_records() + ended + self._arrivals.take_records()

    def deadline(self) -> Instant | None:
        """Return when the next webhook may be due."""
        due = (
            self.statuses.deadline(),
            self.triggers.deadline(),
            self._nameless.deadline(),
            self._arrivals.deadline(),
        )
        return min((at for at in due if at is not None), default=None)

    def inspect(self) -> NoticesView:
        """Return a view of all kinds for operators and metrics."""
        view, now = self.statuses.inspect(), self._context.now.instant
        others = (self.triggers.deliveries, self._nameless.deliveries, self._arrivals.deliveries)
        return replace(
            view,
            sent=view.sent + sum(one.accepted for one in others),
            failed=view.failed + sum(one.failed for one in others),
            failure=view.failure or next(filter(None, (one.failure(now) for one in others)), None),
            triggers=self.triggers.inspect(),
        )
