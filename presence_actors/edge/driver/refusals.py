"""Counts and logs the errors that a gateway sends to its clients, and reports them for consoles."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from typing import Final

from presence_actors.core.events import RefusalSent
from presence_actors.core.vocabulary import Err, ErrorCode, Identity

_log = logging.getLogger(__name__)

#: Each kind of refusal gets one line in this time.
_LINE_SECONDS: Final = 60.0
#: These answer correct clients in normal operation.
_HARMLESS: Final = ("not_found", ErrorCode.NOT_JOINED, ErrorCode.STALE, ErrorCode.KICKED)
_ORIGIN_CHARACTERS: Final = 100


class Refusals:
    """Counts error frames and HTTP error responses by their code, and logs each kind.

    The log never gets an error's message, which may quote a user's id or a token. `post` passes
    the whole refusal to the machine, which keeps the latest.
    """

    def __init__(self, post: Callable[[RefusalSent], None]) -> None:
        self._post = post
        #: The protocol's codes start at 0. Otherwise Prometheus would miss their first increase.
        self.counts: Counter[str] = Counter({code.value: 0 for code in ErrorCode})
        #: {(code, cause) that has had a line recently: (refusals since then, the latest origin)}
        self._unlogged: dict[tuple[str, str], tuple[int, str]] = {}

    def note(self, sent: RefusalSent, *, cause: str = "") -> None:
        """Count, log and report a refusal.

        Args:
            sent: Its code is one of the gateway's own, and never a client's text.
            cause: One of a few fixed texts that tell refusals with this code apart.
        """
        self.counts[sent.code] += 1
        self.log(sent.code, cause=cause, origin=sent.origin * (sent.code == "forbidden_origin"))
        if sent.code not in _HARMLESS:
            self._post(sent)

    def note_error(self, err: Err, bearer: Identity | None, *, cause: str = "") -> None:
        """Like `note`, for an error of the protocol."""
        sent = RefusalSent(
            bearer=bearer,
            code=err.code,
            message=err.message,
            action=err.action or "",
            target=err.topic or "",
        )
        self.note(sent, cause=cause)

    def log(self, code: str, *, cause: str = "", origin: str = "") -> None:
        """Log the first refusal of a kind at once, and then the count of each minute."""
        kind = (str(code), cause)
        if _log.isEnabledFor(logging.DEBUG):
            _write(kind, 1, origin)
        elif kind in self._unlogged:
            self._unlogged[kind] = (self._unlogged[kind][0] + 1, origin)
        else:
            self._unlogged[kind] = (1, origin)
            self._write_count(kind)

    def _write_count(self, kind: tuple[str, str]) -> None:
        count, origin = self._unlogged.pop(kind)
        if count:
            _write(kind, count, origin)
            self._unlogged[kind] = (0, "")
            asyncio.get_running_loop().call_later(_LINE_SECONDS, self._write_count, kind)


def _write(kind: tuple[str, str], count: int, origin: str) -> None:
    code, cause = kind
    level = logging.INFO if code in _HARMLESS else logging.WARNING
    if origin:
        origin = origin[:_ORIGIN_CHARACTERS]
        _log.log(level, "ClientRefused code=%s count=%d origin=%r", code, count, origin)
    elif cause:
        _log.log(level, "ClientRefused code=%s count=%d cause=%r", code, count, cause)
    else:
        _log.log(level, "ClientRefused code=%s count=%d", code, count)
