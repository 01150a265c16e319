"""What a console is shown of the latest refusals and webhooks, and how a gateway gathers them.

Each gateway keeps the refusals that it has sent, and each worker the webhooks that it has posted
(`core.shared.recent`). They are in memory only, and no other zone has them.
"""

from collections.abc import Iterable

import msgspec

from presence_actors.core.ids import NodeName, UserId
from presence_actors.core.instants import WallMs


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a gateway has refused, once or repeatedly."""

    at: WallMs
    first_at: WallMs
    count: int = 1
    gateway: NodeName
    #: Both are null unless a token with the right signature has named them.
    namespace: str | None = None
    user: UserId | None = None
    code: str
    message: str
    action: str | None = None
    target: str | None = None
    request: str | None = None
    origin: str | None = None
    is_of_console: bool = False


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A webhook, with the outcome of its latest attempt."""

    id: str
    #: When that attempt ended.
    at: WallMs
    worker: NodeName
    user: UserId | None
    #: Of a change of status.
    status: str | None = None
    number: int | None = None
    #: Of a trigger.
    trigger: str | None = None
    room: str | None = None
    reason: str | None = None
    is_unseen: bool = False
    attempts: int = 1
    accepted: bool
    answer: str
    failure: str | None = None

    @property
    def is_notable(self) -> bool:
        """Whether it hints at a mistake: it fails, or its trigger has never seen anybody."""
        return not self.accepted or self.is_unseen


class LatestQuestion(msgspec.Struct, frozen=True):
    """Asks a seat for its latest refusals or webhooks of one namespace."""

    namespace: str
    limit: int
    #: Whether to add the refusals of callers without a valid token.
    is_operator: bool = False
    only_notable: bool = False


class Latest(msgspec.Struct, frozen=True, kw_only=True):
    """A seat's answer."""

    refusals: list[Refusal] = []
    webhooks: list[Webhook] = []
    #: Whether the seat is a worker that posts webhooks.
    has_receiver: bool = False
    #: When the seat began to keep them.
    since: WallMs | None = None


def newest[Item: (Refusal, Webhook)](items: Iterable[Item], limit: int) -> list[Item]:
    """Return the latest of some refusals or webhooks, newest first."""
    return sorted(items, key=lambda item: item.at)[::-1][:limit]
