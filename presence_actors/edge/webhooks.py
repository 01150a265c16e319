"""Posts each notification to an app server as a signed request, and reports the result.

Each request starts at once, since a webhook can become untrue while it waits. How many are under
way, pauses and retries are all decided in `core/replica/`. `signing/webhooks.py` describes the
signature.
"""

import asyncio
import contextlib
import datetime as dt
import logging
import re
from collections.abc import Callable, Sequence
from email.utils import parsedate_to_datetime
from typing import Final

import aiohttp
import msgspec

from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.vocabulary import UserStatus
from presence_actors.runtime.clock import Clock, SystemClock
from presence_actors.runtime.http_proxy import via_proxy
from presence_actors.signing.webhooks import signature

_log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 15.0
#: Shorter, so that a wrong address can be told from a handler that hangs.
_CONNECT_S: Final = 14.0
_REASON_CHARACTERS: Final = 200
#: How much of an answer is read, and how long its body may take after its headers.
_BODY_BYTES: Final = 1_024
_BODY_S: Final = 0.5
_OK_FIRST, _OK_END = 200, 300
_MS_PER_SECOND: Final = 1_000


def body_of(notify: Notify | NotifyGone) -> bytes:
    """Return the request body. Equal notifications have equal bodies."""
    at = dt.datetime.fromtimestamp(notify.at / 1_000, dt.UTC)
    if isinstance(notify, Notify):
        kind, data = "presence.status", _status_data(notify)
    elif notify.is_back:
        kind, data = "presence.back", _names(notify)
    else:
        kind, data = "presence.gone", _gone_data(notify)
    return msgspec.json.encode(
        {
            "type": kind,
            "timestamp": at.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "data": data,
        }
    )


def _status_data(notify: Notify) -> dict[str, object]:
    goodbye = {"reason": notify.reason, "last_seen": notify.last_seen}
    return {
        "namespace": notify.namespace,
        "user": notify.user,
        "status": notify.status,
        "certain": notify.as_of is None,
        "previous": notify.previous,
        "number": notify.number,
        "at": notify.at,
        **({} if notify.as_of is None else {"as_of": notify.as_of}),
        **(goodbye if notify.status == UserStatus.OFFLINE else {}),
    }


def _gone_data(notify: NotifyGone) -> dict[str, object]:
    return {**_names(notify), "reason": notify.reason, "left_at": notify.left_at}


def _names(notify: NotifyGone) -> dict[str, object]:
    return {
        "id": notify.trigger,
        "namespace": notify.namespace,
        "user": notify.user,
        "room": notify.room,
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
        self.url = url
        self._keys = keys
        self._answered = answered
        self._clock: Clock = clock if clock is not None else SystemClock()
        self._session: aiohttp.ClientSession | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def send(self, notify: Notify | NotifyGone) -> None:
        """Start the request for a notification."""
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
        answer = await self._post(notify)
        if not answer.taken:
            reason = f"webhook failed: {answer.reason}"
            _log.warning("NoticeRefused id=%s reason=%r", notify.id, reason)
        self._answered(answer)

    async def _post(self, notify: Notify | NotifyGone) -> NoticeAnswered:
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
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0),  # Any limit would be a queue.
                timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S, sock_connect=_CONNECT_S),
                middlewares=[via_proxy],
            )
        try:
            # Do not follow redirects: the signed body must go to the configured URL only.
            async with self._session.post(
                self.url, data=body, headers=headers, allow_redirects=False
            ) as response:
                text = await _start_of(response)
                return msgspec.structs.replace(self._answer_in(response, notify), text=text)
        except aiohttp.ConnectionTimeoutError:
            reason = f"no connection within {_CONNECT_S:.0f} s"
        except TimeoutError:
            reason = f"no answer within {_TIMEOUT_S:.0f} s"
        except (aiohttp.ClientError, OSError) as error:
            reason = f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS]
        return NoticeAnswered(notify.shard, notify.id, taken=False, reason=reason)

    def _answer_in(
        self, response: aiohttp.ClientResponse, notify: Notify | NotifyGone
    ) -> NoticeAnswered:
        reason = f"status {response.status}"
        if _OK_FIRST <= response.status < _OK_END:
            return NoticeAnswered(notify.shard, notify.id, taken=True, reason=reason)
        pause, wall = response.headers.get("Retry-After", ""), self._clock.now().wall
        return NoticeAnswered(
            notify.shard,
            notify.id,
            taken=False,
            reason=reason,
            retry_after_ms=retry_after_ms(pause, wall=wall),
        )


async def _start_of(response: aiohttp.ClientResponse) -> str:
    """Return the start of an answer's body as one line. It may come in several packets."""
    data = b""
    with contextlib.suppress(TimeoutError, aiohttp.ClientError, OSError):
        async with asyncio.timeout(_BODY_S):
            while len(data) < _BODY_BYTES and not response.content.at_eof():
                data += await response.content.read(_BODY_BYTES - len(data))
    return " ".join(data.decode(errors="replace").split())[:_REASON_CHARACTERS]


def retry_after_ms(text: str, *, wall: int) -> int:
    """Convert a `Retry-After` value (seconds or a date) to a delay in ms; 0 if it is invalid.

    >>> retry_after_ms("120", wall=0), retry_after_ms("soon", wall=0)
    (120000, 0)
    >>> retry_after_ms("Thu, 01 Jan 1970 00:01:00 GMT", wall=10_000)
    50000
    """
    if re.fullmatch(r"[0-9]{1,9}", text.strip()):
        return int(text) * _MS_PER_SECOND
    try:
        at = parsedate_to_datetime(text)
    except ValueError:
        return 0
    return max(0, int(at.timestamp() * _MS_PER_SECOND) - wall)
