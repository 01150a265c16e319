"""Sets and cancels triggers for gateways. A replica decides, so that no gateway loads a room."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdt import Row
from presence_actors.core.ids import zone_of
from presence_actors.core.limits import TRIGGERS_PER_SHARD_MAX, TRIGGERS_PER_TARGET_MAX
from presence_actors.core.messages import TriggerOrder, Verdict
from presence_actors.core.replica.confirmations import Confirmations
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.gateways.attachments import AttachedGateway
from presence_actors.core.replica.records.durable import DurableRecords
from presence_actors.core.replica.writer import Writer
from presence_actors.core.shared.rules import changed_at, is_on
from presence_actors.core.shared.triggers import Outcome, TriggerValue, armed, ended, trigger_in
from presence_actors.core.vocabulary import ErrorCode

__all__ = ["TriggerOrders"]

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
    """Executes the orders that one replica gets."""

    def __init__(
        self,
        context: Context,
        records: DurableRecords,
        writer: Writer,
        confirmations: Confirmations,
    ) -> None:
        self._context = context
        self._records = records
        self._writer = writer
        self._confirmations = confirmations

    def execute(self, attachment: AttachedGateway, orders: Iterable[TriggerOrder]) -> None:
        """Refuse each order, or write it and answer once it is saved."""
        for order in orders:
            if (refusal := self._refusal(order)) is not None:
                attachment.gather_answer(Verdict(order.request, *refusal))
                continue
            record = self._record_for(order)
            answer = Verdict(order.request, ended=self._ends_one(order, record))
            if record is not None:
                self._writer.write_urgent([record])
            self._confirmations.hold(answer, attachment.gather_answer)

    def _refusal(self, order: TriggerOrder) -> tuple[ErrorCode, str] | None:
        if (webhooks := self._records.webhooks) is None:
            return ErrorCode.BAD_FRAME, _NO_WEBHOOK.format(zone_of(self._context.node))
        alike, in_shard = (0, 0) if order.cancels else webhooks.triggers.count_of(order.key)
        if alike >= TRIGGERS_PER_TARGET_MAX:
            return ErrorCode.TOO_MANY, _TARGET_FULL
        return (ErrorCode.TOO_MANY, _SHARD_FULL) if in_shard >= TRIGGERS_PER_SHARD_MAX else None

    def _ends_one(self, order: TriggerOrder, record: Row | None) -> bool:
        """Return whether an order ends an armed trigger by `record`, or its first copy did."""
        stored = self._context.store.durable.get(order.key)
        if not order.cancels or stored is None or self._records.erasure.markers.erases(stored):
            return False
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
        markers, stored = self._records.erasure.markers, self._context.store.durable.get(order.key)
        stored = None if stored is None or markers.erases(stored) else stored
        forgotten_at = markers.latest_of(order.key) or 0
        if order.is_repeat and max(forgotten_at, changed_at(stored) if stored else 0) > order.at:
            return None
        current = stored if is_on(stored) else None
        if order.cancels and current is None and (stored or forgotten_at):
            return None
        # Other gateways have dated the record and the marker, by clocks that may be ahead.
        at = max(order.at, forgotten_at + 1, (stored.epoch >> 1) + 1 if stored else 0)
        value = TriggerValue(
            set_at=order.at if current is None else trigger_in(current).set_at,
            after_ms=order.after_ms,
            zone=zone_of(self._context.node),
        )
        if not order.cancels:
            return armed(order.key, at, value)
        # Even without a record here, since the other side of a cut may have one.
        return ended(
            armed(order.key, at, trigger_in(current) if current else value),
            Outcome.CANCELLED,
            order.at,
        )
