"""Sets and cancels triggers for gateways. A replica decides, so that no gateway loads a room."""

from typing import Final

from crdt import Key, Row
from presence_actors.core.ids import zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import TRIGGERS_PER_SHARD_MAX, TRIGGERS_PER_TARGET_MAX
from presence_actors.core.messages import TriggerOrder, Verdict
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.triggers import Triggers
from presence_actors.core.shared.rules import Markers, changed_at, is_on
from presence_actors.core.shared.trigger_records import (
    TriggerValue,
    armed,
    ended,
    is_back,
    nameless,
    nameless_key,
    trigger_in,
)
from presence_actors.core.trigger_views import Outcome
from presence_actors.core.vocabulary import ErrorCode

_NO_WEBHOOK: Final = (
    "a trigger needs a webhook, and zone {} has none; start it with --webhook and "
    "--webhook-key-file"
)
_TARGET_FULL: Final = (
    f"{TRIGGERS_PER_TARGET_MAX} triggers are armed with this user and room; cancel some"
)
_SHARD_FULL: Final = (
    f"{TRIGGERS_PER_SHARD_MAX} triggers of this namespace are armed in one shard; cancel some"
)


class TriggerOrders:
    """Decides the orders that one replica gets. Its machine writes the records and answers."""

    def __init__(
        self, context: Context, markers: Markers, triggers: Triggers, *, has_webhook: bool
    ) -> None:
        self._context = context
        self._markers = markers
        self._triggers = triggers
        self._has_webhook = has_webhook

    def refusal(self, order: TriggerOrder) -> Verdict | None:
        """Return the answer to an order that cannot be executed."""
        if not self._has_webhook and not (order.cancels and self._is_armed(order.key)):
            message = _NO_WEBHOOK.format(zone_of(self._context.node))
            return Verdict(order.request, ErrorCode.BAD_FRAME, message)
        alike, in_shard = (0, 0) if order.cancels else self._triggers.count_of(order.key)
        if alike >= TRIGGERS_PER_TARGET_MAX:
            return Verdict(order.request, ErrorCode.TOO_MANY, _TARGET_FULL)
        if in_shard >= TRIGGERS_PER_SHARD_MAX:
            return Verdict(order.request, ErrorCode.TOO_MANY, _SHARD_FULL)
        return None

    def decide(self, order: TriggerOrder) -> tuple[Row | None, Verdict]:
        """Return the record to write for an order, if any, and the answer once that is saved."""
        record = self._record_for(order)
        return record, Verdict(order.request, ended=self._ends_one(order, record))

    def _is_armed(self, key: Key) -> bool:
        durable = self._context.store.durable
        return is_on(durable.get(key)) or is_on(durable.get(nameless_key(key)))

    def _ends_one(self, order: TriggerOrder, record: Row | None) -> bool:
        """Return whether an order ends an armed trigger by `record`, or its first copy did."""
        stored = self._context.store.durable.get(order.key)
        if not order.cancels:
            return False
        if stored is None or self._markers.erases(stored):
            return record is not None and self._is_armed(order.key)
        if is_on(stored):
            return record is not None
        value = trigger_in(stored)
        # An order that finds nothing leaves a record too, which is set and ended at the same time.
        was_armed = value.outcome == Outcome.CANCELLED and value.set_at != value.ended_at
        # Another gateway may have dated the first copy, by a clock that is behind.
        is_recent = value.ended_at >= order.at - self._context.knobs.drift_ms_max
        return order.is_repeat and was_armed and is_recent

    def _record_for(self, order: TriggerOrder) -> Row | None:
        """Return the record to write, if any. A repeat leaves what has changed since."""
        markers, stored = self._markers, self._context.store.durable.get(order.key)
        stored = None if stored is None or markers.erases(stored) else stored
        forgotten_at = markers.latest_of(order.key) or WallMs(0)
        if order.is_repeat and stored is not None and changed_at(stored) > order.at:
            return None
        current = stored if is_on(stored) else None
        value = TriggerValue(
            set_at=order.at if current is None else trigger_in(current).set_at,
            after_ms=order.after_ms,
            zone=zone_of(self._context.node),
        )
        is_erased = order.is_repeat and forgotten_at > order.at
        if is_back(order.key) and (is_erased or (order.cancels and forgotten_at and not current)):
            return None  # No record may name her, and no arrival is owed for her.
        if is_erased:
            # The first copy may never have come, and the caller counts on the trigger all the same.
            return nameless(_ordered(order, order.at, value), forgotten_at)
        if order.cancels and current is None and forgotten_at:
            return nameless(_ordered(order, forgotten_at + 1, value), forgotten_at)
        if order.cancels and current is None and stored:
            return None
        # Other gateways have dated the record and the marker, by clocks that may be ahead.
        at = max(order.at, forgotten_at + 1, (stored.epoch >> 1) + 1 if stored else 0)
        # Even a cancellation without a record here, since the other side of a cut may have one.
        return _ordered(order, at, trigger_in(current) if current and order.cancels else value)


def _ordered(order: TriggerOrder, at: int, value: TriggerValue) -> Row:
    """Return the record for an order, which ranks by the time `at`."""
    record = armed(order.key, at, value)
    return ended(record, Outcome.CANCELLED, order.at) if order.cancels else record
