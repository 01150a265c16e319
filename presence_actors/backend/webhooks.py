"""Verifies a webhook request, and decodes its notification."""

import hmac
from collections.abc import Iterable, Sequence
from typing import ClassVar, Final, Literal, Protocol

import msgspec

from presence_actors.core.vocabulary import UserStatus
from presence_actors.errors import PresenceError
from presence_actors.signing.webhooks import signature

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

    type: ClassVar[Literal["presence.status"]] = "presence.status"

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
    #: How an `offline` user has left, such as `left` or `timeout`, if the service knows.
    reason: str | None = None
    #: The last contact with her, as in her status. After a broken connection it is before `at`.
    last_seen: int | None = None


class Gone(msgspec.Struct, frozen=True, kw_only=True):
    """A trigger of `when_gone` has fired. It may arrive late, or again.

    If its user was forgotten, it has only `id`, `namespace` and the reason `erased`.
    """

    type: ClassVar[Literal["presence.gone"]] = "presence.gone"

    id: str
    namespace: str
    #: None if the trigger has waited for an empty room.
    user: str | None = None
    #: Without `room:`. None if the trigger has waited until the user is offline.
    room: str | None = None
    #: That of the last leave, such as `left` or `timeout`. None if nobody was seen there.
    reason: str | None = None
    #: The time of that leave in milliseconds since 1970, if the service knows it.
    left_at: int | None = None


class Back(msgspec.Struct, frozen=True, kw_only=True):
    """A trigger of `when_back` has fired. It may arrive late, or again."""

    type: ClassVar[Literal["presence.back"]] = "presence.back"

    id: str
    namespace: str
    #: None if the trigger has waited for anybody in a room.
    user: str | None = None
    #: Without `room:`. None if the trigger has waited until the user uses a device.
    room: str | None = None


class OtherNamespace(msgspec.Struct, frozen=True):
    """A genuine webhook about another tenant. Answer it with 2xx, or it comes again."""

    type: ClassVar[Literal["presence.other_namespace"]] = "presence.other_namespace"

    namespace: str


class _StatusBody(msgspec.Struct, frozen=True, tag=StatusChange.type):
    data: StatusChange


class _GoneBody(msgspec.Struct, frozen=True, tag=Gone.type):
    data: Gone


class _BackBody(msgspec.Struct, frozen=True, tag=Back.type):
    data: Back


_Body = _StatusBody | _GoneBody | _BackBody
_BODY: Final[msgspec.json.Decoder[_Body]] = msgspec.json.Decoder(_Body)


def read(
    keys: Sequence[bytes], headers: Headers, body: bytes, now_s: float
) -> StatusChange | Gone | Back:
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
        return _BODY.decode(body).data
    except ValueError as error:
        raise WebhookRefused(
            f"the body is signed, but is no status change and no trigger: {error}"
        ) from error
