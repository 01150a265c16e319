"""Keeps the latest webhooks of a worker with the app's answers, for consoles and explanations."""

from itertools import chain

from presence_actors.core.attempts import LatestQuestion, Webhook, newest
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import RECENT_PER_USER_MAX
from presence_actors.core.shared.recent import Recent, without_tokens
from presence_actors.core.shared.rules import Markers


class WebhookLog:
    """Stores those apart that are or were notable. Otherwise the rest would soon push them out."""

    def __init__(self, worker: NodeName, markers: Markers) -> None:
        self._worker = worker
        self._plain: Recent[Webhook] = Recent(markers)
        self._notable: Recent[Webhook] = Recent(markers)

    def note(self, notify: Notify | NotifyGone, answer: NoticeAnswered, wall: WallMs) -> None:
        """Record the outcome of an attempt."""
        namespace, user = notify.namespace, notify.user or ""
        earlier = self._notable.get(namespace, user, notify.id)
        text = without_tokens(": ".join(filter(None, (answer.reason, answer.text))))
        change = notify if isinstance(notify, Notify) else None
        gone = notify if isinstance(notify, NotifyGone) else None
        webhook = Webhook(
            id=notify.id,
            at=wall,
            worker=self._worker,
            user=notify.user,
            status=change.status if change else None,
            number=change.number if change else None,
            trigger=gone.trigger if gone else None,
            room=gone.room if gone else None,
            reason=notify.reason,
            is_unseen=gone is not None and gone.is_unseen,
            attempts=1 if earlier is None else earlier.attempts + 1,
            accepted=answer.taken,
            answer=text,
            failure=text if not answer.taken else earlier.failure if earlier else None,
        )
        store = self._notable if earlier or webhook.is_notable else self._plain
        store.add(namespace, user, notify.id, webhook, since=notify.at)

    def erase_forgotten(self, namespace: str) -> None:
        """Drop the webhooks about the forgotten users of a namespace."""
        self._plain.erase_forgotten(namespace)
        self._notable.erase_forgotten(namespace)

    def of_user(self, namespace: str, user: str) -> list[Webhook]:
        """Return the newest webhooks about a user."""
        found = (store.of_user(namespace, user) for store in (self._plain, self._notable))
        return newest(chain.from_iterable(found), RECENT_PER_USER_MAX)

    def latest(self, question: LatestQuestion) -> list[Webhook]:
        """Return the newest webhooks of a namespace."""
        stores = [self._notable] if question.only_notable else [self._plain, self._notable]
        found = chain.from_iterable(store.of_tenant(question.namespace) for store in stores)
        wanted = (one for one in found if one.is_notable or not question.only_notable)
        return newest(wanted, question.limit)
