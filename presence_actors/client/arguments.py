"""Checks what an application passes to the client, and calls its functions for credentials.

Requests are normalised as a gateway would do it, so an invalid one is rejected locally.
"""

import asyncio
import inspect
import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeGuard

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.core.ids import RequestId
from presence_actors.core.limits import BROADCAST_DEPTH_MAX, META_DEPTH_MAX
from presence_actors.core.session.interface import PermitFetched
from presence_actors.core.vocabulary import (
    Activity,
    ClientMessage,
    Hello,
    Intent,
    ShowPermit,
    Speak,
)
from presence_actors.errors import LoggedOut, Unavailable, UsageError
from presence_actors.wire.native import decode_client
from presence_actors.wire.native_messages import check_values
from presence_actors.wire.permit_claims import expiry_of
from presence_actors.wire.validation import FrameRefused, identifier, plain_value, room_topic

#: A permit, or a plain or async function that returns one.
PermitSource = str | Callable[[], str | Awaitable[str]]

_FETCH_S: Final = 10.0
#: One word that is neither HTML nor JSON, or a `dev:` name, which may be anything.
_PLAUSIBLE: Final = re.compile(r"dev(-server)?:|\s*[^\s<{]+\s*\Z")


def checked(message: ClientMessage) -> ClientMessage:
    """Return the message as a gateway will decode it. Raise `UsageError` if it is invalid."""
    is_speak = isinstance(message, Speak)
    what, depth_max = ("payload", BROADCAST_DEPTH_MAX) if is_speak else ("meta", META_DEPTH_MAX)
    if isinstance(message, Activity):
        what = "the activity"
    try:
        # Check before encoding: JSON encodes NaN as `null`, which would remove the field.
        plain = msgspec.to_builtins(message, str_keys=True, enc_hook=plain_value)
        check_values(plain)
        decoded = decode_client(msgspec.json.encode(plain))
    except FrameRefused as error:
        raise UsageError(error.message) from error
    except RecursionError:
        raise UsageError(f"a value is nested more than {depth_max} levels deep") from None
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"{what} cannot be written as JSON: {error}") from error
    return message if decoded is None else decoded


def topic_of(room: str) -> str:
    """Return the full topic name of a room. Raise `UsageError` if the name is invalid."""
    try:
        return room_topic(string_of(room, "room"))
    except FrameRefused as error:
        raise UsageError(error.message) from error


def user_of(user: str) -> str:
    """Return the canonical form of a user name. Raise `UsageError` if the name is invalid."""
    try:
        return identifier(string_of(user, "user"), what="user")
    except FrameRefused as error:
        raise UsageError(error.message) from error


def group_of(name: str) -> str:
    """Return the canonical form of a group's name. Raise `UsageError` if the name is invalid."""
    try:
        return identifier(string_of(name, "group"), what="group")
    except FrameRefused as error:
        raise UsageError(error.message) from error


def is_given[T](value: T | UnsetType | None, what: str, *, without: str) -> TypeGuard[T]:
    """Return whether an argument was passed. Refuse None, which a failed look-up gives too.

    `without` says what the call does if the argument is left out.
    """
    if value is None:
        raise UsageError(
            f"{what} is None",
            remedy=f"give a value, or leave it out {without}; "
            "see CHANGELOG.md#leave-out-what-you-do-not-mean",
        )
    return value is not UNSET


def intent_of(
    status: str | UnsetType, text: object, emoji: object, until: int | UnsetType | None
) -> Intent:
    """Return the frame for the arguments of `set_intent`. It has only the fields that are given."""
    given = {
        name: value for name, value in (("text", text), ("emoji", emoji)) if value is not UNSET
    }
    fields: dict[str, Any] = {name: "" if value is None else value for name, value in given.items()}
    if is_given(status, "status", without="to keep `invisible`"):
        fields["status"] = status
    # Without an end, `invisible` only hides for longer, and a clearing shows nothing.
    is_clearing = status in ("", "online") and not any(given.values())
    if until is None and (status == "invisible" or is_clearing):
        until = UNSET
    if is_given(until, "until", without="for an intent without an end"):
        fields["until"] = until
    return Intent(**fields)


def string_of(name: object, what: str) -> str:
    """Return a name. Raise `UsageError` if it is not a string, such as a numeric id."""
    if not isinstance(name, str):
        raise UsageError(
            f"the {what} {name!r:.40} is not a string", remedy="convert ids with str()"
        )
    return str.__str__(name)  # msgspec refuses a subclass, such as Django's `SafeString`.


def _check_fetched(text: object) -> None:
    """Raise `UsageError` for what a proxy or a wrong route sends in place of a credential.

    A gateway would refuse it, and the credential that still works would be lost.
    """
    if not (isinstance(text, str) and _PLAUSIBLE.match(text)):
        raise UsageError(
            "the function returned something other than a token or permit, such as HTML or JSON",
            remedy="return only its text, and raise an exception if the request has failed",
        )


async def token_of(get_token: Callable[[], str | Awaitable[str]]) -> str:
    """Fetch a token from the application's function. Raise `UsageError` if it is malformed."""
    token = get_token()
    token = await token if inspect.isawaitable(token) else token
    _check_fetched(token)
    checked(Hello(token=token))
    return token


async def text_of(source: PermitSource) -> str:
    """Return the permit of a source. An exception of the application's function passes through.

    Raises:
        UsageError: The result is no permit, or does not fit into a frame.
        Unavailable: The function did not return in time.
    """
    text = source() if callable(source) else source
    if inspect.isawaitable(text):
        try:
            text = await asyncio.wait_for(text, _FETCH_S)
        except TimeoutError as error:
            raise Unavailable(what="no permit in time", where="the permit function") from error
    if not text or not isinstance(text, str):
        raise UsageError("the permit is empty or not a string")
    if callable(source):
        _check_fetched(text)
    checked(ShowPermit(permit=text))
    return text


class PermitRenewals:
    """Performs the effect `FetchPermit`.

    Args:
        post: Receives the result of each fetch.
    """

    def __init__(self, post: Callable[[PermitFetched], None]) -> None:
        self._post = post
        #: {offer: (its source, the number that equal sources share)}.
        self._sources: dict[RequestId, tuple[PermitSource, int]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, offer: RequestId, source: PermitSource, *, keep: Iterable[RequestId]) -> int:
        """Remember the source of an offer and return its number. Drop all but those to `keep`."""
        kept = {key: self._sources[key] for key in keep}
        number = next((number for other, number in kept.values() if other == source), offer)
        self._sources = {**kept, offer: (source, number)}
        return number

    def functions_of(self, offers: Iterable[RequestId]) -> list[PermitSource]:
        """Return the sources of these offers that can give a newer permit."""
        return [source for source, _ in map(self._sources.__getitem__, offers) if callable(source)]

    def fetch(self, offer: RequestId) -> None:
        """Call the function of an offer in the background."""
        task = asyncio.create_task(self._fetch(offer, self._sources[offer][0]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self) -> None:
        """Cancel all fetches."""
        for task in self._tasks:
            task.cancel()

    async def _fetch(self, offer: RequestId, source: PermitSource) -> None:
        try:
            text = await text_of(source)
        except Exception as error:  # noqa: BLE001  # application code may raise anything
            self._post(PermitFetched(offer, is_refused=isinstance(error, LoggedOut)))
        else:
            self._post(PermitFetched(offer, text, expiry_of(text)))
