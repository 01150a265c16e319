"""Post notices to an app server: one signed request each, and its answer as an event.

The form is that of Standard Webhooks (standardwebhooks.com), so receivers verify it with any of its
libraries: the headers `webhook-id`, `webhook-timestamp` (seconds) and `webhook-signature`, which is
`v1,` and the base64 of the HMAC-SHA-256 of ``ID.TIMESTAMP.BODY``, once for each key with a space
between. When to send again is decided in `core/replica/notifications.py`.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import datetime as dt
import hashlib
import hmac
import logging
import re
from collections.abc import Callable, Sequence
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final

import aiohttp
import msgspec

from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.errors import ConfigError
from presence_actors.runtime.clock import Clock, SystemClock

__all__ = ["KEY_ADVICE", "WebhookSender", "body_of", "signature", "webhook_keys"]

_log = logging.getLogger(__name__)

#: How a secret is often spelt: this, and base64 behind it.
_PREFIX: Final = b"whsec_"
#: Bytes of a secret: less can be guessed.
KEY_BYTES_MIN: Final = 24
#: A shell command that makes a key for every library of Standard Webhooks.
KEY_ADVICE: Final = 'echo "whsec_$(openssl rand -base64 32)"'
#: How long a receiver may take, and how many are asked at the same time.
_ANSWER_S: Final = 15.0
_AT_ONCE: Final = 20
_REASON_CHARACTERS: Final = 200
_OK_FIRST, _OK_END = 200, 300
_MS_PER_SECOND: Final = 1_000
#: Longer silence is not granted. Otherwise one wrong `Retry-After` would end notices for years.
_SILENCE_MS_MAX: Final = 24 * 3_600 * _MS_PER_SECOND


def webhook_keys(text: bytes) -> list[bytes]:
    """The keys in a key file; each notice is signed with all of them.

    One key is ``whsec_`` and base64, or else its own bytes. More keys may follow the first form,
    each on a line of its own.

    Raises:
        ConfigError: One is not spelt like that, or too short.
    """
    text = text.strip()
    # Without the prefix a line break is a part of the key.
    lines = text.splitlines() if text.startswith(_PREFIX) else [text]
    return [_key_of(line.strip()) for line in lines if line.strip()] or [_key_of(b"")]


def _key_of(key: bytes) -> bytes:
    if key.startswith(_PREFIX):
        try:
            key = base64.b64decode(key.removeprefix(_PREFIX), validate=True)
        except binascii.Error as error:
            raise ConfigError("webhook_key", "whsec_...", "must have base64 behind it") from error
    if len(key) < KEY_BYTES_MIN:
        # Never the key itself: errors end up in logs.
        raise ConfigError(
            "webhook_key",
            f"{len(key)} bytes",
            f"must have at least {KEY_BYTES_MIN} bytes; make one with: {KEY_ADVICE}",
        )
    return key


def signature(key: bytes, *, id: str, timestamp: int, body: bytes) -> str:  # noqa: A002  # its name
    """What a receiver compares with, in constant time.

    >>> signature(b"k" * 24, id="msg_1", timestamp=1, body=b"{}")
    'v1,Vmlv3+JA6+uwIIAIu7e/H4EIIl5fJFzZp8cyLkfxmYs='
    """
    signed = f"{id}.{timestamp}.".encode() + body
    digest = hmac.new(key, signed, hashlib.sha256).digest()
    return f"v1,{base64.b64encode(digest).decode()}"


def body_of(notify: Notify) -> bytes:
    """What is posted; equal notices have equal bodies."""
    at = dt.datetime.fromtimestamp(notify.at / 1_000, dt.UTC)
    return msgspec.json.encode(
        {
            "type": "presence.status",
            "timestamp": at.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "data": {
                "namespace": notify.namespace,
                "user": notify.user,
                "status": notify.status,
                "previous": notify.previous,
                "number": notify.number,
                "at": notify.at,
            },
        }
    )


class WebhookSender:
    """Posts notices; nothing waits for it.

    Args:
        url: Of the receiver.
        keys: What is signed with: two while a receiver changes from one to the other.
        answered: Takes each answer.
        clock: Where the time comes from.
    """

    def __init__(
        self,
        url: str,
        keys: Sequence[bytes],
        *,
        answered: Callable[[NoticeAnswered], None],
        clock: Clock | None = None,
    ) -> None:
        self._url = url
        self._keys = keys
        self._answered = answered
        self._clock: Clock = clock if clock is not None else SystemClock()
        self._session: aiohttp.ClientSession | None = None
        self._turns = asyncio.Semaphore(_AT_ONCE)
        self._tasks: set[asyncio.Task[None]] = set()
        #: The ids of notices that wait for their turn, or for an answer.
        self._carried: set[str] = set()
        #: Set for good by a receiver that wants no notices any more.
        self._is_gone = False
        #: Until when the receiver asked for silence.
        self._silent_until = 0

    def send(self, notify: Notify) -> None:
        """Post it as soon as there is room; once, however often that is asked for meanwhile."""
        if notify.id in self._carried:
            return
        self._carried.add(notify.id)
        task = asyncio.get_running_loop().create_task(self._carry(notify))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Post nothing more."""
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    async def _carry(self, notify: Notify) -> None:
        try:
            async with self._turns:
                reason = self._held_back() or await self._post(notify)
        finally:
            self._carried.discard(notify.id)
        if reason:
            _log.warning("NoticeRefused id=%s reason=%r", notify.id, reason)
        self._answered(
            NoticeAnswered(
                notify.shard,
                notify.id,
                taken=not reason,
                reason=reason,
                retry_after_ms=max(0, self._silent_until - self._clock.now().instant),
                is_gone=self._is_gone,
            )
        )

    def _held_back(self) -> str:
        """Why nothing may be posted; empty if it may."""
        if self._is_gone:
            return "status 410: the receiver wants no notices any more"
        if self._clock.now().instant < self._silent_until:
            return "the receiver asked for time by Retry-After"
        return ""

    async def _post(self, notify: Notify) -> str:
        """Why it was not taken; empty if it was."""
        body = body_of(notify)
        timestamp = self._clock.now().wall // _MS_PER_SECOND
        signatures = [
            signature(key, id=notify.id, timestamp=timestamp, body=body) for key in self._keys
        ]
        headers = {
            "Content-Type": "application/json",
            "webhook-id": notify.id,
            "webhook-timestamp": str(timestamp),
            "webhook-signature": " ".join(signatures),
        }
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=_ANSWER_S)
            self._session = aiohttp.ClientSession(timeout=timeout)
        try:
            # A redirect is an answer of somebody else: the signed body goes where it was sent only.
            async with self._session.post(
                self._url, data=body, headers=headers, allow_redirects=False
            ) as answer:
                return self._judge(answer)
        except TimeoutError:
            return f"no answer within {_ANSWER_S:.0f} s"
        except (aiohttp.ClientError, OSError) as error:
            return f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS]

    def _judge(self, answer: aiohttp.ClientResponse) -> str:
        if _OK_FIRST <= answer.status < _OK_END:
            return ""
        self._is_gone |= answer.status == HTTPStatus.GONE
        now = self._clock.now()
        wait_ms = retry_after_ms(answer.headers.get("Retry-After", ""), wall=now.wall)
        self._silent_until = max(self._silent_until, now.instant + wait_ms)
        return f"status {answer.status}"


def retry_after_ms(text: str, *, wall: int) -> int:
    """How long a receiver wants to be left alone: seconds, or a date; 0 if it does not say.

    >>> retry_after_ms("120", wall=0), retry_after_ms("soon", wall=0)
    (120000, 0)
    >>> retry_after_ms("Thu, 01 Jan 1970 00:01:00 GMT", wall=10_000)
    50000
    """
    if re.fullmatch(r"[0-9]{1,9}", text.strip()):
        return min(int(text) * _MS_PER_SECOND, _SILENCE_MS_MAX)
    try:
        at = parsedate_to_datetime(text)
    except ValueError:
        return 0
    return min(max(0, int(at.timestamp() * _MS_PER_SECOND) - wall), _SILENCE_MS_MAX)
