"""Counts the errors that a gateway sends to its clients."""

from __future__ import annotations

from collections import Counter

from presence_actors.core.vocabulary import ErrorCode

__all__ = ["Refusals"]


class Refusals:
    """Counts error frames and HTTP error responses by their code."""

    def __init__(self) -> None:
        #: The protocol's codes start at 0. Otherwise Prometheus would miss their first increase.
        self.counts: Counter[str] = Counter({code.value: 0 for code in ErrorCode})

    def note(self, code: str) -> None:
        """Count a refusal. The code is one of the gateway's own, and never a client's text."""
        self.counts[code] += 1
