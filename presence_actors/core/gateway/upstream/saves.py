"""Keeps the requests that wait for a shard's records to be saved (`core.replica.confirmations`).

A replica acknowledges a segment at once, and may die before it has saved or gossiped the records in
it. The next replica would then confirm what it has never had. So the records stay here until the
verdict, and go to that replica again.
"""

from collections.abc import Mapping
from typing import NamedTuple

from crdt import Key, Row
from presence_actors.core.ids import RequestId


class _Batch(NamedTuple):
    requests: list[RequestId]
    records: dict[Key, Row]


class AwaitedSaves:
    """Groups requests into questions to a replica, each with the id of its last request."""

    def __init__(self) -> None:
        #: The requests that no question has yet, and the records that were sent for them.
        self.unasked: list[RequestId] = []
        self._records: dict[Key, Row] = {}
        #: The unanswered questions, oldest first.
        self._asked: dict[RequestId, _Batch] = {}

    def keep(self, records: Mapping[Key, Row]) -> None:
        """Keep records that are being sent, for the `unasked` requests."""
        self._records.update(records)

    def ask(self) -> RequestId:
        """Return the id of a new question, for all `unasked` requests."""
        question = self.unasked[-1]
        self._asked[question] = _Batch(self.unasked, self._records)
        self.unasked, self._records = [], {}
        return question

    def take_answered(self, question: RequestId) -> list[RequestId]:
        """Remove a question, and return its requests."""
        batch = self._asked.pop(question, None)
        return [] if batch is None else batch.requests

    def take_back(self) -> dict[Key, Row]:
        """Make all requests `unasked` again, and return the newest version of their records."""
        batches = [*self._asked.values(), _Batch(self.unasked, self._records)]
        self.unasked = [request for batch in batches for request in batch.requests]
        self._asked, self._records = {}, {}
        return {key: row for batch in batches for key, row in batch.records.items()}
