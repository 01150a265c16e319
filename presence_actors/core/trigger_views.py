"""What app servers and operators are shown of triggers.

`core.replica.webhooks.triggers` says when a trigger fires.
"""

import enum

import msgspec

from presence_actors.core.ids import Namespace, ShardId, UserId
from presence_actors.core.instants import WallMs

#: The user and the kind in the key of a trigger. A shard lists its triggers in their order.
Place = tuple[str, str]


class Outcome(enum.StrEnum):
    """Why a trigger has ended."""

    ACCEPTED = "accepted"
    CANCELLED = "cancelled"


class Wait(enum.StrEnum):
    """What an armed trigger waits for. The first that applies is named."""

    WEBHOOK = "webhook"
    LEAVE = "leave"
    ARRIVAL = "arrival"
    AFTER = "after"
    CONTACT = "contact"
    RETURNS = "returns"
    SHARD = "shard"
    SENDER = "sender"
    RECEIVER = "receiver"


_WAITS: dict[str, str] = {
    Wait.WEBHOOK: "a start with --webhook, without which it cannot be posted",
    Wait.LEAVE: "a leave",
    Wait.ARRIVAL: "an arrival",
    Wait.AFTER: "the end of its `after`",
    Wait.CONTACT: "contact with a silent server",
    Wait.RETURNS: "the chance of lost clients to return",
    Wait.SHARD: "a shard without which its user can join no room",
    Wait.SENDER: "the replica that posts it, in the zone where it was set",
    Wait.RECEIVER: "the backend to accept its webhook",
}


def describe_wait(wait: str) -> str:
    """Return a wait in words. A later release may have more of them."""
    return _WAITS.get(wait, wait)


def describe_unposted(count: int) -> str:
    """Return what to tell an operator of the triggers in a zone without a webhook."""
    return (
        f"{count:,} stored {'trigger' if count == 1 else 'triggers'} cannot be posted without a "
        "webhook, so your backend releases nothing; they are kept: start with --webhook and "
        "--webhook-key-file, or cancel them"
    )


class ListedTrigger(msgspec.Struct, frozen=True, kw_only=True):
    """An armed trigger. Without a room it waits for `offline`, without a user for an empty room.

    One with neither is that of a forgotten user.
    """

    id: str
    user: UserId | None
    room: str | None
    after_ms: int
    set_at: WallMs
    #: Where it was set, and so whose receiver gets the webhook.
    zone: str
    #: A `Wait`.
    waits_for: str
    #: Why and when she left, as the webhook would say now.
    reason: str | None
    left_at: WallMs | None
    #: When its `after` is over, if she is gone and stays away.
    due_at: WallMs | None = None
    #: Whether it counts although no leave from its room is known, as with a misspelt room.
    is_unseen: bool = False
    #: Whether it waits for the opposite: that she is there, or that the room has anybody.
    is_back: bool = False

    @property
    def is_notable(self) -> bool:
        """Whether it hints at a mistake."""
        return self.is_unseen or self.waits_for == Wait.WEBHOOK


class ExplainedTrigger(ListedTrigger, frozen=True, kw_only=True):
    """A trigger that is armed, or has ended lately. Then `waits_for` is empty."""

    #: accepted or cancelled.
    outcome: str | None = None
    ended_at: WallMs | None = None


class TriggerQuestion(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks a worker for the next triggers of a shard, as far as they have the given names."""

    namespace: Namespace
    shard: ShardId
    id: str | None = None
    user: UserId | None = None
    #: A topic without the namespace.
    room: str | None = None
    #: The last trigger of the previous page, and that of the previous slice.
    after: Place | None = None
    start: Place = ("", "")
    #: Whether to leave out all but those that hint at a mistake.
    only_notable: bool = False
    #: A gateway of release 0.5.0 does not, and would list those as waiting for a leave.
    knows_back: bool = False


class TriggerSlice(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's answer, with the fields of a `core.online.Slice`."""

    is_synced: bool
    triggers: list[ListedTrigger] = []
    next: Place | None = None
    silences: list[tuple[str, WallMs]] = []
    awaits_clients: bool = False
