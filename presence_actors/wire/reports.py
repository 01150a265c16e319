"""Encodes the question that a gateway asks each seat about a user, and the seats' reports."""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from presence_actors.core.explanation import SeatReport
from presence_actors.core.ids import Topic
from presence_actors.core.instants import Now

__all__ = ["SUBJECT", "Reporter", "answer_question", "decode_report", "encode_question"]

#: The subject of the inquiry.
SUBJECT: Final = "explain"


class Reporter(Protocol):
    """A gateway's or a worker's machine."""

    def report_on(self, topic: Topic, now: Now, /) -> SeatReport:
        """Return what the machine has of the user with this topic."""
        ...


class _Question(msgspec.Struct, frozen=True):
    topic: Topic


def encode_question(topic: Topic) -> bytes:
    """Encode the question about the user with this topic."""
    return msgspec.msgpack.encode(_Question(topic))


def answer_question(machine: Reporter, question: bytes, now: Now) -> bytes:
    """Return a machine's encoded report."""
    topic = msgspec.msgpack.decode(question, type=_Question).topic
    return msgspec.msgpack.encode(machine.report_on(topic, now))


def decode_report(answer: bytes | None) -> SeatReport | None:
    """Decode a seat's answer. Return None if it is missing or unreadable."""
    try:
        return None if answer is None else msgspec.msgpack.decode(answer, type=SeatReport)
    except (msgspec.DecodeError, ValueError):
        return None
