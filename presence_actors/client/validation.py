"""What an application asks for, as gateways spell it; what they would refuse is refused here."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable

import msgspec

from presence_actors.core.vocabulary import ClientMessage, Hello
from presence_actors.errors import UsageError
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.native import FrameRefused, decode_client, encode_client, room_topic
from presence_actors.wire.native_messages import check_values

__all__ = ["checked", "token_of", "topic_of", "user_of"]


def checked(message: ClientMessage) -> ClientMessage:
    """The message as a gateway will read it; raises `UsageError` if it cannot be taken."""
    try:
        # First: JSON has no word for NaN, and `null` would remove a field.
        check_values(msgspec.to_builtins(message, str_keys=True))
        read = decode_client(encode_client(message))
    except FrameRefused as error:
        raise UsageError(error.message) from error
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"meta cannot be written as JSON: {error}") from error
    return message if read is None else read


def topic_of(room: str) -> str:
    """The full name of a room; raises `UsageError` if none can be called so."""
    try:
        return room_topic(room)
    except FrameRefused as error:
        raise UsageError(error.message) from error


def user_of(user: str) -> str:
    """The one spelling of a user's name; raises `UsageError` if nobody can be called so."""
    try:
        return identifier(user, what="user")
    except FrameRefused as error:
        raise UsageError(error.message) from error


async def token_of(get_token: Callable[[], str | Awaitable[str]]) -> str:
    """The token that a function of the application gives; raises `UsageError` if it is none."""
    token = get_token()
    token = await token if inspect.isawaitable(token) else token
    checked(Hello(token=token))
    return token
