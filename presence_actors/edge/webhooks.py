"""Posts each notification to an app server as a signed request, and reports the result.

`signing/webhooks.py` describes the signature, and retries are scheduled in
`core/replica/webhooks/`.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import logging
import re
from collections.abc import Callable, Sequence
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final
from weakref import WeakValueDictionary

import aiohttp
import msgspec

from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.limits import NOTIFICATION_ANSWER_MS_MAX
from presence_actors.core.vocabulary import UserStatus
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.runtime.http_proxy import via_proxy
from presence_actors.signing.webhooks import signature

__all__ = ["WebhookSender", "body_of"]

_log = logging.getLogger(__name__)

#: The timeout of a request, and the concurrent requests for one kind of webhook and one namespace.
_TIMEOUT_S: Final = 15.0
_CONCURRENCY: Final = 20
_REASON_CHARACTERS: Final = 200
_OK_FIRST, _OK_END = 200, 300
_MS_PER_SECOND: Final = 1_000
#: The longest pause. Otherwise one wrong `Retry-After` could stop notifications for years.
_PAUSE_MS_MAX: Final = 24 * 3_600 * _MS_PER_SECOND


def body_of(notify: Notify | NotifyGone) -> bytes:
    """Return the request body. Equal notifications have equal bodies."""
    at = dt.datetime.fromtimestamp(notify.at / 1_000, dt.UTC)
    return msgspec.json.encode(
        {
            "type": "presence.status" if isinstance(notify, Notify) else "presence.gone",
            "timestamp": at.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "data": _status_data(notify) if isinstance(notify, Notify) else _gone_data(notify),
        }
    )


def _status_data(notify: Notify) -> dict[str, object]:
    return {
        "namespace": notify.namespace,
        "user": notify.user,
        "status": notify.status,
        "certain": notify.as_of is None,
        "previous": notify.previous,
        "number": notify.number,
        "at": notify.at,
        **({} if notify.as_of is None else {"as_of": notify.as_of}),
        **({"reason": notify.reason} if notify.status == UserStatus.OFFLINE else {}),
    }


def _gone_data(notify: NotifyGone) -> dict[str, object]:
    return {
        "id": notify.trigger,
        "namespace": notify.namespace,
        "user": notify.user,
        "room": notify.room,
        "reason": notify.reason,
        "left_at": notify.left_at,
    }


class WebhookSender:
    """Posts notifications in the background.

    Args:
        url: The receiver's URL.
        keys: The signing keys; two during a key rotation.
        answered: Called with the result of each attempt.
        clock: The source of time.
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
        #: A handler that hangs for one tenant, or for statuses, must not hold up the others.
        self._lanes: WeakValueDictionary[tuple[type, str], asyncio.Semaphore] = (
            WeakValueDictionary()
        )
        self._tasks: set[asyncio.Task[None]] = set()
        #: The ids of the notifications that are queued or in flight.
        self._pending: set[str] = set()
        #: Set permanently when the receiver responds with 410.
        self._is_gone = False
        #: The end of the pause that the receiver requested with `Retry-After`.
        self._paused_until = 0

    def send(self, notify: Notify | NotifyGone) -> None:
        """Queue a notification, unless it is already queued or in flight."""
        if notify.id in self._pending:
            return
        self._pending.add(notify.id)
        task = asyncio.get_running_loop().create_task(self._deliver(notify))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Cancel all pending requests and close the HTTP client."""
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    async def _deliver(self, notify: Notify | NotifyGone) -> None:
        name, queued_at = (type(notify), notify.namespace), self._clock.now().instant
        lane = self._lanes.setdefault(name, asyncio.Semaphore(_CONCURRENCY))
        try:
            async with lane:
                reason = self._refusal(queued_at) or await self._post(notify)
        finally:
            self._pending.discard(notify.id)
        if reason:
            _log.warning("NoticeRefused id=%s reason=%r", notify.id, f"webhook failed: {reason}")
        self._answered(
            NoticeAnswered(
                notify.shard,
                notify.id,
                taken=not reason,
                reason=reason,
                retry_after_ms=max(0, self._paused_until - self._clock.now().instant),
                is_gone=self._is_gone,
            )
        )

    def _refusal(self, queued_at: int) -> str:
        """Return why a webhook is not posted, or an empty string."""
        if self._is_gone:
            return "status 410: the receiver accepts no more notifications"
        if self._clock.now().instant < self._paused_until:
            return "the receiver requested a pause with Retry-After"
        if self._clock.now().instant - queued_at > NOTIFICATION_ANSWER_MS_MAX:
            # What it says may no longer be true. The replica checks that before its retry.
            return "the receiver is too slow for the webhooks that wait"
        return ""

    async def _post(self, notify: Notify | NotifyGone) -> str:
        """Post a notification. Return the reason for a failure, or an empty string."""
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
            timeout = aiohttp.ClientTimeout(total=_TIMEOUT_S)
            self._session = aiohttp.ClientSession(timeout=timeout, middlewares=[via_proxy])
        try:
            # Do not follow redirects: the signed body must go to the configured URL only.
            async with self._session.post(
                self._url, data=body, headers=headers, allow_redirects=False
            ) as response:
                return self._handle_response(response)
        except TimeoutError:
            return f"no answer within {_TIMEOUT_S:.0f} s"
        except (aiohttp.ClientError, OSError) as error:
            return f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS]

    def _handle_response(self, response: aiohttp.ClientResponse) -> str:
        if _OK_FIRST <= response.status < _OK_END:
            return ""
        self._is_gone |= response.status == HTTPStatus.GONE
        now = self._clock.now()
        wait_ms = retry_after_ms(response.headers.get("Retry-After", ""), wall=now.wall)
        self._paused_until = max(self._paused_until, now.instant + wait_ms)
        return f"status {response.status}"


def retry_after_ms(text: str, *, wall: int) -> int:
    """Convert a `Retry-After` value (seconds or a date) to a delay in ms; 0 if it is invalid.

    >>> retry_after_ms("120", wall=0), retry_after_ms("soon", wall=0)
    (120000, 0)
    >>> retry_after_ms("Thu, 01 Jan 1970 00:01:00 GMT", wall=10_000)
    50000
    """
    if re.fullmatch(r"[0-9]{1,9}", text.strip()):
        return min(int(text) * _MS_PER_SECOND, _PAUSE_MS_MAX)
    try:
        at = parsedate_to_datetime(text)
    except ValueError:
        return 0
    return min(max(0, int(at.timestamp() * _MS_PER_SECOND) - wall), _PAUSE_MS_MAX)
