"""Carries operators' questions, such as for metrics, between the processes of one zone.

Inquiries travel over the peer links, so they work without Ray. They never reach a machine, and are
neither acknowledged nor repeated. Gateways have no links with each other, so workers relay.
A process of another zone gets an answer only on its own link, and only on a subject that allows it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import msgspec

from presence_actors.core.ids import NodeName, zone_of

_log = logging.getLogger(__name__)

#: The first byte of an inquiry. MessagePack never uses it, so no frame of a machine starts with it.
_MARK: Final = b"\xc1"
#: More than one, because a relay may have no link with the target either.
_RELAYS: Final = 2
_TIMEOUT_SECONDS: Final = 0.5
#: Questions beyond this many unanswered ones are dropped.
_REPLIES_MAX: Final = 256

_Handler = Callable[[bytes], bytes | Awaitable[bytes]]


class _Inquiry(msgspec.Struct, frozen=True):
    """A question, or its answer. Unknown fields are skipped, as in all peer messages."""

    source: NodeName
    target: NodeName
    number: int
    #: None in an answer.
    subject: str | None
    #: None in the answer of a process that cannot answer.
    body: bytes | None
    #: Set by a relay that has no link with the target, so that the asker need not wait.
    declined: bool = False


class _Question:
    """A question that waits for its answer."""

    def __init__(self, target: NodeName) -> None:
        self.target = target
        self.answer: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        #: The links that took the question, minus the relays that declined it.
        self.ways = 0


_DECODER: Final = msgspec.msgpack.Decoder(_Inquiry)


def is_inquiry(payload: bytes) -> bool:
    """Return whether a link's frame is for `Inquiries.receive`."""
    return payload[:1] == _MARK


class Inquiries:
    """Asks and answers questions at one seat.

    Args:
        name: The name of this seat.
        send: Sends a frame, and returns False if there is no link.
        workers: Returns the workers of the zone.
        first_number: Random, so that an answer to an earlier incarnation matches no question.
    """

    def __init__(
        self,
        name: NodeName,
        *,
        send: Callable[[NodeName, bytes], bool],
        workers: Callable[[], Iterable[NodeName]],
        first_number: int = 0,
    ) -> None:
        self._name = name
        self._send = send
        self._workers = workers
        self._number = first_number
        self._handlers: dict[str, _Handler] = {}
        #: The answers that are being made.
        self._replies: set[asyncio.Task[None]] = set()
        #: The subjects on which other zones get an answer.
        self._shared: set[str] = set()
        self._waiting: dict[int, _Question] = {}

    def serve(self, subject: str, handler: _Handler, *, other_zones: bool = False) -> None:
        """Answer questions on a subject. The handler only reads, and may see a question twice."""
        self._handlers[subject] = handler
        if other_zones:
            self._shared.add(subject)

    async def ask(
        self,
        target: NodeName,
        subject: str,
        body: bytes = b"",
        *,
        timeout_s: float = _TIMEOUT_SECONDS,
    ) -> bytes | None:
        """Return the answer of a seat, which may be this one, or None if it gives none in time."""
        if target == self._name:
            return await self._answer(subject, body)
        self._number = number = self._number + 1
        question = self._waiting[number] = _Question(target)
        try:
            # The other seat of a node may decline during this call.
            ways = self._route(_Inquiry(self._name, target, number, subject, body))
            question.ways += ways
            if not question.ways:
                return None
            return await asyncio.wait_for(question.answer, timeout_s)
        except TimeoutError:
            return None
        finally:
            del self._waiting[number]

    async def ask_all(
        self,
        targets: Sequence[NodeName],
        subject: str,
        body: bytes = b"",
        *,
        timeout_s: float = _TIMEOUT_SECONDS,
    ) -> dict[NodeName, bytes | None]:
        """Ask several seats at once, like `ask`."""
        questions = (self.ask(name, subject, body, timeout_s=timeout_s) for name in targets)
        return dict(zip(targets, await asyncio.gather(*questions), strict=True))

    def receive(self, sender: NodeName, payload: bytes) -> None:
        """Answer, relay or deliver a frame. Drop it if it is malformed or not allowed."""
        try:
            inquiry = _DECODER.decode(payload[len(_MARK) :])
        except msgspec.DecodeError, ValueError:
            return
        is_local = {zone_of(sender), zone_of(inquiry.target)} == {zone_of(self._name)}
        is_direct = (inquiry.source, inquiry.target) == (sender, self._name)
        if not is_local and not (is_direct and inquiry.subject in (None, *self._shared)):
            return
        if inquiry.target != self._name:
            if sender == inquiry.source:
                self._relay(inquiry, payload)
        elif inquiry.subject is not None:
            if len(self._replies) < _REPLIES_MAX:
                reply = asyncio.create_task(self._reply(sender, inquiry, inquiry.subject))
                self._replies.add(reply)
                reply.add_done_callback(self._replies.discard)
        elif (question := self._waiting.get(inquiry.number)) and question.target == inquiry.source:
            question.ways -= inquiry.declined
            if not (question.answer.done() or (inquiry.declined and question.ways)):
                question.answer.set_result(inquiry.body)

    def _relay(self, inquiry: _Inquiry, payload: bytes) -> None:
        if not self._send(inquiry.target, payload) and inquiry.subject is not None:
            source, target, number = inquiry.source, inquiry.target, inquiry.number
            self._send(source, _encode(_Inquiry(target, source, number, None, None, declined=True)))

    def _route(self, question: _Inquiry) -> int:
        """Send a question directly or through workers. Return how many links took it."""
        payload, relays = _encode(question), 0
        if self._send(question.target, payload):
            return 1
        for worker in self._workers():
            if relays < _RELAYS and worker not in (self._name, question.target):
                relays += self._send(worker, payload)
        return relays

    async def _reply(self, sender: NodeName, question: _Inquiry, subject: str) -> None:
        body = await self._answer(subject, question.body or b"")
        answer = _Inquiry(self._name, question.source, question.number, None, body)
        self._send(sender, _encode(answer))

    async def _answer(self, subject: str, body: bytes) -> bytes | None:
        handler = self._handlers.get(subject)
        try:
            answer = None if handler is None else handler(body)
            return await answer if isinstance(answer, Awaitable) else answer
        except Exception as error:  # noqa: BLE001  # a question must not end the process
            # The error's message may contain a user's id.
            _log.error("InquiryFailed subject=%s error=%s", subject, type(error).__name__)
            return None


def _encode(inquiry: _Inquiry) -> bytes:
    return _MARK + msgspec.msgpack.encode(inquiry)
