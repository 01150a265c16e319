"""Verifies a webhook request, and decodes its notification."""

from __future__ import annotations

import hmac
from collections.abc import Iterable, Sequence
from typing import Final, Literal, Protocol

import msgspec

from presence_actors.core.vocabulary import UserStatus
from presence_actors.errors import PresenceError
from presence_actors.signing.webhooks import signature

__all__ = ["Headers", "StatusChange", "WebhookRefused", "verify"]

#: How far a request's time may be from ours, as in the libraries of Standard Webhooks.
_TOLERANCE_S: Final = 300
_TIMESTAMP_DIGITS_MAX: Final = 20
_HEADERS: Final = ("webhook-id", "webhook-timestamp", "webhook-signature")


class Headers(Protocol):
    """The headers of a request in any web framework, or a dictionary."""

    def items(self) -> Iterable[tuple[str, str]]:
        """Return the names and values."""
        ...


class WebhookRefused(PresenceError):
    """A request is not a recent notification of the cluster. Answer it with 401."""

    definite = True


class StatusChange(msgspec.Struct, frozen=True, kw_only=True):
    """A user has become `online`, `away`, `dnd` or `offline`. It may arrive late, or again."""

    namespace: str
    user: str
    status: UserStatus
    previous: UserStatus
    #: Of one user's changes, the one with the greatest number is the newest.
    number: int
    #: The time of the change, in milliseconds since 1970.
    at: int
    #: Set if an `offline` is uncertain: the time of the last contact with a silent server.
    as_of: int | None = None
    #: Whether you can act on it. An uncertain `offline` is later confirmed or corrected.
    certain: bool = True

    def __post_init__(self) -> None:
        if self.as_of is not None:  # A service of 0.2.0 sends no `certain`.
            msgspec.structs.force_setattr(self, "certain", False)  # noqa: FBT003  # a value


class _Notification(msgspec.Struct, frozen=True):
    type: Literal["presence.status"]
    data: StatusChange


def verify(keys: Sequence[bytes], headers: Headers, body: bytes, now_s: float) -> StatusChange:
    """Return the notification of a request that one of the keys has signed.

    Raises:
        WebhookRefused: The request is forged, altered, too old or not a notification.
    """
    given = {name.lower(): value for name, value in headers.items()}
    if missing := [name for name in _HEADERS if not given.get(name)]:
        raise WebhookRefused(f"the header {missing[0]} is missing")
    id_, sent, signatures = (given[name].encode(errors="replace") for name in _HEADERS)
    if not sent.isdigit() or len(sent) > _TIMESTAMP_DIGITS_MAX:
        raise WebhookRefused("the header webhook-timestamp is not a time in seconds")
    if abs(int(sent) - now_s) > _TOLERANCE_S:
        raise WebhookRefused(
            f"the request's time is more than {_TOLERANCE_S} s from ours; check both clocks"
        )
    ours = [signature(key, id=id_.decode(), timestamp=int(sent), body=body) for key in keys]
    if not any(hmac.compare_digest(a.encode(), b) for a in ours for b in signatures.split()):
        raise WebhookRefused("no signature matches; check the key, and pass the body unparsed")
    try:
        return msgspec.json.decode(body, type=_Notification).data
    except ValueError as error:
        raise WebhookRefused(f"the body is signed, but is no status change: {error}") from error
