"""Carries the question about a user from a gateway to all seats of its zone."""

from typing import Final

from presence_actors.actors.process import Process
from presence_actors.core.ids import NodeName, name_of
from presence_actors.runtime.clock import SystemClock
from presence_actors.wire.reports import SUBJECT, Reporter, answer_question

#: How long a gateway waits for the seats. A dead gateway takes all of it, since workers relay.
_TIMEOUT_SECONDS: Final = 1.0


def serve_reports(process: Process, machine: Reporter) -> None:
    """Answer the questions of gateways from this machine."""
    clock = SystemClock()
    process.inquiries.serve(SUBJECT, lambda body: answer_question(machine, body, clock.now()))


async def ask_seats(process: Process, question: bytes) -> dict[NodeName, bytes | None]:
    """Ask every seat of the zone, since a session or a shard may have been at any of them."""
    directory = process.directory()
    names = {name_of(process.node)}
    names.update(entry.name for entry in directory.workers)
    names.update(entry.name for entry in directory.gateways)
    return await process.inquiries.ask_all(
        sorted(names), SUBJECT, question, timeout_s=_TIMEOUT_SECONDS
    )
